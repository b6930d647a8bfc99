"""Locks, read-write locks and semaphores. Elections build on them."""
