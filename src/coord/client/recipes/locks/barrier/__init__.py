"""Barriers and double barriers.

A barrier is one key, and waiters block for as long as it exists. A double barrier lets a fixed number of parties enter
and leave a block together. `steps.py` has the protocol of the first, and `party.py` that of the second. `aio.py` and
`sync.py` are the public classes of the async and the blocking client.
"""
