"""The parts of a node that write to its disk and look after its store.

Read `log_writer.py` first, which writes Raft entries to the write-ahead log, and then `flusher.py`, which commits
applied changes to the store and releases the log. Both run their disk I/O on the threads of `worker.py`. The other
modules do maintenance, such as `compactor.py` and `repacker.py` (reclaiming space), `quota.py` (NOSPACE alarms),
`hash_check.py` (the corruption check) and `archiver.py` (a copy of the log for restores).
"""
