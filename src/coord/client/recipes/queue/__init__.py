"""A FIFO queue, with delayed items, retries, and claims that survive the crash of a worker.

Read `aio.py` first for the API, which `sync.py` mirrors for threads. `steps.py` has `put` and `get`, and `claim.py`
lets a worker hold an item while it works. `head.py` finds the next items, `offer.py` takes one of them, and
`shared_search.py` divides them among the claims of a client. `client/work_keys/queue_keys.py` describes the keys.
"""
