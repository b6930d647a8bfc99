"""A local copy of a key range, kept current by a read followed by a watch.

Views, settings, discovery and the observer build on it. Read `range_cache.py` first, which reads and watches the range.
`contents.py` has the copy itself. `informer.py` keeps a cache current in the background, and wakes those who wait for a
change.
"""
