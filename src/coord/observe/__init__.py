"""Observability: log events, Prometheus metrics, and notifications to systemd.

Start with `events.py`, the catalogue of all events that a node can log, and then read `log.py`, which writes them to
stderr. `recent.py` and `event_file.py` keep recent log lines in memory and on disk, for `coord.explain` to turn into a
report of incidents. `metrics.py` defines the metrics, and `sdnotify.py` talks to systemd.
"""
