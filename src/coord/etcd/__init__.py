"""The gateway for etcd's clients. It translates their gRPC and JSON calls into coord's native requests.

Read `connection.py` first: it receives the calls of one client connection and routes them. `services/` implements the
individual calls, `encoding/` converts their messages to and from protobuf and JSON, and `requester.py` passes the
translated requests to the node. `files/` reads and writes etcd's snapshot files.
"""
