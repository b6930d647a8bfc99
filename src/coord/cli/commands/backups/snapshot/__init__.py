"""`coord snapshot`: save, list, fetch, verify, status, diff and restore.

`command.py` defines the group. Read `save.py` and `verify.py` first. `download.py` gets a backup from a node,
`files.py` opens snapshot files of coord and etcd, and `bucket.py` and `upload.py` handle object storage. `restore.py`
makes a data directory from a backup, and `founding.py` uses it for `coord init --from`.
"""
