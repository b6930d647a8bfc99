"""coord: a strongly consistent coordination service, and its client.

`coord.connect` opens the client for Trio and asyncio, `coord.connect_sync` the blocking one. Each name is loaded when
it is first used, so a script with the blocking client does not load Trio.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from coord._version import __version__ as __version__
from coord.moved import Finder

if TYPE_CHECKING:
    from coord import errors as errors
    from coord.client import op
    from coord.client.client import Client, connect
    from coord.client.recipes.barrier.aio import Barrier, DoubleBarrier
    from coord.client.recipes.barrier.sync import BlockingBarrier, BlockingDoubleBarrier
    from coord.client.recipes.discovery.aio import Discovery
    from coord.client.recipes.discovery.instances import Instance
    from coord.client.recipes.discovery.sync import BlockingDiscovery
    from coord.client.recipes.election.aio import Leadership
    from coord.client.recipes.election.elected import elected
    from coord.client.recipes.election.sync import BlockingLeadership
    from coord.client.recipes.lock.aio import Lock
    from coord.client.recipes.lock.sync import BlockingLock
    from coord.client.recipes.observer.aio import Observation
    from coord.client.recipes.observer.state import Owner
    from coord.client.recipes.observer.sync import BlockingObservation
    from coord.client.recipes.queue.aio import Queue
    from coord.client.recipes.queue.sync import BlockingQueue
    from coord.client.recipes.registration.aio import Registration
    from coord.client.recipes.registration.sync import BlockingRegistration
    from coord.client.recipes.session.aio import Session
    from coord.client.recipes.session.sync import BlockingSession
    from coord.client.recipes.settings.aio import Settings
    from coord.client.recipes.settings.sync import BlockingSettings
    from coord.client.responses import RangeResponse
    from coord.client.sync.client import BlockingClient, connect_sync
    from coord.client.txn import create_revision, lease_of, mod_revision, value, version
    from coord.client.watch import Watch
    from coord.transport.tls.context import Tls
    from coord.types import Event, EventType, KeyValue, SortOrder, SortTarget, to_json


sys.meta_path.append(Finder())

_MODULES = {"errors": "coord.errors", "op": "coord.client.op"}
_HOMES = {
    "Barrier": "coord.client.recipes.barrier.aio",
    "BlockingBarrier": "coord.client.recipes.barrier.sync",
    "BlockingClient": "coord.client.sync.client",
    "BlockingDiscovery": "coord.client.recipes.discovery.sync",
    "BlockingDoubleBarrier": "coord.client.recipes.barrier.sync",
    "BlockingLeadership": "coord.client.recipes.election.sync",
    "BlockingLock": "coord.client.recipes.lock.sync",
    "BlockingObservation": "coord.client.recipes.observer.sync",
    "BlockingQueue": "coord.client.recipes.queue.sync",
    "BlockingRegistration": "coord.client.recipes.registration.sync",
    "BlockingSession": "coord.client.recipes.session.sync",
    "BlockingSettings": "coord.client.recipes.settings.sync",
    "Client": "coord.client.client",
    "Discovery": "coord.client.recipes.discovery.aio",
    "DoubleBarrier": "coord.client.recipes.barrier.aio",
    "Event": "coord.types",
    "EventType": "coord.types",
    "Instance": "coord.client.recipes.discovery.instances",
    "KeyValue": "coord.types",
    "Leadership": "coord.client.recipes.election.aio",
    "Lock": "coord.client.recipes.lock.aio",
    "Observation": "coord.client.recipes.observer.aio",
    "Owner": "coord.client.recipes.observer.state",
    "Queue": "coord.client.recipes.queue.aio",
    "RangeResponse": "coord.client.responses",
    "Registration": "coord.client.recipes.registration.aio",
    "Session": "coord.client.recipes.session.aio",
    "Settings": "coord.client.recipes.settings.aio",
    "SortOrder": "coord.types",
    "SortTarget": "coord.types",
    "Tls": "coord.transport.tls.context",
    "Watch": "coord.client.watch",
    "connect": "coord.client.client",
    "connect_sync": "coord.client.sync.client",
    "create_revision": "coord.client.txn",
    "elected": "coord.client.recipes.election.elected",
    "lease_of": "coord.client.txn",
    "mod_revision": "coord.client.txn",
    "to_json": "coord.types",
    "value": "coord.client.txn",
    "version": "coord.client.txn",
}

__all__ = [
    "Barrier",
    "BlockingBarrier",
    "BlockingClient",
    "BlockingDiscovery",
    "BlockingDoubleBarrier",
    "BlockingLeadership",
    "BlockingLock",
    "BlockingObservation",
    "BlockingQueue",
    "BlockingRegistration",
    "BlockingSession",
    "BlockingSettings",
    "Client",
    "Discovery",
    "DoubleBarrier",
    "Event",
    "EventType",
    "Instance",
    "KeyValue",
    "Leadership",
    "Lock",
    "Observation",
    "Owner",
    "Queue",
    "RangeResponse",
    "Registration",
    "Session",
    "Settings",
    "SortOrder",
    "SortTarget",
    "Tls",
    "Watch",
    "connect",
    "connect_sync",
    "create_revision",
    "elected",
    "lease_of",
    "mod_revision",
    "op",
    "to_json",
    "value",
    "version",
]


if not TYPE_CHECKING:  # else type checkers would take any name, and know the type of none

    def __getattr__(name: str) -> Any:
        if name in _MODULES:
            return import_module(_MODULES[name])
        if name not in _HOMES:
            raise AttributeError(f"module 'coord' has no attribute {name!r}")
        found = getattr(import_module(_HOMES[name]), name)
        globals()[name] = found
        return found


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
