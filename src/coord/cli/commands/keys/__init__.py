"""The commands that read and write keys and leases: `get`, `put`, `del`, `txn`, `watch` and `lease`.

They follow the etcdctl commands of the same names. Read `put.py` first, and then `get.py`. `txn.py` reuses the argument
parsers of `get.py`, `put.py` and `delete.py` for the operations of a transaction.
"""
