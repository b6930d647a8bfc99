"""Hosts that are set up, join, move, leave and are lost, also under systemd and Kubernetes."""
