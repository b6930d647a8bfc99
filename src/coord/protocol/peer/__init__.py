"""The protocol that the members of a cluster speak with each other.

`peer.cddl` in the parent folder is its schema. Read `messages.py` first, which defines the Raft messages and the
forwarded requests, and then `frames.py`, which encodes them. `hello.py` is the handshake that begins each link, and
`snapshot.py` has the messages that transfer a snapshot.
"""
