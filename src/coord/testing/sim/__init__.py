"""Simulated disks, stores, threads and networks, and real nodes that run on them in virtual time.

Read `node.py` first: its `SimHost` assembles a real node from the simulated parts. Those parts are `disk.py`,
`backend.py` (the store's engine), `worker.py` (threads) and `network.py`. `connection.py` lets a simulated client send
requests to a node.
"""
