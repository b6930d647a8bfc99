"""Recipes: the coordination tools that clients build from keys, leases and watches.

`locks/` has locks, elections and barriers. `jobs/` and `workers/` distribute work, and `supervisor/` keeps it running.
`view.py`, `settings.py`, `discovery.py` and `observer.py` follow keys through `cache/`. `registration/` writes the keys
that discovery reads. `session/` is the object through which programs use the recipes that need a lease.

Each recipe has a class for Trio and asyncio, and one for threads. The logic that both share does no I/O. Read
`locks/barrier/steps.py` first for a small example, and then `runner/aio.py`, which runs such steps.
"""
