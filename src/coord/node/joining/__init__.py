"""How a new or rolled-back data directory comes to vote and to serve (S1, S44).

docs/internals/disk_rollback.md has the protocol.
"""
