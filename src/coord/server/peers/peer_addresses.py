"""Caches the IP addresses of the members' host names on disk, so that a cluster survives a DNS outage.

A cached address may belong to another host by now. That is safe, because the certificate and the hello message identify
whoever answers (S2).
"""

from __future__ import annotations

import json
import threading
from pathlib import Path
from typing import Final

import trio
from attrs import define, field

from coord.files.atomic_file import write_atomically
from coord.limits import MIB
from coord.node.core.ports import Log
from coord.store.data_directory import ADDRESSES_NAME
from coord.transport.resolver import Addresses, Lookup, address_of, look_up, numeric
from coord.transport.tcp import result_of

NAMES_MAX: Final = 256
_ADDRESSES_MAX: Final = 16
_LOOKUP_S: Final = 0.25
"""How long a dial waits for DNS if it has a cached address to fall back on. An answer that arrives later is kept for
the next dial."""
_SAVE_S: Final = 0.25
"""How long a dial waits for the address cache to be saved to disk. After that, the write continues in the
background."""


@define(eq=False)
class PeerAddresses:
    """Resolves the host names of members, and caches the results in a file in the data directory.

    Command line tools pass no `log`. They only read the file and never write it, because it belongs to the node.
    """

    directory: Path
    log: Log | None = None
    _known: dict[str, list[str]] = field(init=False)
    """The cached IP addresses by host name, with the most recently resolved name last. The dict is replaced instead of
    mutated, because the saving thread reads it."""
    _saved: dict[str, list[str]] = field(init=False)
    _saving: threading.Lock = field(init=False, factory=threading.Lock)
    _lookups: dict[str, Lookup] = field(init=False, factory=dict)
    """The DNS lookups, by host name, whose result no dial has used yet, typically because the dial stopped waiting."""

    def __attrs_post_init__(self) -> None:
        self._known = self._saved = _read(self.directory / ADDRESSES_NAME)

    async def resolve(self, host: str, port: int) -> Addresses:
        """Resolve `host`, and fall back on its cached addresses if DNS fails or is slow. Raises `OSError`."""
        if (late := self._lookups.pop(host, None)) is not None and isinstance(late.result, list):
            await self._remember(host, late.result)
        known = [one for address in self._known.get(host, ()) for one in address_of(address, port)]
        found: Addresses = []
        why = f"no answer within {_LOOKUP_S:g} s"
        try:
            lookup = look_up(host, port, may_block=False)
            self._lookups = dict([*self._lookups.items(), (host, lookup)][-NAMES_MAX:])
            with trio.move_on_after(_LOOKUP_S if known else float("inf")):
                found = await result_of(lookup)
        except OSError as error:
            self._lookups.pop(host, None)
            # Use the cached addresses even after "no such name", because a DNS server that has lost its data gives that
            # answer too.
            if not known:
                raise
            why = error.strerror or str(error)
        if found:
            self._lookups.pop(host, None)
            await self._remember(host, found)
        elif self.log is not None:
            self.log("peer.lookup.failed", host=host, addresses=[numeric(one)[0] for one in known], reason=why)
        return found or known

    async def _remember(self, host: str, found: Addresses) -> None:
        addresses = sorted({numeric(one)[0] for one in found})[:_ADDRESSES_MAX]
        others = [item for item in self._known.items() if item[0] != host]
        self._known = dict([*others, (host, addresses)][-NAMES_MAX:])
        if self.log is not None and self._known != self._saved:
            try:
                with trio.move_on_after(_SAVE_S):
                    await trio.to_thread.run_sync(self._save, abandon_on_cancel=True)
            except (OSError, RuntimeError) as error:
                self.log("peer.addresses.unsaved", reason=str(error))

    def _save(self) -> None:
        # Only one thread saves at a time, and the others return at once, so a hung disk ties up just one thread. That
        # thread loops to save any changes made in the meantime.
        while self._known != self._saved and self._saving.acquire(blocking=False):
            try:
                known = self._known
                write_atomically(self.directory / ADDRESSES_NAME, json.dumps(known), 0o600)
                self._saved = known
            finally:
                self._saving.release()


def _read(path: Path) -> dict[str, list[str]]:
    """Return the cached addresses from `path`, or an empty dict if the file is missing or damaged.

    The file is only a cache, so it must not prevent the node from starting.
    """
    try:
        with path.open("rb") as file:
            found = json.loads(file.read(MIB))
        return {host: [one for one in addresses if address_of(one, 0)] for host, addresses in found.items()}
    except OSError, ValueError, TypeError, AttributeError, RecursionError:
        return {}
