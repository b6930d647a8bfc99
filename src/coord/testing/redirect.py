"""Points existing blocking clients at the fixtures' node for one test, and restores them afterwards.

A blocking client's connections, sessions and watches all live on its `Portal`, the bridge to its background thread. So
the client gets a new portal for the test. The original portal keeps renewing its sessions, which a later test without
the fixtures may need.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final
from weakref import WeakKeyDictionary

from coord.client.connection.endpoints import Rotation, parse_endpoints
from coord.client.core.counters import Counters
from coord.client.core.credentials import Credentials
from coord.client.recipes.cache.informer import BlockingInformer
from coord.client.recipes.queue.memory import QueueState, state_of
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.system import forks

_REPLACED: Final = "rotation", "tls", "credentials", "profile", "namespace", "counters", "core", "is_closed", "_portal"
_POLL_S: Final = 0.001


def existing[Kind](kind: type[Kind]) -> list[Kind]:
    """Return all live instances of `kind`, which must be a class that registers its instances for fork handling.

    That registry is used because `gc.get_objects` is too slow to call for each test.
    """
    return [one for one in forks.registered() if isinstance(one, kind)]


class Redirect:
    """Points blocking clients at the test's `node` until `end` is called.

    `shell_namespace` is the developer's `COORD_NAMESPACE`, which redirected clients stop using.
    """

    def __init__(self, node: str, shell_namespace: str) -> None:
        self.node = node
        self._shell_namespace = shell_namespace
        self._before: WeakKeyDictionary[BlockingDriver, Mapping[str, Any]] = WeakKeyDictionary()

    def add(self, driver: BlockingDriver) -> None:
        """Save a client's state, and reset the client so that its next call connects to the test's node."""
        self._before[driver] = {name: getattr(driver, name) for name in _REPLACED}
        with _changing(driver):
            if [str(endpoint) for endpoint in driver.rotation.endpoints] != [self.node]:
                self._forget_cluster(driver)
            driver.counters = Counters()
            driver.core = driver._new_core(0, 0)
            driver._portal = None

    def add_new(self, driver: BlockingDriver) -> None:
        """Track a client that the test created for the test's node, so that its sessions are closed after the test.

        Unlike a redirected client, it has no earlier state to restore, so it stays closed if the test closes it.
        """
        self._before[driver] = {}

    def _forget_cluster(self, driver: BlockingDriver) -> None:
        # Drop a namespace that came from the developer's profile or shell. The test's other clients do not use that
        # namespace, and all clients must compete for the same locks.
        is_of_profile = driver.profile is not None and driver.profile.given.namespace is None
        if is_of_profile or driver.namespace == self._shell_namespace:
            driver.namespace = ""
        driver.rotation = Rotation(parse_endpoints(self.node), driver.rotation.random)
        driver.tls = None
        driver.credentials = Credentials()
        driver.profile = None

    def end(self) -> None:
        """Close the clients' sessions on the test's node, and point each client back at its original cluster."""
        while self._before:
            driver, before = self._before.popitem()
            with _changing(driver):
                portal = driver._portal
                driver._portal = None
                for name, value in before.items():
                    setattr(driver, name, value)
                if portal is not None:
                    portal.close()


@contextmanager
def _changing(driver: BlockingDriver) -> Iterator[None]:
    """Wrap code that switches a client to another cluster.

    The client's cached views are paused before the block, and the state of its queues is reset after it.
    """
    pause_views(driver)
    driver.redirects += 1
    yield
    # Reset the state that the client's work queues share, because it belongs to the previous cluster. Do so in place,
    # because each existing queue object holds a reference to it.
    state = state_of(driver, driver.clock, driver.rotation.random, "")
    QueueState.__init__(state, state.clock, state.random, state.unix_time, state.hint, driver.credentials.user)


def pause_views(driver: BlockingDriver) -> None:
    """Stop the threads that keep a client's cached settings and service lists up to date.

    As after a fork, each view reloads on its next use. A thread that kept running would be refused by the test's
    isolation, die for good when the test's portal closes, or reconnect to the real cluster.
    """
    for informer in existing(BlockingInformer):
        if informer._driver is driver and not informer._is_stopped:
            informer._is_stopped = True
            # Wait until the thread that updates this cache has ended. First let pending thread starts finish, and then
            # search the live threads, because the cache's `_is_running` flag would miss a thread that is just starting.
            threads.await_starts()
            while any(getattr(one, "_target", None) == informer._run for one in threading.enumerate()):
                if (inner := informer.cache._inner) is not None:
                    driver.post(inner.close_watch)
                time.sleep(_POLL_S)
            informer._is_behind = True
            informer._is_stopped = False
