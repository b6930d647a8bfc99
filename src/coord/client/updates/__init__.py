"""The machinery behind `update` and `increment`, which lets many callers change one key efficiently and fairly.

Both calls are compare-and-set loops. Read `turns.py` first: the callers within one client queue up for a key instead of
racing each other. `aio.py` does the waiting, and merges concurrent increments into one write. `pace.py` makes a busy
client pause now and then, so that slower clients do not starve.
"""
