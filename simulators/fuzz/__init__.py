"""Random inputs for commands and for etcd's files, checked without any node."""
