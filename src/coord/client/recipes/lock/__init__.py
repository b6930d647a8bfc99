"""Locks, read-write locks and semaphores. Elections, queue claims, jobs and partitions build on them.

Each attempt to take a lock puts a key `name/<lease id>`, called a contender, and the oldest key owns the lock. In
reading order: `lock.py` has the public classes, `acquisition.py` takes a lock, `contender.py` has its requests, and
`held.py` has the lock while it is held. Only some locks need the rest: `session_pool.py` for those without a session of
the program, `timeouts.py` for `wait`, `reentry.py` for a task that already holds a lock, `sharers.py` for readers and
semaphores, and `decorator.py` for `@client.lock(...)`.

This is the life of one blocking lock, `with client.lock("report") as lock:`. The *caller's thread* runs the `with`
statement. The *client's thread*, named "coord client", runs the blocking client's event loop, and does all the I/O.

1. Caller's thread, `lock.py`: `client.lock` sends nothing. It returns an `AcquirableLock`, which has a template
   `Contender` and options such as `wait` in its `Terms`.
2. Caller's thread, `../bridge.py`: `__enter__` creates an `Entered`, which stands for an `async with` block on the
   client's thread, and blocks until that block is entered.
3. Client's thread, `session_pool.py`: a `PooledAcquisition` gets a session from the `SessionPool`. The first use grants
   its lease, which is then renewed in the background. `../lease/deadline.py` says how long the client can rely on it.
4. Client's thread, `../lease/keys.py`: all threads of the session would share the key `report/<lease id>`, so the
   acquisition reserves that key, and waits until no other thread is using it.
5. Client's thread, `contender.py`: `Contender.enter` puts the key, and the node responds once no older contender is
   left. `../runner.py` sends the requests. If `wait` runs out first, the key is deleted again.
6. Client's thread, `held.py`: the `HeldOnLoop` is marked as held. If it still is a moment later, `KeyWatchers` starts a
   task that watches its key.
7. Caller's thread, `held.py`: a `HeldByThread` mirrors that lock. The program receives a `BlockingLock`, which keeps
   the mirror, and the body of the `with` statement runs.
8. Only if the lease expires or the key is deleted: `HeldOnLoop.end` is called. A thread cannot be cancelled, so
   `lock.lost` is set, and `lock.check()` raises from then on.
9. Caller's thread, `lock.py`: `__exit__` marks the mirror as released, and blocks in `Entered.leave`.
10. Client's thread, `../lease/keys.py`: the key is deleted, and its reservation ends, which lets the next thread go
    ahead. If the delete fails, it is retried in the background (S26). The session stays open for the next lock.
11. Caller's thread: `__exit__` returns. If the lock was lost while the body ran, it raises `LockLost`, unless the body
    raised an unrelated exception.

The async client needs neither the bridge nor the mirror. Its `LockContext` runs the acquisition in the caller's task,
its `Lock` keeps the `HeldOnLoop`, and a loss cancels the body.
"""
