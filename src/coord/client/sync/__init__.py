"""The blocking client, which runs the async client's core and driver on a background thread.

Read `client.py` first for the public API. Its calls go through `driver.py` to `portal.py`, which hands them to the
background thread and waits for the result. `threads.py` has thread primitives that are safe against Ctrl-C and `fork`.
`methods.py` is generated from `client/methods.py`.
"""
