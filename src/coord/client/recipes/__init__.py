"""Recipes: the coordination tools that clients build from keys, leases and watches.

`locks/` has locks, elections and barriers, `workers/` has jobs, queues and partitions, and `views/` has local copies of
keys. `session/` is the object through which programs use the recipes that need a lease.

Each recipe is a folder, in which `aio.py` has the class for Trio and asyncio, and `sync.py` the class for threads. The
logic that both share is in `steps.py` or `state.py`, and does no I/O. Recipes build on `runner/`, `locks/lease/` and
`views/cache/`. Read `locks/barrier/steps.py` first for a small example, and then `runner/aio.py`, which runs such
steps.
"""
