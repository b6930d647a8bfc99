"""The history of keys: reading it, compacting it, and choosing the next revision after a restore.

Read `history.py` first, which scans records in revision order, and then `compaction.py`. `past.py` and
`newest_writes.py` answer queries about the past, and `times.py` maps revisions to times. `restore.py` and
`revision_floor.py` prepare the state of a restored cluster.
"""
