"""The lease behind a session: its renewals, its local deadline, and the keys that tasks put under it.

Read `holder.py` first, which grants and revokes the lease. `keepalive.py` renews all leases of a client, and
`deadline.py` decides when one counts as lost. `keys.py` lets the tasks of a session take turns with a key, and deletes
it. `revocations.py` revokes leases after an outage. `stalls.py`, `watchdog.py` and `reports.py` explain a loss.
"""
