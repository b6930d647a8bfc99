"""A small event loop for the thread that serves a blocking client.

It has what links and clients need (`Loop`), and no more. There are two reasons not to use asyncio here. Not loading it
saves about 30 ms at the start of a command like `coord get`. And a call from a destructor cannot wait for the client's
thread, so it steps a loop of its own, even inside a thread where another one runs.
"""
