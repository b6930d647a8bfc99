"""Manages the members of the cluster: membership changes, the members' addresses, and the cluster version.

Read `membership.py` first: it derives Raft's configuration from the replicated membership, and lets the leader propose
one change at a time. `conf_change.py` validates each change. `known_members.py` and `moves.py` decide at which
addresses members are dialed, and `upgrade.py` raises and lowers the cluster version.
"""
