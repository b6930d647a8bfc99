"""Recipes that keep a local, continuously updated view of some keys.

`prefix/` mirrors a whole prefix, `observer/` follows the owner of an election, `discovery/` the instances of a service,
and `settings/` a program's configuration. `registration/` writes the keys that discovery reads. Read `cache/aio.py`
first: it has the read and the watch that all the views build on.
"""
