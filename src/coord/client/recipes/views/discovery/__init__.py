"""Service discovery: a live view of the instances of a service.

Read `instances.py` first, which describes the key that `../registration/` writes for each instance. `state.py` turns
those keys into a list, and picks an instance by policy. `aio.py` and `sync.py` are the public classes.
"""
