"""Keeps the clients in a test away from the developer's own cluster.

Hiding the shell's `COORD_…` variables is not enough, because a module may have read them when it was imported, and may
even have connected already. Such a client is redirected to the test's node if it is a blocking client and the test has
a real node. Otherwise its calls raise `ConnectionFailed`, and so do those of any other client of another host.
"""

from __future__ import annotations

import gc
import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Any, Final
from weakref import WeakSet

from coord.client.client import connect
from coord.client.connection import endpoints, profile
from coord.client.connection.endpoints import Rotation, parse_endpoints
from coord.client.connection.reconnect import dial_websocket
from coord.client.driver import Driver
from coord.client.recipes.cache.informer import BlockingInformer
from coord.client.recipes.lease.holder import BlockingLeaseHolder
from coord.client.sync.driver import BlockingDriver, is_importing
from coord.client.sync.portal import Portal
from coord.client.sync.watch import Feed
from coord.errors import ConnectionFailed
from coord.loops.on_threads.scheduler import Scheduler
from coord.testing.redirect import Redirect, existing, pause_views

type Patch = Callable[[type, str, object], None]
"""A function like `monkeypatch.setattr`, which replaces an attribute until the test ends."""
_OF_ASYNC: Final = "open the async client inside a test or a fixture that uses the fixture coord_endpoints"
_OF_BLOCKING: Final = (
    "request the fixture coord_endpoints before the client's first use, or coord_node in a fixture with a wider scope"
)
_OF_REMOTE: Final = (
    "give the client the endpoint in coord_endpoints, or, if the test owns that cluster, mark the test with "
    "@pytest.mark.coord_allow({!r})"
)
_OF_EARLIER: Final = "this session, lock or watch was opened before the test began, so open a new one inside the test"
_of_earlier_tests: Final[WeakSet[BlockingDriver]] = WeakSet()
"""The blocking clients that earlier tests created for the fixtures' node. The code under test may have cached them, so
each later test resets them."""


def endpoints_of_clients() -> set[str]:
    """Return the endpoints of all clients in this process."""
    return {name for one in gc.get_objects() if type(one) is Rotation for name in _names(one)}


def endpoints_named_by(variables: Mapping[str, str]) -> set[str]:
    """Return the endpoints that a client without arguments could use: the default, and any that `variables` name."""
    found = parse_endpoints(endpoints.ENDPOINTS_DEFAULT)
    with suppress(KeyError, ValueError):
        found += parse_endpoints(variables[endpoints.VARIABLE])
    with suppress(KeyError, ValueError):
        found += parse_endpoints(profile.read_profile(variables[profile.VARIABLE].strip()).endpoints)
    return set(map(str, found))


def watch_imports(forbid: Callable[[set[str]], None], node: Callable[[], str], patch: Patch) -> None:
    """Patch `os.environ` to call `forbid` when a module sets `COORD_ENDPOINTS` or `COORD_PROFILE` during its import.

    `forbid` gets the endpoints that the new value leads to. This must be caught as it happens, because later it looks
    the same as a test that points the variable at a server of its own. `node` returns the endpoint of the fixtures'
    node, which is never forbidden.
    """
    set_variable = type(os.environ).__setitem__

    def note_and_set(variables: Any, name: str, value: str) -> None:
        names_cluster = variables is os.environ and name in (endpoints.VARIABLE, profile.VARIABLE)
        if names_cluster and value != variables.get(name) and is_importing():
            forbid(endpoints_named_by({name: value}) - {node()})
            if node() and variables.get(name) == node():
                # Ignore the assignment, so that the environment variable still points to the test's node. Subprocesses
                # inherit the variable, and nothing else keeps them away from the developer's real cluster.
                return
        set_variable(variables, name, value)

    patch(type(os.environ), "__setitem__", note_and_set)


def _names(rotation: Rotation) -> set[str]:
    return set(map(str, rotation.endpoints))


def _is_local(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return f".{host.lower().removesuffix('.')}".endswith(".localhost")
    return address.is_loopback or address.is_unspecified


class Isolation:
    """Keeps the clients in one test from reaching endpoints that may belong to a real cluster.

    Those are the endpoints in `forbidden`, those of each blocking client that a module created at import time, and
    those on other hosts, unless they are in `allowed`.
    """

    def __init__(
        self, forbidden: Collection[str], allowed: Collection[str], shell_namespace: str, patch: Patch
    ) -> None:
        self._allowed = allowed
        self._forbidden = set(forbidden)
        self._shell_namespace = shell_namespace
        self._simulated: set[Rotation] = set()
        self._redirect: Redirect | None = None
        for driver in existing(BlockingDriver):
            if driver.is_of_module:
                self._forbidden |= _names(driver.rotation)
        for driver in existing(BlockingDriver):
            if _names(driver.rotation) & self._forbidden or self._remote(driver.rotation):
                pause_views(driver)
        self._guard(patch)

    def forbid(self, names: Collection[str]) -> None:
        """Add endpoints that may belong to a real cluster, and that the test therefore must not reach."""
        self._forbidden.update(names)

    def redirect_to(self, node: str) -> None:
        """Reset blocking clients and point them at the test's `node`.

        This applies to clients with a forbidden endpoint, to those created at import time, and to those of earlier
        tests.
        """
        self.end_redirect()
        self._forbidden.discard(node)
        self._redirect = Redirect(node, self._shell_namespace)
        for driver in existing(BlockingDriver):
            is_kept = driver in _of_earlier_tests or driver.is_of_module
            if not driver.is_closed and (is_kept or _names(driver.rotation) & self._forbidden):
                self._redirect.add(driver)

    def end_redirect(self) -> None:
        """Close the redirected clients' sessions on the test's node, and restore their original endpoints."""
        if self._redirect is not None:
            self._redirect.end()
            self._redirect = None

    def _note_new(self, driver: BlockingDriver) -> None:
        names = _names(driver.rotation)
        is_of_variable = names <= endpoints_named_by(os.environ)
        is_for_node = self._redirect is not None and names == {self._redirect.node}
        if driver.is_of_module and not is_for_node:
            if is_of_variable and not names & self._forbidden:
                # This client was created during an import, which would normally make its endpoints forbidden. But it
                # got them from an environment variable that the test has pointed at its own server, so allow it.
                driver.is_of_module = False
            else:
                self._forbidden |= names
        if self._redirect is None:
            return
        if driver.is_of_module or names & self._forbidden:
            self._redirect.add(driver)
        # Close and reset a client of the test's node between tests only if it got its endpoint from the environment. A
        # client with an explicit endpoint may belong to a longer-lived fixture, so leave it alone.
        elif is_for_node and is_of_variable:
            _of_earlier_tests.add(driver)
            self._redirect.add_new(driver)

    def _remote(self, rotation: Rotation) -> set[str]:
        remote = (one for one in rotation.endpoints if not _is_local(one.address[0] if one.address else one.host))
        return set(map(str, remote)).difference(self._allowed)

    def _check(self, rotation: Rotation, advice: str) -> None:
        if rotation in self._simulated:
            return
        if not (found := _names(rotation) & self._forbidden) and (found := self._remote(rotation)):
            advice = _OF_REMOTE.format(",".join(sorted(found)))
        if found:
            text = f"a test with coord's fixtures must not reach {min(found)}, which may be a real cluster: {advice}"
            raise ConnectionFailed(text, may_pass=False)

    def _guard(self, patch: Patch) -> None:
        """Make each call that would reach a forbidden endpoint raise `ConnectionFailed`."""

        def check_opening(opening: connect) -> None:
            # A client with a custom dialer talks to a simulated node. Exempt it from the check, because that node may
            # have the same name as a forbidden real one.
            if getattr(opening._dial, "func", opening._dial) is not dial_websocket and opening._profile is None:
                self._simulated.add(opening._core.rotation)
            self._check(opening._core.rotation, _OF_ASYNC)

        def check_async(driver: Driver) -> None:
            # Calls from a blocking client's own background thread are allowed. That thread must keep renewing the
            # client's sessions, which later tests may need.
            if not isinstance(driver.loop.run(), Scheduler):
                self._check(driver.core.rotation, _OF_ASYNC)

        def check_earlier(driver: Driver | None) -> None:
            if driver is not None:
                self._check(driver.core.rotation, _OF_EARLIER)

        def precede(owner: type, name: str, first: Callable[[Any], None]) -> None:
            method = getattr(owner, name)

            def both(self: object, *arguments: object, **options: object) -> object:
                first(self)
                return method(self, *arguments, **options)

            patch(owner, name, both)

        def make(driver: BlockingDriver) -> None:
            finish(driver)
            self._note_new(driver)

        finish = BlockingDriver.__attrs_post_init__
        patch(BlockingDriver, "__attrs_post_init__", make)
        precede(connect, "__aenter__", check_opening)
        precede(Driver, "require_own_run", check_async)
        precede(BlockingDriver, "_usable_portal", lambda driver: self._check(driver.rotation, _OF_BLOCKING))
        precede(BlockingInformer, "resume", lambda informer: self._check(informer._driver.rotation, _OF_BLOCKING))
        # Sessions, locks and watches from before the test stay bound to the original cluster even while their client is
        # redirected, so their calls need checks of their own.
        for name in ("run", "run_async", "begin"):
            precede(Portal, name, lambda portal: check_earlier(portal.driver))
        precede(BlockingLeaseHolder, "holder_on", lambda one: check_earlier(one.inner and one.inner.driver))
        for name in ("start", "close"):
            precede(Feed, name, lambda feed: check_earlier(feed.watch and feed.watch._driver))
