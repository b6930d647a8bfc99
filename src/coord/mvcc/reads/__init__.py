"""Reads that cover many keys: ranges, counts, directory-style listings and space usage.

All of them run in slices, so that a large read does not block the event loop. Read `ranges.py` first, which implements
etcd's Range with the help of `counts.py` and `sorting.py`. `key_list.py` lists key names for browsing, and `usage.py`
sums sizes by prefix.
"""
