"""Starts a member: it creates or joins a cluster, and checks that no second cluster or clone results (S1, S49).

Read `start.py` first, which runs the steps of a start in order. `bootstrap.py` and `auto_rejoin.py` decide how an empty
data directory enters a cluster. `founding.py` and `restore_guard.py` guard against creating a second cluster, and
`stopped_member.py` is what runs instead of a node whose cluster was replaced.
"""
