"""The write-ahead log (WAL), which keeps Raft's entries and hard state on disk.

The log is a series of fixed-size segment files, each of which holds checksummed batches of entries. Read `log.py`
first: it plans writes on the event loop, and hands them to a thread as jobs. `batch.py` and `segment.py` define the
file format, and `recovery.py` reads the log back at startup. `archive/` keeps copies of applied entries for
point-in-time restore.
"""
