"""Runs recipes, on an event loop or on behalf of a blocking thread.

A recipe's protocol is a generator that yields steps, such as "send this request" or "wait for a change", and does no
I/O itself. Read `aio.py` first, which carries out those steps. `bridge.py` lets the program's threads use async recipes
on the blocking client's background thread, and `skipped_exit.py` cleans up when Ctrl-C skips an `__exit__`.
"""
