"""The state machine behind both the async and the blocking client.

It tracks calls, watches and connections, and decides what to send, what to retry and what has timed out. It is pure:
`client/driver.py` adds the sockets, the clock and the tasks. Read `calls.py` first for the data structures, then
`client_core.py`. `exactly_once.py` explains how a write can be retried safely.
"""
