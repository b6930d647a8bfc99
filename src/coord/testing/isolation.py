"""Keeps the clients in a test away from the developer's own cluster.

To hide the shell's variables is not enough. A module may have read them at its import, and even have connected.
"""

from __future__ import annotations

import gc
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from typing import Any

from coord.client.client import connect
from coord.client.connection import endpoints, profile
from coord.client.connection.endpoints import Rotation, parse_endpoints
from coord.client.connection.reconnect import dial_websocket
from coord.client.driver import Driver
from coord.client.sync.driver import BlockingDriver
from coord.errors import ConnectionFailed
from coord.runtime.on_threads.scheduler import Scheduler


def endpoints_of_clients() -> set[str]:
    """Return the endpoints of all clients in this process."""
    return {str(endpoint) for one in gc.get_objects() if type(one) is Rotation for endpoint in one.endpoints}


def endpoints_named_by(variables: Mapping[str, str]) -> set[str]:
    """Return the endpoints that a client without arguments may use, with these variables or without them."""
    found = parse_endpoints(endpoints.ENDPOINTS_DEFAULT)
    with suppress(KeyError, ValueError):
        found += parse_endpoints(variables[endpoints.VARIABLE])
    with suppress(KeyError, ValueError):
        found += parse_endpoints(profile.read_profile(variables[profile.VARIABLE].strip()).endpoints)
    return set(map(str, found))


def forbid(forbidden: Collection[str], patch: Callable[[type, str, object], None]) -> None:
    """Make each call of a client with one of these endpoints raise `ConnectionFailed`. `patch` sets an attribute."""
    simulated: set[Rotation] = set()

    def check(rotation: Rotation) -> None:
        for endpoint in () if rotation in simulated else rotation.endpoints:
            if str(endpoint) in forbidden:
                raise ConnectionFailed(
                    f"a test with coord's fixtures must not reach {endpoint}, which may be a real cluster: "
                    "make the client, or import its module, inside a test or a fixture that takes coord_endpoints",
                    may_pass=False,
                )

    def check_opening(opening: connect) -> None:
        # A simulated node may have the name of a real one.
        if getattr(opening._dial, "func", opening._dial) is not dial_websocket and opening._profile is None:
            simulated.add(opening._core.rotation)
        check(opening._core.rotation)

    def check_async(driver: Driver) -> None:
        # A blocking client's own thread goes on renewing its sessions, which later tests may need.
        if not isinstance(driver.loop.run(), Scheduler):
            check(driver.core.rotation)

    def precede(owner: type, name: str, first: Callable[[Any], None]) -> None:
        method = getattr(owner, name)

        def both(self: object, *arguments: object) -> object:
            first(self)
            return method(self, *arguments)

        patch(owner, name, both)

    precede(connect, "__aenter__", check_opening)
    precede(Driver, "require_own_run", check_async)
    precede(BlockingDriver, "_usable_portal", lambda driver: check(driver.rotation))
