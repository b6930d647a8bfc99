"""The peer port, and the files that a node uses to find and authenticate other members.

Start with `peer_listener.py`, which accepts and dials the links between members. `peer_addresses.py` caches the
members' IP addresses in case DNS fails. `members_file.py` and `member_keys_file.py` keep files with the members' URLs
and public keys up to date, for a node that has lost its data directory.
"""
