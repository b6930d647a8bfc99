"""A lock that records the outcome of its block when it is released. Queue claims and job runs build on it.

Read `steps.py` first: its `Work` is a lock contender that also writes the success or failure. `aio.py` and `sync.py`
are the context managers that tell it how the block ended. `kinds.py` checks that a work function is async or plain, as
its client requires.
"""
