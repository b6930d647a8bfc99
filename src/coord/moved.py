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
"""Maps each old module path that had a public name (without `coord.`) to the module that has that name today."""

REGROUPED: Final[dict[str, str]] = {
    f"coord.client.recipes.{recipe}": f"coord.client.recipes.{subject}.{recipe}"
    for subject, recipes in {
        "locks": "barrier election lease lock session_pool",
        "views": "cache discovery observer registration settings",
        "workers": "once partitions queue supervisor work",
    }.items()
    for recipe in recipes.split()
}
"""Maps the old path of each recipe package that was moved into a subfolder to its path today."""


class Finder:
    """An import hook that resolves the module paths of earlier releases to today's modules.

    It is last in `sys.meta_path`, so it is asked only for modules that Python did not find.
    """

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        """Return how to load `name`, if it is an old path."""
        if name in REGROUPED:
            return ModuleSpec(name, self, is_package=True)  # type: ignore[arg-type]
        today = _path_today(name)
        return ModuleSpec(name, self) if today and find_spec(today) else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        """Let Python make the empty module that `exec_module` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        """Make the old path an alias of today's module in `sys.modules`."""
        if module.__name__ in REGROUPED:
            # An old package path stays an empty package instead of becoming an alias. With an alias, Python would find
            # its submodules in today's folder, and load each a second time under the old name.
            vars(module)["__getattr__"] = classes_of(module.__name__)
            return
        today = sys.modules[module.__name__] = import_module(_path_today(module.__name__))
        # Another thread that imports the old path at the same time gets the placeholder `module` rather than the alias,
        # so give the placeholder the same contents.
        vars(module).update(vars(today))


def classes_of(package: str) -> Callable[[str], Any]:
    """Return a module `__getattr__` that finds the classes of an old module whose path is now a package.

    `Finder` cannot redirect such a path, because it is asked only for paths that do not exist.
    """

    def find(name: str) -> Any:
        # Resolve only class names. `from package import sync` calls this function before it imports the submodule, and
        # must not load the async module as a side effect.
        if not (name[:1].isupper() and (today := _path_today(package))):
            raise AttributeError(f"module {package!r} has no attribute {name!r}")
        return getattr(import_module(today), name)

    return find


def _path_today(old: str) -> str:
    """Return today's path of the module `old`, or an empty string if it has not moved."""
    if old.startswith("coord.") and (today := MOVED.get(old.removeprefix("coord."))):
        return today
    package, _, module = old.rpartition(".")
    return f"{REGROUPED[package]}.{module}" if package in REGROUPED else ""
