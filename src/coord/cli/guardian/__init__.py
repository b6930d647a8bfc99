"""Runs the command of `coord lock` under a guardian process, which kills the command if the lock may be lost.

Read `process.py` first: it is the guardian itself, a standalone script. `launcher.py` runs inside `coord lock`, starts
the guardian, and sends it lease deadlines and signals.
"""
