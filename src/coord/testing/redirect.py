"""Lets blocking clients talk to the node of the fixtures for one test, and then puts them back as they were.

All that a blocking client holds in a cluster lives on its `Portal`. So the client gets a new portal for the test, while
the one from before goes on renewing its sessions, which a later test without the fixtures may need.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

from coord.client.connection.endpoints import Rotation, parse_endpoints
from coord.client.core.counters import Counters
from coord.client.core.credentials import Credentials
from coord.client.recipes.views.cache.sync import BlockingInformer
from coord.client.recipes.workers.queue.state import QueueState, state_of
from coord.client.sync import threads
from coord.client.sync.driver import BlockingDriver
from coord.runtime import forks

Kind = TypeVar("Kind")
_REPLACED: Final = "rotation", "tls", "credentials", "profile", "namespace", "counters", "core", "is_closed", "_portal"
_POLL_S: Final = 0.001


def existing(kind: type[Kind]) -> list[Kind]:
    """Return this process's objects of a kind that registers for forks. `gc.get_objects` is too slow for each test."""
    return [one for one in forks.registered() if isinstance(one, kind)]


class Redirect:
    """The clients that talk to `node` until `end`. `shell_namespace` is the developer's `COORD_NAMESPACE`."""

    def __init__(self, node: str, shell_namespace: str) -> None:
        self.node = node
        self._shell_namespace = shell_namespace
        self._before: WeakKeyDictionary[BlockingDriver, Mapping[str, Any]] = WeakKeyDictionary()

    def add(self, driver: BlockingDriver) -> None:
        """Let a client begin anew, at the node."""
        self._before[driver] = {name: getattr(driver, name) for name in _REPLACED}
        with _changing(driver):
            if [str(endpoint) for endpoint in driver.rotation.endpoints] != [self.node]:
                self._forget_cluster(driver)
            driver.counters = Counters()
            driver.core = driver._new_core(0, 0)
            driver._portal = None

    def add_new(self, driver: BlockingDriver) -> None:
        """Have `end` release what a client holds that the test has made for the node. If it is closed, it stays so."""
        self._before[driver] = {}

    def _forget_cluster(self, driver: BlockingDriver) -> None:
        # The test's other clients see neither the profile's namespace nor the shell's, and must meet the same locks.
        is_of_profile = driver.profile is not None and driver.profile.given.namespace is None
        if is_of_profile or driver.namespace == self._shell_namespace:
            driver.namespace = ""
        driver.rotation = Rotation(parse_endpoints(self.node), driver.rotation.random)
        driver.tls = None
        driver.credentials = Credentials()
        driver.profile = None

    def end(self) -> None:
        """End the clients' sessions at the node, and give each client back its cluster."""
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
    """Let a client's views and queues forget the cluster that the client leaves in the block."""
    pause_views(driver)
    yield
    # Each queue object refers to this state, so it cannot be replaced.
    state = state_of(driver, driver.clock, driver.rotation.random, "")
    QueueState.__init__(state, state.clock, state.random, state.unix_time, driver.credentials.user)


def pause_views(driver: BlockingDriver) -> None:
    """End the threads of a client's settings and lists of services. As after a fork, their next use reads again.

    A thread that went on would be refused, end for good with the test's portal, or go on to the real cluster.
    """
    for informer in existing(BlockingInformer):
        if informer._driver is driver and not informer._is_stopped:
            informer._is_stopped = True
            # `_is_running` would miss a thread that is just starting.
            threads.await_starts()
            while any(getattr(one, "_target", None) == informer._run for one in threading.enumerate()):
                if (inner := informer.cache._inner) is not None:
                    driver.post(inner.close_watch)
                time.sleep(_POLL_S)
            informer._is_behind = True
            informer._is_stopped = False
