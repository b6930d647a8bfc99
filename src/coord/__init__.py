"""coord: a strongly consistent coordination service, and its client.

`coord.connect` opens the client for Trio and asyncio, `coord.connect_sync` the blocking one. Each name is loaded when
it is first used, so a script with the blocking client does not load Trio.
"""

from __future__ import annotations

import sys
from importlib import import_module
from typing import TYPE_CHECKING, Any

from coord.moved import Finder

if TYPE_CHECKING:
    from coord import errors as errors
    from coord.client import op
    from coord.client.blocking import BlockingClient, connect_sync
    from coord.client.client import Client, connect
    from coord.client.recipes.barrier import Barrier, DoubleBarrier
    from coord.client.recipes.blocking_barrier import BlockingBarrier, BlockingDoubleBarrier
    from coord.client.recipes.blocking_discovery import BlockingDiscovery
    from coord.client.recipes.blocking_leadership import BlockingLeadership
    from coord.client.recipes.blocking_observation import BlockingObservation
    from coord.client.recipes.blocking_ownership import BlockingLock
    from coord.client.recipes.blocking_queue import BlockingQueue
    from coord.client.recipes.blocking_registration import BlockingRegistration
    from coord.client.recipes.blocking_session import BlockingSession
    from coord.client.recipes.blocking_settings import BlockingSettings
    from coord.client.recipes.discovery import Discovery
    from coord.client.recipes.elected import elected
    from coord.client.recipes.instances import Instance
    from coord.client.recipes.leadership import Leadership
    from coord.client.recipes.observation import Observation
    from coord.client.recipes.owners import Owner
    from coord.client.recipes.ownership import Lock
    from coord.client.recipes.queue import Queue
    from coord.client.recipes.registration import Registration
    from coord.client.recipes.session import Session
    from coord.client.recipes.settings import Settings
    from coord.client.responses import RangeResponse
    from coord.client.txn import create_revision, lease_of, mod_revision, value, version
    from coord.client.watch import Watch
    from coord.transport.certificates import Tls
    from coord.types import Event, EventType, KeyValue, SortOrder, SortTarget, to_json

__version__ = "0.3.0"

sys.meta_path.append(Finder())

_MODULES = {"errors": "coord.errors", "op": "coord.client.op"}
_HOMES = {
    "Barrier": "coord.client.recipes.barrier",
    "BlockingBarrier": "coord.client.recipes.blocking_barrier",
    "BlockingClient": "coord.client.blocking",
    "BlockingDiscovery": "coord.client.recipes.blocking_discovery",
    "BlockingDoubleBarrier": "coord.client.recipes.blocking_barrier",
    "BlockingLeadership": "coord.client.recipes.blocking_leadership",
    "BlockingLock": "coord.client.recipes.blocking_ownership",
    "BlockingObservation": "coord.client.recipes.blocking_observation",
    "BlockingQueue": "coord.client.recipes.blocking_queue",
    "BlockingRegistration": "coord.client.recipes.blocking_registration",
    "BlockingSession": "coord.client.recipes.blocking_session",
    "BlockingSettings": "coord.client.recipes.blocking_settings",
    "Client": "coord.client.client",
    "Discovery": "coord.client.recipes.discovery",
    "DoubleBarrier": "coord.client.recipes.barrier",
    "Event": "coord.types",
    "EventType": "coord.types",
    "Instance": "coord.client.recipes.instances",
    "KeyValue": "coord.types",
    "Leadership": "coord.client.recipes.leadership",
    "Lock": "coord.client.recipes.ownership",
    "Observation": "coord.client.recipes.observation",
    "Owner": "coord.client.recipes.owners",
    "Queue": "coord.client.recipes.queue",
    "RangeResponse": "coord.client.responses",
    "Registration": "coord.client.recipes.registration",
    "Session": "coord.client.recipes.session",
    "Settings": "coord.client.recipes.settings",
    "SortOrder": "coord.types",
    "SortTarget": "coord.types",
    "Tls": "coord.transport.certificates",
    "Watch": "coord.client.watch",
    "connect": "coord.client.client",
    "connect_sync": "coord.client.blocking",
    "create_revision": "coord.client.txn",
    "elected": "coord.client.recipes.elected",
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
