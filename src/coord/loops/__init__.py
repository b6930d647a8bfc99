"""One interface to three event loops: Trio, asyncio, and a small loop for the thread of a blocking client.

Clients and network links are written against this interface, so that the same code runs on all three. Read `loop.py`
first, which defines it. `on_trio.py`, `on_asyncio/` and `on_threads/` implement it, and `current.py` finds the running
loop. `poller.py` reads sockets efficiently under Trio, and `real_timers.py` keeps the client's timers on the real clock
while a test fakes the time.
"""
