"""Raft consensus as a pure state machine, without any I/O.

The core takes messages from other members and clock ticks, and returns a `Ready` that tells its caller what to write,
send and apply. Read `core.py` first, which has the interface, and then `ready.py`. `roles.py` changes terms and roles,
`election.py` handles votes, and `replication.py` and `follower.py` are the two sides of log replication.
"""
