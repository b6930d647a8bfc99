"""A FIFO queue, with delayed items, retries, and claims that survive the crash of a worker.

Read `aio.py` first for the API, which `sync.py` mirrors for threads. `steps.py` has `put` and `get`, `claim.py` lets a
worker hold an item while it works, and `head.py` finds the next item. The layout of the keys is described in
`client/layout/queue_keys.py`.
"""
