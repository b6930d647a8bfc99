"""What clients and nodes agree on about queues. Pure.

Read `layout.py` first for the keys of a queue. `deals.py` has the request with which a worker asks for an item.
"""
