"""The checks and the waiting that belong to the start of a node's process.

Start with `waiting.py`, which keeps the ports answering while a node waits to found or join a cluster.
`etcd_runbooks.py` converts data that etcd's tools have restored, and handles `--force-new-cluster`. `directories.py`
checks that the data, backup and archive directories are usable, with the help of `mounts.py`. `initial_cluster.py`
derives the member's identity and its first peers from the configuration.

The decisions of a start, which the simulators run too, are in `node/startup/`.
"""
