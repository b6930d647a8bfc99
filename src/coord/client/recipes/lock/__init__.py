"""Locks, read-write locks and semaphores. Elections, queue claims and jobs build on them.

Each attempt to take a lock puts a key `name/<lease id>`, called a contender, and the oldest key owns the lock. Read
`acquisition.py` first: it follows one lock through all the classes. `steps.py` has the requests that a contender sends,
`ownership.py` the lock while it is held, and `aio.py` and `sync.py` the context managers of the async and the blocking
client.
"""
