"""The implementation of the store's `Engine` on LMDB.

Read `engine.py` first. `env.py` and `lock_file.py` open LMDB, and `view.py` reads a consistent view for snapshots.
`packing.py` and `packed_copy.py` reclaim the space in sparse pages, `pages.py` detects a truncated file, and
`memory_map.py` limits the resident memory of the map.
"""
