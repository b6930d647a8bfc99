"""The checks and the waiting that belong to the start of a node's process.

Start with `bootstrap.py`, which keeps the ports answering while a node waits to found or join a cluster.
`etcd_runbooks.py` converts data that etcd's tools have restored, and handles `--force-new-cluster`. `directories.py`
checks that the data, backup and archive directories are usable, with the help of `mounts.py`.
`flags.py` derives the member's identity from the configuration.
"""
