"""Works out from the stored keys who holds a lock and who waits. `node/locks/` tells a waiter when its turn has come.

A lock is a queue of keys named `<name>/<lease id>`, called contenders. Read `holders.py` first. `rivals.py` and
`lock_rules.py` decide which keys a contender must wait for, and `spilled_kinds.py` stores the kinds of lock that do not
fit into the row of a lease.
"""
