"""Leases, as every member stores them. Their deadlines are not replicated, and belong to `node/leases/`.

Read `table.py` first, which has the leases and their keys. `owners.py` describes what a delete took from a lease.
"""
