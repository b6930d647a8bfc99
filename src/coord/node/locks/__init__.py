"""The node's side of locks: waiting for a lock on a client's behalf, and listing locks and services.

Read `waits.py` first. It holds each `lock-wait` request until the client's key owns the lock, and uses `queue.py` to
keep a lock's contenders in order. `lists.py` serves the requests that list locks and services, and `../core/permits.py`
says who holds a semaphore. Nothing here is replicated: the locks themselves are ordinary keys with leases.
"""
