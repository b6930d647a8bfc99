"""Observes who owns an election or a lock, without taking part in it.

The observer caches the keys of all contenders, and reports the oldest as the owner. Read `state.py` first, which finds
that owner. `aio.py` and `sync.py` are the iterators of the async and the blocking client.
"""
