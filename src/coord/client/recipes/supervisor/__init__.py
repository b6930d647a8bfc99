"""Keeps queue handlers, partitions and periodic jobs running through lost sessions, outages and deploys.

Read `slots.py` first: it runs each piece of work in a task, called a slot, enforces time limits, replaces lost
sessions, and implements the graceful stop. `routines.py` has the loop that a slot runs for each kind of work.
`supervisor.py` runs the program's work on the event loop, and `blocking.py` in threads. `process.py` handles signals,
forks and the exit.
"""
