"""Divides a list of names, called partitions, evenly among the workers of a group.

Each name has at most one owner at a time, and names move when workers join or leave. Read `steps.py` first, which has
the protocol of a worker. `shares.py` computes how many names each worker gets. `aio.py` runs a task for each owned
name, and `sync.py` a thread.
"""
