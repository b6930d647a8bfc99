"""A FIFO queue, with delayed items, retries, and claims that survive the crash of a worker.

Read `queue.py` first for the API, and `item.py` for what a claim gives. `put.py` and `get.py` have those calls' steps,
and `quota_check.py` keeps puts within a quota. `claim.py` lets a worker hold an item while it works, and retries,
delays or sets aside the item afterwards. `deal.py` asks the leader for the next item. `memory.py` has what a client
remembers between calls. `names.py` finds and removes items by their ids, and `listing.py` lists them. `inspect.py`
counts items, and handles those that were set aside. `protocol/queues/layout.py` describes the keys.
"""
