"""Implements `coord mirror`, which copies keys from one cluster to another and keeps following their changes.

`coord import` also uses it to follow a running etcd. Read `engine.py` first, which does the copying. `preflight.py`
checks both clusters beforehand, and `verification.py` that a copy destroys nothing in the target. While a mirror
runs, `own_writes.py` keeps it from overwriting other writers, and `target_watch.py` finds what they have changed.
`cutover.py` ends a mirror, and `key_filter.py` decides which keys are copied.
"""
