"""Registers an instance of a service for discovery, for as long as its health check passes.

Read `steps.py` first: its `Registrar` puts or deletes the instance's key to match the desired state. `aio.py` keeps
doing that through outages and lost sessions, and `sync.py` wraps it for threads. `checks.py` runs the health checks.
"""
