"""The formats that decide who may use or join a cluster, and how much a user may consume.

Read `passwords.py` first, which hashes and checks passwords. `user_limits.py` has the limits of a user, `invites.py`
the tokens with which a host joins, and `ca_state.py` the cluster's CAs and their rotation.
"""
