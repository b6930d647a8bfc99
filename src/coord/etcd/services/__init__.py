"""Implements the calls of etcd's gRPC API.

Read `unary.py` first: it is the table of calls that translate to a single request to the node. `handler_table.py` lists
all other calls, each of which has a handler class based on `handler.py` or `multi_step.py`. The remaining files mostly
hold those handlers, by service.
"""
