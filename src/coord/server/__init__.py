"""The operating system process around a node: startup, signals, shutdown, and the listening ports.

This package connects the node in `coord.node` to real sockets, threads and files. Start with `main.py`, which recovers
the data directory, builds the node, and runs it until it is told to stop. `clients/` serves the client port, `peers/`
the peer port, `start/` has the checks and the waiting before the data is read, `tls/` manages certificates, and
`monitoring/` has metrics and the systemd watchdog.
"""
