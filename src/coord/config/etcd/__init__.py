"""The settings of etcd, for `coord etcd`: where they come from, and what each becomes in `coord serve`."""
