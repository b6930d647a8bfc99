"""A small event loop for the background thread that serves a blocking client.

It implements what links and clients need (`Loop`), and no more. Read `scheduler.py` first, which runs tasks and timers.
`files.py` waits for sockets, `scopes.py` has cancel scopes and nurseries, and `loop.py` assembles the `Loop`.

There are two reasons not to use asyncio here. Not importing it saves about 30 ms at the start of a command like `coord
get`. Also, a call from a destructor cannot wait for the client's thread, so it has to step a loop of its own, even in a
thread where another loop is running.
"""
