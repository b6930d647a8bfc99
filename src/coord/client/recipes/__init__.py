"""Recipes: the coordination tools that clients build from keys, leases and watches.

A small recipe is one file, and a large one is a folder. Its protocol is written once, as generators of steps that do no
I/O. `runner.py` carries out those steps on an event loop, and `bridge.py` lets the threads of a blocking client use
that loop. `outages.py` says which errors they wait out. Read the start of `barrier.py` first, for a small example.

`session.py` is the object through which programs use the recipes that need a `lease/`. `lock/` is the largest of these,
and `election.py` builds on it. So do `queue/`, `jobs/` and `partitions.py`, which distribute work, while `supervisor/`
keeps that work running. `view.py`, `settings.py`, `discovery.py` and `observer.py` follow keys through `cache/`.
`registration/` writes the keys that discovery reads.
"""
