"""The client library: `coord.connect` opens the client for Trio and asyncio, `coord.connect_sync` the blocking one.

Read `client.py` first for the async client, and `methods.py` for its plain calls such as `put`. Calls pass through
`driver.py` to the state machine in `core/`, and `connection/` keeps the client connected. `sync/` runs the same code on
a background thread for the blocking client, and `recipes/` builds locks, queues and more on top.

`arguments.py` and `misuse.py` give the calling program clear errors, and `log.py` has the client's logger.
"""
