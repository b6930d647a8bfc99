"""A FIFO queue, with delayed items, retries, and claims that survive the crash of a worker.

Read `queue.py` first for the API, and `item.py` for what a claim gives. `put.py` and `get.py` have the protocols of these two
calls. `claim.py` lets a worker hold an item while it works, and retries, delays or sets aside the item afterwards.
`head.py` finds the next items, `offer.py` takes one of them, and `shared_search.py` divides them among the claims of a
client. `memory.py` has what a client remembers between calls, and `inspect.py` counts items and lists those that were
set aside. `client/work_keys/queue_keys.py` describes the keys.
"""
