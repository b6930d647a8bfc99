"""Implements the commands that set up and change a member's host, such as `coord init`, `join` and `leave`.

Read `steps.py` first, which has `init` and `join`. `host.py` has what all these commands share, and `progress.py` lets
an interrupted command resume. `leaving.py`, `recovery.py`, `renumber.py` and `rotation.py` implement `leave`,
`recover`, `renumber` and `ca`. docs/internals/joining.md explains the design.
"""
