"""Gets a member with a new or rolled-back data directory to the point where it may vote and serve clients (S1, S44).

Read `rejoin.py` first: it handles members whose disks were rolled back, by the protocol in
docs/internals/disk_rollback.md. `publication.py` lets a member learn without a leader that its vote counts, `replay.py`
holds client requests back until the member has caught up, and `refusals.py` stops a node whose data directory the
others reject.
"""
