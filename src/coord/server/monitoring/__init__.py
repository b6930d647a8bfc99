"""Self-monitoring of a node's process: metrics, saved log events, overload, and systemd's watchdog.

Start with `metrics.py`, which fills the gauges at each scrape, and `metrics_listener.py`, which serves them on their
own port. `watchdog.py` runs at each tick of the node: it feeds systemd's watchdog, logs pauses, and calls
`overload.py`. `event_saver.py` saves recent log lines to the data directory for `coord explain`.
"""
