"""The cache of the services that `coord dns` was asked for. Each is read on its first query, and watched afterwards.

Each service has its own watch, because services have no common key prefix. A single watch would need permission to read
every key, and would receive every write.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import trio
from dns.rcode import Rcode

from coord.cli.commands.services.dns.hosts import LOOKUPS_MAX, Hosts
from coord.cli.commands.services.dns.names import Names, by_preference
from coord.cli.commands.services.dns.records import Records, ServiceRecords
from coord.cli.daemon_status import REACHABLE, UNREACHABLE, Status
from coord.client.client import Client
from coord.client.core.retry import is_at_limit, is_outage
from coord.client.recipes.cache.contents import RELIST_PAUSE_S, CacheState
from coord.client.recipes.discovery import InstanceList
from coord.client.recipes.registration.instances import decode_instance
from coord.errors import CoordError, PermissionDenied

SERVICES_MAX: Final = 1000
WAITERS_MAX: Final = 256
FIRST_READ_S: Final = 1.5
"""How long a query waits for the first read of a service that is not cached yet. Resolvers give up after 2 to 5 s."""
SLOW_S: Final = 0.4
"""How long a query waits for a linearizable read, for host names to resolve, or for a fresh list of services, before it
makes do without them."""
_ABSENT: Final = (Rcode.NXDOMAIN, Rcode.REFUSED)


class _Entry:
    """The cached instances and DNS records of one service."""

    def __init__(
        self,
        view: InstanceList,
        nursery: trio.Nursery,
        ttl_s: int,
        report: Callable[[str], None],
        retries: trio.CapacityLimiter,
    ) -> None:
        self.view = view
        self.failure: Rcode | None = Rcode.SERVFAIL
        """The DNS response code to return instead of records, or None if the service has instances."""
        self.settled = trio.Event()
        self.scope = trio.CancelScope()
        self.hosts = Hosts(nursery, self._on_resolved, report, retries)
        self._nursery = nursery
        self._records = ServiceRecords(ttl_s, self.hosts.addresses)

    def records(self) -> Records | Rcode:
        """Return the service's DNS records, or the response code that says why there are none."""
        return self._records.records() if self.failure is None else self.failure

    def update(self, state: CacheState) -> None:
        """Update the service's instances from `state`, the copy of its keys."""
        for address, instance in self.view.update(state).items():
            if instance is None:
                self._records.discard(address)
            else:
                self._records.add(address)
        self.hosts.follow(self._records.host_names)
        self.failure = None if self.view.instances else Rcode.NXDOMAIN
        self._settle_if_resolved()
        if not self.settled.is_set():
            self._nursery.start_soon(self._settle_without_hosts)

    def _on_resolved(self, host_name: str) -> None:
        self._records.note_resolved(host_name)
        self._settle_if_resolved()

    def _settle_if_resolved(self) -> None:
        if self.hosts.are_resolved:
            self.settled.set()

    async def _settle_without_hosts(self) -> None:
        await trio.sleep(SLOW_S)
        self.settled.set()


class Catalog:
    """A cache of the DNS records of at most `SERVICES_MAX` services under `prefix`, kept up to date by watches."""

    def __init__(
        self, client: Client, nursery: trio.Nursery, prefix: bytes, ttl_s: int, report: Callable[[str], None]
    ) -> None:
        self._client = client
        self._nursery = nursery
        self._prefix = prefix
        self._ttl_s = ttl_s
        self._report = report
        self._status = Status(report, REACHABLE)
        self._entries: dict[bytes, _Entry] = {}
        """The cached services by name, least recently used first."""
        self._waiters = 0
        self._retries = trio.CapacityLimiter(LOOKUPS_MAX)
        self._names = Names(client, nursery, prefix, report)

    async def lookup(self, name: bytes, is_leaf: bool) -> Records | Rcode:
        """Return the DNS records of the service `name`, or the response code that says why there are none.

        `is_leaf` means that no other service can be a subdomain of the queried name, as with `_v2._tcp`.
        """
        found = await self._records(name.lower())
        if isinstance(found, Records):
            return found
        self._names.refresh()
        if not self._spellings(name):
            await self._wait(self._names.listed, self._names.asked_at + SLOW_S)
        spellings = self._spellings(name)
        if found is Rcode.SERVFAIL and name.lower() in spellings:
            return found
        # Try the known services whose names differ from the query only in case. The query's own spelling comes last,
        # because resolvers randomize the letter case. It is tried at all in case the service is too new to be in the
        # cached list of services.
        for spelling in dict.fromkeys([*by_preference(spellings), name]):
            if spelling != name.lower() and (other := await self._records(spelling)) not in _ABSENT:
                return other
        if is_leaf or found is Rcode.SERVFAIL:
            return found
        # A resolver may ask for `v2` before `api.v2`, and take NXDOMAIN to mean that no subdomain exists either (RFC
        # 8020, RFC 9156). So give an empty answer if a service may exist under this name.
        may_be_parent = self._is_parent(name) or (found is Rcode.NXDOMAIN and not self._names.is_complete)
        return Records() if may_be_parent else found

    def _spellings(self, name: bytes) -> set[bytes]:
        lower = name.lower()
        return {*self._names.spellings(name), *(one for one in self._served() if one.lower() == lower)}

    def _is_parent(self, name: bytes) -> bool:
        ending = b"." + name.lower()
        return self._names.is_parent(name) or any(one.lower().endswith(ending) for one in self._served())

    def _served(self) -> list[bytes]:
        """Return the names of the cached services that have instances.

        They may be missing from the last service list.
        """
        return [name for name, entry in self._entries.items() if entry.failure is None]

    async def _records(self, name: bytes) -> Records | Rcode:
        try:
            entry = self._entries[name] = self._entries.pop(name) if name in self._entries else self._add(name)
        except ValueError:
            return Rcode.NXDOMAIN  # no service can have this name
        await self._wait(entry.settled, trio.current_time() + FIRST_READ_S)
        return entry.records()

    async def _wait(self, event: trio.Event, deadline: float) -> None:
        if not event.is_set() and self._waiters < WAITERS_MAX:
            self._waiters += 1
            try:
                with trio.move_on_at(deadline):
                    await event.wait()
            finally:
                self._waiters -= 1

    def _add(self, name: bytes) -> _Entry:
        view = InstanceList(self._prefix + name)
        entry = _Entry(view, self._nursery, self._ttl_s, self._report, self._retries)
        if len(self._entries) >= SERVICES_MAX:
            # Prefer to evict an entry without instances. Queries for made-up names must not evict the real services,
            # whose cached records are needed during an outage.
            empty = (key for key, one in self._entries.items() if one.failure is not None)
            self._entries.pop(next(empty, next(iter(self._entries)))).scope.cancel()
        self._nursery.start_soon(self._keep, name, entry)
        # Refresh the list of all services, which warns if two of them have names that differ only in case.
        self._names.refresh()
        return entry

    async def _keep(self, name: bytes, entry: _Entry) -> None:
        with entry.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read_without_quorum, entry)
                while True:
                    try:
                        await self._follow(entry)
                    except PermissionDenied:
                        entry.failure = Rcode.REFUSED
                    except CoordError as error:
                        self._status.set(UNREACHABLE if is_outage(error) and not is_at_limit(error) else str(error))
                    entry.settled.set()
                    await trio.sleep(RELIST_PAUSE_S)
                    if entry.failure in (Rcode.SERVFAIL, Rcode.REFUSED):
                        # The service could not be read, so there are no records to serve. Drop its cache entry, so that
                        # the next query for it tries again.
                        break
                nursery.cancel_scope.cancel()
        entry.hosts.follow(set())
        if self._entries.get(name) is entry:
            del self._entries[name]

    async def _follow(self, entry: _Entry) -> None:
        # This does not use `client.discover`, which would keep serving a service after the permission to read it is
        # revoked.
        state = CacheState()
        prefix = entry.view.prefix
        state.replace(await self._client.range_response(prefix, prefix=True))
        # Serve the instances that were just read right away, in case one of the user's limits rejects the watch.
        entry.update(state)
        async with self._client.watch(prefix, prefix=True, since=state.revision + 1) as watch:
            while True:
                entry.update(state)
                self._status.set("" if watch.is_live else UNREACHABLE)
                state.apply(await watch.news())

    async def _read_without_quorum(self, entry: _Entry) -> None:
        """If the first linearizable read is slow, serve the result of a serializable read in the meantime.

        That result may be stale, so it is only used if it has instances, and never to conclude that the service is
        empty.
        """
        await trio.sleep(SLOW_S)
        if entry.failure is Rcode.SERVFAIL:
            with suppress(CoordError):
                prefix = entry.view.prefix
                found = await self._client.range_response(prefix, prefix=True, serializable=True)
                if any(decode_instance(prefix, kv) for kv in found.kvs) and entry.failure is Rcode.SERVFAIL:
                    entry.update(CacheState({kv.key: kv for kv in found.kvs}))
