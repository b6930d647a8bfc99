"""Answers the diagnostic requests that operators make about a member or the whole cluster.

Read `overview.py` first: it collects a report (`report.py`) from every member, and judges the cluster's health with
`health.py`. The other modules each serve one kind of request, such as `status.py` (the status of one member),
`readiness_checks.py` (why it is not ready), `connections.py` (connected clients), `space.py` (what fills the store) and
`incidents.py` (what has gone wrong recently).
"""
