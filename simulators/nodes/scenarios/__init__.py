"""Short, fixed runs of whole nodes, for rules that random faults seldom test.

Read `safety.py` first. Each scenario asserts that its rule holds.
"""
