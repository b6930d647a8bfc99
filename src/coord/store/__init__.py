"""The store, which keeps the state machine's data on disk, and the data directory around it.

The data consists of records (the versions of keys) and rows (other replicated state, such as leases). Applied changes
first go into an in-memory overlay (`overlay.py`), and are flushed to LMDB (`lmdb/`) in the background. Read `port.py`
first, which is the interface that the node uses, and then its implementation in `store.py`. `data_directory.py` manages
the directory's lock and identity, `snapshot/` writes snapshots and backups, and `offline/` restores and recovers data
directories.
"""
