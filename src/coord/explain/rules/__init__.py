"""The rules of `coord explain`, each of which recognizes certain kinds of incident.

A rule is a function that reads a `Logs` object and yields `Finding`s. `RULES` in `../explainer.py` lists them in the
order in which they run. Read `slow_readers.py` first as a short example, and then `processes.py`, `network.py` and
`leaders.py`, which cover the common faults. `downtimes.py`, `outages.py`, `leaderless.py` and `times.py` are helpers
that several rules share.
"""
