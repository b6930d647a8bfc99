"""Registers an instance of a service for discovery, for as long as its health check passes.

`instances.py` describes the key of an instance. Read `registrar.py` next, which puts or deletes that key to match the
desired state. `registration.py` keeps doing that through outages and lost sessions, and `blocking.py` offers it to
threads. `checks.py` runs the health checks.

The defaults of `register` stand here, so that a session need not import the recipe for them.
"""

from typing import Final

CHECK_INTERVAL_S: Final = 2.0
"""The default of `check_interval`, in seconds. It is short enough that an unhealthy instance is deregistered sooner
than the lease of a crashed one would expire."""
FAIL_AFTER: Final = 2
PASS_AFTER: Final = 1
