"""Import paths of earlier releases. Programs and pickles that name them keep working."""

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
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
    "client.recipes.barrier": "coord.client.recipes.locks.barrier.aio",
    "client.recipes.blocking_barrier": "coord.client.recipes.locks.barrier.sync",
    "client.recipes.blocking_discovery": "coord.client.recipes.views.discovery.sync",
    "client.recipes.blocking_leadership": "coord.client.recipes.locks.election.sync",
    "client.recipes.blocking_observation": "coord.client.recipes.views.observer.sync",
    "client.recipes.blocking_ownership": "coord.client.recipes.locks.lock.sync",
    "client.recipes.blocking_queue": "coord.client.recipes.workers.queue.sync",
    "client.recipes.blocking_registration": "coord.client.recipes.views.registration.sync",
    "client.recipes.blocking_session": "coord.client.recipes.session.sync",
    "client.recipes.blocking_settings": "coord.client.recipes.views.settings.sync",
    "client.recipes.checking": "coord.client.recipes.views.registration.checks",
    "client.recipes.discovery": "coord.client.recipes.views.discovery.aio",
    "client.recipes.elected": "coord.client.recipes.locks.election.elected",
    "client.recipes.instances": "coord.client.recipes.views.discovery.instances",
    "client.recipes.leadership": "coord.client.recipes.locks.election.aio",
    "client.recipes.observation": "coord.client.recipes.views.observer.aio",
    "client.recipes.once.records": "coord.client.layout.records",
    "client.recipes.owners": "coord.client.recipes.views.observer.state",
    "client.recipes.ownership": "coord.client.recipes.locks.lock.aio",
    "client.recipes.picking": "coord.client.recipes.views.discovery.state",
    "client.recipes.queue": "coord.client.recipes.workers.queue.aio",
    "client.recipes.registration": "coord.client.recipes.views.registration.aio",
    "client.recipes.session": "coord.client.recipes.session.aio",
    "client.recipes.settings": "coord.client.recipes.views.settings.aio",
    "client.space": "coord.client.admin.listings",
    "client.user_limits": "coord.client.admin.user_limits",
    "client.verbs": "coord.client.requests",
    "testing.cluster_programs": "coord.testing.programs",
    "transport.certificates": "coord.transport.tls.context",
}
"""Each module of an old release that had a public name (without `coord.`), and the module that has the name today."""

REGROUPED: Final[dict[str, str]] = {
    f"coord.client.recipes.{recipe}": f"coord.client.recipes.{subject}.{recipe}"
    for subject, recipes in {
        "locks": "barrier election lease lock session_pool",
        "views": "cache discovery observer registration settings",
        "workers": "once partitions queue supervisor work",
    }.items()
    for recipe in recipes.split()
}
"""Each package of an old release, and the package that has its modules today."""


class Finder:
    """Imports an old path as today's module. It stands last in `sys.meta_path`, so only missing modules come here."""

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return how to load `name`, if it is an old path."""
        if name in REGROUPED:
            return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]
        today = _path_today(name)
        return ModuleSpec(name, self) if today and find_spec(today) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python make the empty module that `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        """Make the old path a second name of today's module."""
        if module.__name__ in REGROUPED:
            # It stays an empty package. In today's folder, Python would find each module, and load it a second time.
            vars(module)["__getattr__"] = classes_of(module.__name__)
            return
        today = sys.modules[module.__name__] = import_module(_path_today(module.__name__))
        # Another thread that imports the path meanwhile gets `module`, not its replacement.
        vars(module).update(vars(today))


def classes_of(package: str) -> Callable[[str], Any]:
    """Return the `__getattr__` of a package that was a module. `Finder` is not asked for a path that exists."""

    def find(name: str) -> Any:
        # `from package import sync` asks here first, and must not load the async module.
        if not (name[:1].isupper() and (today := _path_today(package))):
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(import_module(today), name)

    return find


def _path_today(old: str) -> str:
    """Return an empty string for a path that has not moved."""
    if old.startswith("coord.") and (today := MOVED.get(old.removeprefix("coord."))):
        return today
    package, _, module = old.rpartition(".")
    return f"{REGROUPED[package]}.{module}" if package in REGROUPED else ""
