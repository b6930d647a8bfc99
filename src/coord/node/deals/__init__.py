"""Keeps clients from racing for the items of a queue, or for a key that they all update. Nothing here is replicated.

Read `protocol/queues/deals.py` first. `waits.py` has a caller's request at its own member, which passes it to
`dealer.py` at the leader. The rest is pure: `tables.py` matches callers with items and turns, `stock.py` knows which
item of a queue is next, and `oldest.py` searches for the oldest ones.
"""
