"""A local copy of a key range, kept current by a read followed by a watch. All views build on it.

Read `aio.py` first: `RangeCache` reads and watches the range, and `Informer` drives it from a background task.
`state.py` holds the copy itself, `catch_up.py` waits until the copy is current, and `sync.py` has the versions for
threads.
"""
