"""Collects the log events for `coord explain`, from log files or from the running nodes.

Read `files.py` first, which reads files and passes their text to `lines.py` to extract the events. `console.py` and
`journal.py` read lines that are not JSON. `nodes.py` fetches events from a running cluster instead.
"""
