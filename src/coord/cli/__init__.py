"""The `coord` command. Its flags, output and exit statuses are those of etcdctl."""
