"""Simulated disks, stores, threads and networks, and real nodes that run on them in virtual time."""
