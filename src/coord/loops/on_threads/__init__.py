"""A small event loop for the background thread that serves a blocking client.

It implements what links and clients need (`Loop`), and no more. Read `scheduler.py` first, which runs tasks and timers.
`files.py` waits for sockets, `scopes.py` has cancel scopes and nurseries, and `loop.py` assembles the `Loop`.

asyncio cannot do this job. Under gevent, all green threads share one real thread, so a second asyncio loop cannot
start, and the program would see the client's loop as its own. Also, a call from a destructor cannot wait for the
client's thread, so it has to step a loop of its own, even in a thread where another loop is running.
"""
