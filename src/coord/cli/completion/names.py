"""Asks the cluster for the names that Tab offers. It only reads, and never prompts or fails."""

from __future__ import annotations

import operator
import os
import threading
from collections.abc import Mapping
from contextlib import suppress
from itertools import takewhile
from typing import Any, Final

from attrs import evolve

from coord.cli.flags import Listed, Parsed
from coord.cli.global_flags import settings_of
from coord.client.sync.client import BlockingClient
from coord.client.work_keys.catalog import declared_by
from coord.protocol.markers import MARKER
from coord.types import prefix_end

GIVE_UP_S = 1.0
_REFUSED_S: Final = 0.1
"""If no node runs, Tab should not take the whole second."""
_FIRST_PAGE_KEYS: Final = 500
_LATER_PAGE_KEYS: Final = 50
_PAGES_MAX: Final = 8


def names_in_cluster(kind: Listed, typed: str, given: Mapping[str, Any]) -> list[str]:
    """Return the names that may complete `typed`, or none if the cluster does not tell them within a second."""
    names: list[str] = []

    def ask() -> None:
        with suppress(Exception):  # the command itself will report what is wrong
            settings = settings_of(Parsed((), {**given, "write-out": "simple"}, {}))
            if settings.user and settings.password is None:
                return
            quick = evolve(
                settings, command_timeout_s=GIVE_UP_S, dial_timeout_s=GIVE_UP_S, refused_timeout_s=_REFUSED_S
            )
            with quick.client() as client:
                names.extend(list(map(os.fsdecode, _read(client, kind, os.fsencode(typed)))))

    # The client's timeouts would not do: they add up over calls, and do not cover a profile on a disk that hangs.
    asking = threading.Thread(target=ask, daemon=True)
    asking.start()
    asking.join(GIVE_UP_S)
    return names.copy()


def _read(client: BlockingClient, kind: Listed, typed: bytes) -> list[bytes]:
    match kind:
        case "key":
            return _keys(client, typed)
        case "queue" | "job":
            return [one.name for key in _keys(client, typed, MARKER) for one in declared_by(key) if one.kind == kind]
        case "lock":
            # If the list is cut short, offer `typed` too, or the shell would insert what only the first names share.
            locks = client.locks(typed)
            return [lock.name for lock in locks.locks] + [typed] * locks.more
        case "service":
            services = client.services(typed)
            return [service.name for service in services.services] + [typed] * services.more
        case "member":
            return [(one.name or f"{one.id:x}").encode() for one in client.member_list(linearizable=False).members]
        case "user":
            return [name.encode() for name in client.user_list().names]
        case "role":
            return [name.encode() for name in client.role_list().names]


def _keys(client: BlockingClient, typed: bytes, search: bytes = b"") -> list[bytes]:
    """Return the keys and folders of one level that begin with `typed`, or else the keys that contain `search`.

    Of too many, return a sample. The first ones would not do, because the shell inserts the beginning that all offers
    share, which would rule out the others. So each further page skips the keys that begin like those before.
    """
    keys: list[bytes] = []
    start = b""
    for _ in range(_PAGES_MAX):
        limit = _LATER_PAGE_KEYS if keys else _FIRST_PAGE_KEYS
        page = client.key_list(typed, search=search, start=start, limit=limit, serializable=True)
        keys += [item.name for item in page.items]
        if not (page.next and keys):
            break
        shared = sum(takewhile(bool, map(operator.eq, keys[0], keys[-1])))
        start = max(page.next, prefix_end(keys[-1][: max(shared, len(typed) + 1)]))
    return keys
