"""Import paths of earlier releases. Programs and pickles that name them keep working."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any, Final

MOVED: Final[dict[str, str]] = {
    "cli.relay": "coord.tools.dev.fault_proxy",
    "client.admin_responses": "coord.client.admin.responses",
    "client.blocking": "coord.client.sync.client",
    "client.blocking_watch": "coord.client.sync.watch",
    "client.counters": "coord.client.core.counters",
    "client.endpoints": "coord.client.connection.endpoints",
    "client.events": "coord.client.admin.events",
    "client.history": "coord.client.admin.history",
    "client.incidents": "coord.client.admin.incidents",
    "client.listings": "coord.client.admin.listings",
    "client.locks": "coord.client.admin.locks",
    "client.many": "coord.client.requests",
    "client.overview": "coord.client.admin.overview",
    "client.profile": "coord.client.connection.profile",
    "client.profile_file": "coord.client.connection.profile_file",
    "client.quotas": "coord.client.admin.quotas",
    "client.recipes.barrier": "coord.client.recipes.barrier.aio",
    "client.recipes.blocking_barrier": "coord.client.recipes.barrier.sync",
    "client.recipes.blocking_discovery": "coord.client.recipes.discovery.sync",
    "client.recipes.blocking_leadership": "coord.client.recipes.election.sync",
    "client.recipes.blocking_observation": "coord.client.recipes.observer.sync",
    "client.recipes.blocking_ownership": "coord.client.recipes.lock.sync",
    "client.recipes.blocking_queue": "coord.client.recipes.queue.sync",
    "client.recipes.blocking_registration": "coord.client.recipes.registration.sync",
    "client.recipes.blocking_session": "coord.client.recipes.session.sync",
    "client.recipes.blocking_settings": "coord.client.recipes.settings.sync",
    "client.recipes.checking": "coord.client.recipes.registration.checks",
    "client.recipes.discovery": "coord.client.recipes.discovery.aio",
    "client.recipes.elected": "coord.client.recipes.election.elected",
    "client.recipes.instances": "coord.client.recipes.discovery.instances",
    "client.recipes.leadership": "coord.client.recipes.election.aio",
    "client.recipes.observation": "coord.client.recipes.observer.aio",
    "client.recipes.owners": "coord.client.recipes.observer.state",
    "client.recipes.ownership": "coord.client.recipes.lock.aio",
    "client.recipes.picking": "coord.client.recipes.discovery.state",
    "client.recipes.queue": "coord.client.recipes.queue.aio",
    "client.recipes.registration": "coord.client.recipes.registration.aio",
    "client.recipes.session": "coord.client.recipes.session.aio",
    "client.recipes.settings": "coord.client.recipes.settings.aio",
    "client.space": "coord.client.admin.listings",
    "client.user_limits": "coord.client.admin.user_limits",
    "client.verbs": "coord.client.requests",
    "testing.cluster_programs": "coord.testing.programs",
    "transport.certificates": "coord.transport.tls.context",
}
"""Each module of an old release that had a public name (without `coord.`), and the module that has the name today."""


class Finder:
    """Imports an old path as today's module. It stands last in `sys.meta_path`, so only missing modules come here."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return how to load `name`, if it is an old path."""
        is_moved = name.startswith("coord.") and name.removeprefix("coord.") in MOVED
        return ModuleSpec(name, self) if is_moved else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python make the empty module that `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        """Make the old path a second name of today's module."""
        today = sys.modules[module.__name__] = _today(module.__name__)
        # Another thread that imports the path meanwhile gets `module`, not its replacement.
        vars(module).update(vars(today))


def classes_of(package: str) -> Callable[[str], Any]:
    """Return the `__getattr__` of a package that was a module. `Finder` is not asked for a path that exists."""

    def find(name: str) -> Any:
        # `from package import sync` asks here first, and must not load the async module.
        if not name[:1].isupper():
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(_today(package), name)

    return find


def _today(old: str) -> ModuleType:
    return import_module(MOVED[old.removeprefix("coord.")])
