"""The lease behind a session: its renewals, its local deadline, and the keys that tasks claim under it.

Read `aio.py` first: its `LeaseHolder` grants and revokes the lease, and `sync.py` wraps that for threads.
`keepalive.py` renews all leases of a client, and `deadline.py` decides when one counts as lost. `claims.py` lets the
tasks of a session take turns with a key. `stalls.py`, `watchdog.py` and `reports.py` explain why a session was lost.
"""
