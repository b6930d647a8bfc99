"""A local copy of all keys below a prefix, for `client.view`.

Read `state.py` first: it has the read-only mapping that both clients share. `changes.py` buffers the changes for each
iterator of `view.changes()`. `aio.py` and `sync.py` are the public classes.
"""
