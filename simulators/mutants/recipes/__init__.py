"""Bugs planted in the client's recipes: locks, fences, sessions, jobs, queues and counters.

Each file is one list for `simulators.mutants.hunt`.
"""
