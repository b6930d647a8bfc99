"""Keeps clients from racing for the items of a queue, or for a key that they all update. Nothing here is replicated.

Read `protocol/queues/deals.py` first. `waits.py` has a caller's request at its own member, which passes it to
`dealer.py` at the leader. The rest is pure. `tables.py` seats each caller at a `table.py`: `queue_table.py` deals
items, `key_table.py` gives turns, and `item_lookup.py` finds items by their ids. `ready_items.py` knows which item of a
queue is next, `oldest.py` searches for the oldest ones, and `items.py` knows which keys are items.
"""
