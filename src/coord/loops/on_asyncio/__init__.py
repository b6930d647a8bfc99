"""The implementation of coord's `Loop` interface on asyncio.

It emulates Trio's cancel scopes and nurseries, so that client code written for those also runs under asyncio. Read
`loop.py` first, which assembles the `Loop`. `scopes.py` has waiting and cancellation, `nursery.py` has groups of tasks,
and `files.py` waits for sockets.
"""
