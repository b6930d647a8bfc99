"""Simulated hosts with keys of their own, which join and are removed while their CA is replaced (S52).

Read `keys.py` first.
"""
