"""Leader election: a lock whose owner publishes a value that others can observe.

Candidates queue and wait with the code in `../lock/`. Read `aio.py` first: it adds `proclaim` and `resign` to a held
lock, and `sync.py` does so for the blocking client. `elected.py` has the `@elected` decorator, which campaigns again
after each loss.
"""
