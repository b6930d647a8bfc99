"""Keeps this host's registered key and the cluster's certificate authority (CA) up to date (S52).

Read `own_key.py` first: it registers this host's key with the cluster if it is missing. `ca_rotation.py` replaces the
CA step by step, and passes each step from member to member.
"""
