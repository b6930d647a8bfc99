"""Implements `coord apply`, which makes a cluster's users, roles and quotas match a declaration file.

Read `declaration.py` first, which parses the file. `state.py` reads what the cluster currently has, and `plan.py`
computes the changes needed.
"""
