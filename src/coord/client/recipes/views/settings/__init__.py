"""Typed settings, built from the keys below a prefix and updated when those keys change.

Read `state.py` first: it converts the keys into an object of the program's own class, and keeps the last valid one.
`cache_file.py` saves them for starting during an outage. `aio.py` and `sync.py` are the public classes.
"""
