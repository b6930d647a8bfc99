"""Members of other releases in a simulated cluster, and the check of a run against their real state machines.

Read `releases.py` first.
"""
