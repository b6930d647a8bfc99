"""The blocking client, for scripts, threads and one-shot commands. It loads neither Trio nor asyncio."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from types import TracebackType
from typing import TYPE_CHECKING, Self, TypeVar, Unpack

from coord.client import requests
from coord.client import responses as r
from coord.client.blocking_cluster import BlockingClusterVerbs
from coord.client.clock import Clock, boot_time
from coord.client.core.counters import Counters
from coord.client.core.credentials import Credentials
from coord.client.core.retry import TIMEOUT_DEFAULT_S, Failed
from coord.client.core.watch_state import WatchState
from coord.client.endpoints import Endpoint, Rotation, parse_endpoints
from coord.client.fence import Fence, guard_of
from coord.client.many import Pairs, put_many_arguments, revisions
from coord.client.pages import PAGE_KEYS_MAX, Cursor, is_too_large, pages, read, read_all
from coord.client.requests import RangeOptions, Request
from coord.client.sync.driver import BlockingDriver
from coord.client.sync.watch import BlockingWatch
from coord.client.txn import Compare, Key, Operation, interval
from coord.errors import CoordError, PermissionDenied, ResourceExhausted
from coord.protocol.ops import Method, Op
from coord.types import KeyValue, LeaseId, Revision

if TYPE_CHECKING:
    from coord.client.recipes.barrier.sync import BlockingBarrier
    from coord.client.recipes.discovery.sync import BlockingDiscovery
    from coord.client.recipes.observer.sync import BlockingObservation
    from coord.client.recipes.queue.sync import BlockingQueue
    from coord.client.recipes.session.sync import BlockingSession
    from coord.client.recipes.settings.state import Model
    from coord.client.recipes.settings.sync import BlockingSettings
    from coord.transport.tls.context import Tls

Answer = TypeVar("Answer")


def connect_sync(
    endpoints: str | Sequence[str] | None = None,
    *,
    timeout: float = TIMEOUT_DEFAULT_S,
    connect_timeout: float | None = None,
    name: str = "",
    exactly_once: bool = True,
    random: Random | None = None,
    clock: Clock = boot_time,
    tls: Tls | None = None,
    user: str = "",
    password: str = "",
) -> BlockingClient:
    """Return a blocking client, which connects at its first call. Use it in a `with` block, or `close()` it.

    - `endpoints`: `host:port`, `[v6]:port`, `http://` or `ws://` URLs, as a sequence or separated by commas. Without
      them, the client takes those in `COORD_ENDPOINTS`, or a node on this machine.
    - `timeout`: seconds for each call that has no timeout of its own.
    - `connect_timeout`: how many of these seconds a call may spend without a connection; None means all.
    - `name`: appears in the nodes' logs.
    - `exactly_once`: if False, the first write saves one round trip, but the client never repeats a write that may have
      been applied.
    - `tls`: a `coord.Tls` with files for TLS. Then every endpoint is called by TLS, whatever its scheme. Without it,
      `https://` endpoints need a certificate that this system trusts.
    - `user` and `password`: who this client is, if the cluster [has users](../users.md).
    - `random` and `clock`: for tests.

    Raises `ValueError` if an endpoint is malformed.
    """
    parsed = parse_endpoints(endpoints)
    chance, credentials = random or Random(), Credentials(user, password)
    return BlockingClient(parsed, timeout, connect_timeout, name, exactly_once, chance, clock, tls, credentials)


class BlockingClient(BlockingClusterVerbs):
    """A client whose calls block; `connect_sync` makes it.

    Reads are linearizable. With `serializable`, a node answers from its own state, which is faster and may be old.
    Every call takes a `timeout` in seconds; None means the client's.

    Until the timeout, the client repeats a call that was refused or not answered, also through other nodes. Each write
    has a number, so the cluster applies it at most once. If the client cannot know whether a write was applied, the
    call raises `OutcomeUnknown`.

    Any number of threads may share a client, and are served side by side.

    If a signal handler raises during a call, the exception comes out of the call, and the client stays usable. Signal
    handlers and destructors may make calls too.

    After `fork`, the child's client has its own connections and client id. So does a copy made by pickling.
    """

    def __init__(
        self,
        endpoints: list[Endpoint],
        timeout: float,
        connect_timeout: float | None,
        name: str,
        exactly_once: bool,
        random: Random,
        clock: Clock,
        tls: Tls | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        rotation = Rotation(endpoints, random)
        self._calls = BlockingDriver(
            rotation, timeout, connect_timeout, name, clock, exactly_once, tls, credentials or Credentials()
        )

    def __reduce__(self) -> tuple[Callable[[], BlockingClient], tuple[()]]:
        """Make a client like this one in another process, such as a worker of `multiprocessing`."""
        calls = self._calls
        endpoints = [f"https://{one}" if one.is_tls else str(one) for one in calls.rotation.endpoints]
        like_this = partial(connect_sync, endpoints, timeout=calls.timeout, connect_timeout=calls.connect_timeout)
        user, password = calls.credentials.user, calls.credentials.password
        like_this = partial(like_this, name=calls.name, exactly_once=calls.exactly_once, clock=calls.clock)
        return partial(like_this, tls=calls.tls, user=user, password=password), ()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the client: its sessions are lost, and waiting threads and later calls get `ClientClosed`."""
        self._calls.close()

    @property
    def revision(self) -> Revision:
        """The highest revision that this client has seen; 0 before its first answer."""
        return Revision(self._calls.revision)

    @property
    def endpoints(self) -> list[str]:
        """The endpoints that were given."""
        return [str(endpoint) for endpoint in self._calls.rotation.endpoints]

    @property
    def counters(self) -> Counters:
        """What has happened to this client, for metrics."""
        return self._calls.counters

    # -- keys

    def put(
        self,
        key: Key,
        value: bytes,
        *,
        lease: int = 0,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> Revision:
        """Put a key, and return the revision of the write.

        `lease` attaches the key to a lease; 0 detaches it. `ignore_value` and `ignore_lease` keep the present value or
        lease.

        `fence` is a lock or a leadership. The write is applied only while that is held; otherwise `LockLost`,
        `LeadershipLost` or `FenceLost` is raised.
        """
        arguments = requests.put_arguments(key, value, lease, False, ignore_value, ignore_lease)
        try:
            call = self._calls.make(True, Op.PUT, arguments, timeout, guard_of(fence), fence=fence)
        except Failed as failed:
            raise failed.error from failed.error.__cause__
        return Revision(call.reply[1])

    def put_many(
        self, pairs: Pairs, *, lease: int = 0, fence: Fence | None = None, timeout: float | None = None
    ) -> list[Revision]:
        """Put many keys, and return the revision of each write, in the given order.

        `pairs` is a mapping, or pairs of key and value. The puts are not a transaction: each is a write of its own and
        can fail alone, and they are applied in any order. `lease` and `fence` are as for `put`; `timeout` is for all
        puts together.

        Raises `PutsFailed`, with the outcome of each put, if some failed. Raises `ValueError` before anything is sent
        if a key is given twice, or if there are more than 10 000.
        """
        arguments = put_many_arguments(pairs, lease)
        return revisions(arguments, self._calls.ask_many(Op.PUT, arguments, timeout, fence))

    def put_response(
        self,
        key: Key,
        value: bytes,
        *,
        lease: int = 0,
        prev_kv: bool = False,
        ignore_value: bool = False,
        ignore_lease: bool = False,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> r.PutResponse:
        """Put a key as `put` does, and return the whole response; `prev_kv` adds the previous pair."""
        request = requests.put(key, value, lease, prev_kv, ignore_value, ignore_lease, guard_of(fence))
        return self._call(request, timeout, fence)

    def get(
        self, key: Key, *, revision: int = 0, serializable: bool = False, timeout: float | None = None
    ) -> KeyValue | None:
        """Return the pair of a key, at present or at `revision`; None if the key is absent."""
        arguments = requests.get(key, revision, serializable, self._calls.revision)
        try:
            kvs = self._calls.make(False, Method.RANGE, arguments, timeout).reply[2][0]
        except Failed as failed:
            raise failed.error from failed.error.__cause__
        return r.key_value(kvs[0]) if kvs else None

    def range_response(
        self, key: Key, *, timeout: float | None = None, **options: Unpack[RangeOptions]
    ) -> r.RangeResponse:
        """Read a key or an interval, with all options of `RangeOptions`.

        If the result is too large for one answer, the client reads it in pages.
        """
        deadline = time.monotonic() + self._calls.seconds(timeout)
        try:
            return self._call(requests.range_(key, options, self._calls.revision), timeout)
        except ResourceExhausted as error:
            if not is_too_large(error):
                raise
        return read(read_all(key, options), lambda first, some: self._page(first, some, deadline - time.monotonic()))

    def range_pages(
        self, key: Key, *, page: int = PAGE_KEYS_MAX, timeout: float | None = None, **options: Unpack[RangeOptions]
    ) -> Iterator[r.RangeResponse]:
        """Read an interval as `range` does, and yield the response of each page; `limit` is for all pages together."""
        return pages(Cursor.of(key, options, page), lambda first, some: self._page(first, some, timeout))

    def range(
        self,
        key: Key,
        *,
        prefix: bool = False,
        range_end: Key | None = None,
        revision: int = 0,
        keys_only: bool = False,
        serializable: bool = False,
        page: int = 1000,
        timeout: float | None = None,
    ) -> Iterator[KeyValue]:
        """Iterate over an interval with `for`, in the order of the keys and at one revision.

        The client reads at most `page` keys at a time, each page within `timeout`. Raises `Compacted` if the revision
        is compacted in the meantime.
        """
        options: RangeOptions = {"prefix": prefix, "revision": revision, "keys_only": keys_only}
        options["serializable"] = serializable
        if range_end is not None:
            options["range_end"] = range_end
        for response in self.range_pages(key, page=page, timeout=timeout, **options):
            yield from response.kvs

    def delete(
        self,
        key: Key,
        *,
        prefix: bool = False,
        range_end: Key | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> int:
        """Delete a key or an interval, and return the number of deleted keys; `fence` is as for `put`."""
        return self._call(requests.delete(key, prefix, range_end, False, guard_of(fence)), timeout, fence).deleted

    def delete_response(
        self,
        key: Key,
        *,
        prefix: bool = False,
        range_end: Key | None = None,
        prev_kv: bool = False,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> r.DeleteResponse:
        """Delete as `delete` does, and return the whole response; `prev_kv` adds the deleted pairs."""
        return self._call(requests.delete(key, prefix, range_end, prev_kv, guard_of(fence)), timeout, fence)

    def txn(
        self,
        *,
        when: Sequence[Compare] = (),
        then: Sequence[Operation] = (),
        orelse: Sequence[Operation] = (),
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> r.TxnResponse:
        """Run `then` if all compares in `when` are true, else `orelse`, at one revision.

        `fence` is as for `put`: if it is lost, neither branch runs.
        """
        return self._call(requests.txn(when, then, orelse, self._calls.revision, guard_of(fence)), timeout, fence)

    def update(
        self, key: Key, change: Callable[[bytes | None], bytes | None], *, timeout: float | None = None
    ) -> Revision:
        """Replace the value of `key` with `change(value)`, and return the revision of the write.

        `change` gets None for an absent key, and may return None to delete the key. If another write comes first,
        `change` is called again with the new value. The key keeps its lease.
        """
        deadline = time.monotonic() + self._calls.seconds(timeout)
        current = self.get(key, timeout=timeout)
        while True:
            request = requests.compare_and_set(key, current, change(None if current is None else current.value))
            response = self._call(request, deadline - time.monotonic())
            if response.succeeded:
                return response.header.revision
            current = requests.current_of(response)

    def compact(self, revision: int, *, physical: bool = False, timeout: float | None = None) -> r.CompactResponse:
        """Discard the history before `revision`; with `physical`, wait until its space is free."""
        return self._call(requests.compact(revision, physical), timeout)

    # -- leases

    def lease_grant(self, ttl_s: int, *, lease: int = 0, timeout: float | None = None) -> r.LeaseGrantResponse:
        """Grant a lease of at least `ttl_s` seconds; `lease` is its id, and with 0 the node chooses one."""
        return self._call(requests.lease_grant(ttl_s, lease), timeout)

    def lease_revoke(self, lease: int, *, timeout: float | None = None) -> r.LeaseRevokeResponse:
        """End a lease, and delete its keys. Raises `NotFound`."""
        return self._call(requests.lease_revoke(lease), timeout)

    def lease_keep_alive_once(
        self, lease: int, *, ttl_s: float = 0, timeout: float | None = None
    ) -> r.LeaseKeepAliveResponse:
        """Renew a lease for its whole TTL. Raises `NotFound`.

        If you give the TTL as `ttl_s`, the client asks another node after a sixth of it without an answer.
        A lease of 5 s or more that is renewed so, three times per TTL, survives the loss of any one node.
        """
        return self._call(requests.lease_keep_alive(lease, ttl_s), timeout)

    def lease_time_to_live(
        self, lease: int, *, keys: bool = False, timeout: float | None = None
    ) -> r.LeaseTimeToLiveResponse:
        """Return the remaining time of a lease, with its keys if `keys` is set.

        If there is no such lease, `ttl_s` of the response is -1.
        """
        return self._call(requests.lease_time_to_live(lease, keys), timeout)

    def leases(self, *, timeout: float | None = None) -> list[LeaseId]:
        """Return the ids of all leases."""
        return self.leases_response(timeout=timeout).leases

    def leases_response(self, *, timeout: float | None = None) -> r.LeaseLeasesResponse:
        """Return the ids of all leases, with the header of the response."""
        return self._call(requests.lease_leases(), timeout)

    # -- watches

    def watch(
        self,
        key: Key,
        *,
        prefix: bool = False,
        range_end: Key | None = None,
        since: int = 0,
        prev_kv: bool = False,
        no_put: bool = False,
        no_delete: bool = False,
        progress_notify: bool = False,
        timeout: float | None = None,
    ) -> BlockingWatch:
        """Watch a key or an interval from revision `since` on; 0 means from now on.

        `no_put` and `no_delete` leave these events out. `prev_kv` adds the previous pair to each event. With
        `progress_notify`, an idle watch gets an empty batch now and then, which tells its revision.

        Returns once a node has created the watch, within `timeout` seconds.
        """
        start, end = interval(key, prefix, range_end)
        state = WatchState(0, start, end, since, no_put, no_delete, prev_kv, progress_notify)
        watch = BlockingWatch(self._calls, state)
        watch.start(self._calls.seconds(timeout))
        return watch

    # -- recipes

    def session(self, ttl: int = 10) -> BlockingSession:
        """Return a session: a lease of at least `ttl` seconds that is kept alive. Use it with `with`.

        With a short TTL, others take over sooner after a crash, but a short interruption can end the session. From 5 s
        on, a session survives the silent failure of the node that the client talks to.

        Raises `ValueError` if the client was made with `exactly_once=False`.
        """
        # Imported here, so that scripts that only put and get do not load it.
        from coord.client.recipes.session.sync import BlockingSession

        if not self._calls.exactly_once:
            raise ValueError("a session needs a client with exactly_once=True, or a late write could undo a lock")
        return BlockingSession(self._calls, ttl)

    def observe(self, name: Key, *, timeout: float | None = None) -> BlockingObservation:
        """Observe who owns an election or a lock: enter it with `with`, then iterate with `for`.

        `timeout` is for entering the block.
        """
        from coord.client.recipes.observer.sync import BlockingObservation

        return BlockingObservation(self, name, timeout)

    def discover(
        self, service: Key, *, random: Random | None = None, timeout: float | None = None
    ) -> BlockingDiscovery:
        """Open a live view of the instances of `service`. Use it with `with`.

        `timeout` is for entering the block; `random` is for tests.
        """
        from coord.client.recipes.discovery.sync import BlockingDiscovery

        return BlockingDiscovery(self, service, random or Random(), timeout)

    def settings(self, name: Key, kind: type[Model], *, timeout: float | None = None) -> BlockingSettings[Model]:
        """Follow the settings below `name/`, as an object of the class `kind`. Use it with `with`.

        `kind` is a dataclass, an attrs class or a model of pydantic. The key `name/rate` is its argument `rate`. A
        value is JSON; text needs no quotes.

        `timeout` is for entering the block. Raises `ValueError` there if the settings are wrong.
        """
        from coord.client.recipes.settings.sync import BlockingSettings

        return BlockingSettings(self, name, kind, timeout)

    def barrier(self, name: Key) -> BlockingBarrier:
        """Return the barrier `name`; it is up while the key of that name exists."""
        from coord.client.recipes.barrier.sync import BlockingBarrier

        return BlockingBarrier(self._calls, name)

    def queue(self, name: Key) -> BlockingQueue:
        """Return the queue `name`; its items are the keys below `name/`."""
        from coord.client.recipes.queue.sync import BlockingQueue

        return BlockingQueue(self._calls, name)

    # -- the cluster: see `BlockingClusterVerbs`

    def health(self, endpoint: str, *, timeout: float | None = None) -> r.Health:
        """Check one endpoint: make a linearizable read there, and look for alarms."""
        started = time.monotonic()
        deadline = started + self._calls.seconds(timeout)
        error = ""
        try:
            with self._only(endpoint, timeout) as probe:
                with suppress(PermissionDenied):  # the node has read before it judges the user
                    probe.get("health")
                error = r.describe_alarms(probe.alarms(timeout=deadline - time.monotonic()).alarms)
        except CoordError as failure:
            error = str(failure)
        return r.Health(endpoint, not error, time.monotonic() - started, error)

    # -- how calls are made

    def _page(self, first: bytes, options: RangeOptions, timeout: float | None) -> r.RangeResponse:
        return self._call(requests.range_(first, options, self._calls.revision), timeout)

    def _call(self, request: Request[Answer], timeout: float | None, fence: Fence | None = None) -> Answer:
        return self._calls.call(request, timeout, fence)

    def _only(self, endpoint: str, timeout: float | None) -> BlockingClient:
        """Return a client like this one, for `endpoint` alone."""
        calls, parsed = self._calls, parse_endpoints(endpoint)
        limits = calls.seconds(timeout), calls.connect_timeout
        return BlockingClient(parsed, *limits, calls.name, True, Random(), calls.clock, calls.tls, calls.credentials)

    def _at(self, endpoint: str | None, request: Request[Answer], timeout: float | None) -> Answer:
        if endpoint is None:
            return self._call(request, timeout)
        with self._only(endpoint, timeout) as client:
            return client._call(request, timeout)
