"""Locks, semaphores, elections and barriers, and the leases that they depend on.

`lock/` takes and releases locks. `lease/` keeps a session's lease alive, and decides when it counts as lost.
`session_pool/` provides the sessions behind `client.lock(...)`. `election/` and `barrier/` build on these. Read
`lock/acquisition.py` first: it follows one lock from start to end.
"""
