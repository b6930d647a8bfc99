"""Recipes that distribute work among processes: `queue/` hands out items, and `partitions/` divides a list of names.

Read `../work.py` first: a claim of a queue's item is a lock that records the outcome of its block.
"""
