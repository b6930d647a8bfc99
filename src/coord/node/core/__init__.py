"""What all parts of a node share: the main loop, options, states, interfaces, and requests with their replies.

A node consists of parts, which are objects with one job each. Read `loop.py` first: it explains how a single task calls
the `turn` method of every part. Then read `context.py`, which has the base class of all parts, and `ports.py`, which
has the interfaces between the node and its server. `states.py` says when a member may vote and serve clients.
"""
