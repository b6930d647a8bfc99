"""Recipes: what clients build from keys, leases and watches. Each recipe is a folder.

In it, `aio.py` has the class for Trio and asyncio, and `sync.py` the class for threads. What both share is pure, in
`steps.py` or `state.py`. The other recipes build on `runner/`, `lease/` and `cache/`.
"""
