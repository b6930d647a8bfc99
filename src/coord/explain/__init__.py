"""The engine of `coord explain`, which turns the log lines of a cluster into a list of incidents.

Start with `explainer.py`, which collects the lines and runs the rules in `rules/`. Before the rules run, `clusters.py`
sorts the lines by cluster, `jumps.py` and `clocks.py` put them on a common clock, and `coverage.py` works out where
lines are missing. The rules query a `Logs` object and yield `Finding`s (both in `logs.py`), which `wording.py` turns
into `Incident`s. The package uses no clock, file or task, so the same lines always give the same answer.
"""
