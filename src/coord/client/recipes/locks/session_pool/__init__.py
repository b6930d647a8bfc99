"""The sessions that a client keeps for its own `lock`, `read_lock`, `write_lock` and `semaphore`.

These methods take no session from the program, so the client opens sessions on demand, reuses them, and replaces those
that are lost. Read `aio.py` first, which has the pool. `state.py` assigns sessions to readers and semaphore holders,
which each need their own, and `sync.py` creates the pool of a blocking client.
"""
