"""Keeps queue handlers, partitions and periodic jobs running through lost sessions, outages and deploys.

`aio.py` and `sync.py` are the public classes. Read `slots.py` first: it runs each piece of work in a task, called a
slot, replaces lost sessions, and implements the graceful stop. `routines.py` has the loop that a slot runs for each
kind of work, `timer.py` enforces time limits, and `program.py` handles signals.
"""
