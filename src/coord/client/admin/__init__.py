"""Requests that inspect or administer a cluster, and their responses.

Most modules cover one topic, such as `locks.py`, `history.py` or `quotas.py`, with its response classes and the
functions that build its requests. Read `quotas.py` first, as a short example. `responses.py` has the responses for
status, members and users. The client's methods in `client/methods.py` import these modules lazily, so that commands
start quickly.
"""
