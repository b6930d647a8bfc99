"""The operating system process around a node: startup, signals, shutdown, and the listening ports.

This package connects the node in `coord.node` to real sockets, threads and files. Start with `main.py`. It has `start/`
check and recover the data directory, and then `process.py` run the node until it is told to stop. `settings.py` gives
the settings to the node, and reloads them. `clients/` serves the client port, `peers/` the peer port, `tls/` manages
certificates, and `monitoring/` has metrics and the systemd watchdog.
"""
