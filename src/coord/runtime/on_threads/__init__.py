"""A small event loop for the thread that serves a blocking client.

It has what links and clients need (`Loop`), and no more. Trio and asyncio would serve too, but a short command like
`coord get` ends before either of them is loaded. Names and meanings are those of Trio.
"""
