"""Leases, and the locks that clients hold through them.

Read `leases.py` first, which has the table of leases and their keys. A lock is a queue of keys named `<name>/<lease
id>`, called contenders, and `locks.py` works out from them who holds a lock and who waits. `rivals.py` and
`lock_rules.py` decide which keys a contender must wait for, and `owners.py` describes what a delete took from a lease.
"""
