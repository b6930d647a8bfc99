"""The wire formats: the client protocol, the protocol between members, and the entries of the replicated log.

The modules here encode, decode and validate messages, and do no I/O. Read the schema `coord.cddl` first. Then `ops.py`
has the numeric codes, and `requests.py` describes each request. `client_protocol.py` and `server_protocol.py` are the
two sides of a client's connection, `entries.py` is the format of log entries, and `peer/` implements `peer.cddl`.
`access/` has passwords, join tokens, CAs and the limits of users. `queues/` has the keys of a queue, which both
clients and nodes read.
"""
