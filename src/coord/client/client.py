"""The async client."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from random import Random
from types import TracebackType
from typing import TYPE_CHECKING, TypeVar, Unpack

from coord.client import requests
from coord.client import responses as r
from coord.client.clock import Clock, boot_time
from coord.client.cluster import ClusterVerbs
from coord.client.core.client_core import ClientCore
from coord.client.core.counters import Counters
from coord.client.core.credentials import Credentials
from coord.client.core.retry import TIMEOUT_DEFAULT_S, unreachable
from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.endpoints import Rotation, parse_endpoints
from coord.client.fence import Fence, guard_of
from coord.client.many import Pairs, put_many_arguments, revisions
from coord.client.misuse import EnteredAsync
from coord.client.pages import Cursor, Pages, is_too_large, read_all, read_async
from coord.client.recipes.barrier.aio import Barrier
from coord.client.recipes.discovery.aio import Discovery
from coord.client.recipes.lease.keepalive import TTL_S_DEFAULT, KeepAlive
from coord.client.recipes.lock.aio import KeyWatchers
from coord.client.recipes.observer.aio import Observation
from coord.client.recipes.queue.aio import Queue
from coord.client.recipes.session.aio import Session
from coord.client.recipes.settings.aio import Settings
from coord.client.recipes.settings.state import Model
from coord.client.reconnect import Dial, Reconnector, dial_websocket
from coord.client.requests import RangeOptions, Request
from coord.client.txn import Compare, Key, Operation, interval, key_bytes, value_bytes
from coord.client.watch import Watch
from coord.errors import CoordError, PermissionDenied, ResourceExhausted
from coord.protocol.ops import Method, Op
from coord.runtime.current import current_loop
from coord.runtime.loop import Event, Nursery
from coord.types import KeyValue, LeaseId, Revision

if TYPE_CHECKING:
    from coord.transport.tls.context import Tls

Answer = TypeVar("Answer")
_PUT = int(Op.PUT)
_RANGE = int(Method.RANGE)


class connect(EnteredAsync, AbstractAsyncContextManager["Client"]):  # noqa: N801  # it is called, as a function would be
    """Open a client: `async with coord.connect("n1:7379,n2:7379") as client: ...`.

    - `endpoints`: `host:port`, `[v6]:port`, `http://` or `ws://` URLs, as a sequence or separated by commas. Without
      them, the client takes those in `COORD_ENDPOINTS`, or a node on this machine.
    - `timeout`: seconds for connecting, and for each call that has no timeout of its own.
    - `name`: appears in the nodes' logs.
    - `exactly_once`: if False, the first write saves one round trip, but the client never repeats a write that may have
      been applied.
    - `tls`: a `coord.Tls` with files for TLS. Then every endpoint is called by TLS, whatever its scheme. Without it,
      `https://` endpoints need a certificate that this system trusts.
    - `user` and `password`: who this client is, if the cluster [has users](../users.md).
    - `random`, `dial` and `clock`: for tests.

    Raises `ValueError` if an endpoint is malformed. Entering the block raises `ConnectionFailed` if no endpoint can be
    reached. An exception in the block comes out as it is, not in an exception group.
    """

    usage = "async with coord.connect(…) as client:"

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        timeout: float = TIMEOUT_DEFAULT_S,
        name: str = "",
        exactly_once: bool = True,
        random: Random | None = None,
        dial: Dial = dial_websocket,
        clock: Clock = boot_time,
        tls: Tls | None = None,
        user: str = "",
        password: str = "",
    ) -> None:
        rotation = Rotation(parse_endpoints(endpoints), random or Random())
        self._core = ClientCore(rotation, exactly_once, credentials=Credentials(user, password))
        self._timeout = timeout
        self._name = name
        self._dial = dial if tls is None else partial(dial_websocket, tls=tls)
        self._clock = clock

    async def __aenter__(self) -> Client:
        loop = current_loop()
        self._driver = Driver(self._core, self._timeout)
        self._serving = loop.scope(shield=True)
        self._nursery_manager = loop.nursery()
        nursery = await self._nursery_manager.__aenter__()
        self._nursery = nursery
        connected = self._driver.loop.event()
        try:
            nursery.start_soon(self._serve, connected)
            with self._driver.loop.within(self._timeout):
                await connected.wait()
            if not connected.is_set():
                raise unreachable(self._timeout, self._core.rotation)
            if self._core.refusal is not None:
                raise self._core.refusal
        except BaseException:
            await self._stop()
            raise
        return Client(self._driver, nursery, self._name, self._dial, self._clock)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._stop()

    async def _serve(self, connected: Event) -> None:
        """Run the tasks that carry all calls, until `_stop`.

        Shielded cleanup in the body still makes calls after a scope around the client is cancelled. If these tasks
        ended first, closing a session or taking from a queue would wait for ever.
        """
        with self._serving:
            async with self._driver.loop.nursery() as nursery:
                Reconnector(self._driver, nursery, self._name, self._dial, connected).start()

    async def _stop(self) -> None:
        self._driver.close()
        self._serving.cancel()
        self._nursery.cancel_scope.cancel()
        # The nursery must not see the body's exception, because it would wrap it in a group.
        await self._nursery_manager.__aexit__(None, None, None)


class Client(ClusterVerbs):
    """A client of the cluster for any number of tasks; `connect` opens it.

    Reads are linearizable. With `serializable`, a node answers from its own state, which is faster and may be old.
    Every call takes a `timeout` in seconds; None means the client's.

    Until the timeout, the client repeats a call that was refused or not answered, also through other nodes. Each write
    has a number, so the cluster applies it at most once. If the client cannot know whether a write was applied, the
    call raises `OutcomeUnknown`.

    Calls that are made at the same time take effect in any order. A cancelled write may still be applied until older
    writes of this client are answered, and a later one has succeeded.

    After `fork`, the client raises `ClientClosed` in the child.
    """

    def __init__(self, driver: Driver, nursery: Nursery, name: str, dial: Dial, clock: Clock) -> None:
        self._driver = driver
        self._core = driver.core
        self._nursery = nursery
        self._keepalive = KeepAlive(driver, nursery, clock)
        self._key_watchers = KeyWatchers(driver.loop, nursery)
        self._name = name
        self._dial = dial
        self.clock = clock
        """The clock of sessions; it goes on while the machine is suspended (S24)."""

    @property
    def revision(self) -> Revision:
        """The highest revision that this client has seen; 0 before its first answer."""
        return Revision(self._core.revision)

    @property
    def endpoints(self) -> list[str]:
        """The endpoints that were given."""
        return [str(endpoint) for endpoint in self._core.rotation.endpoints]

    @property
    def counters(self) -> Counters:
        """What has happened to this client, in numbers for the metrics of your program."""
        return self._core.counters

    # -- keys

    async def put(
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
        if lease or ignore_value or ignore_lease:
            arguments = requests.put_arguments(key, value, lease, False, ignore_value, ignore_lease)
        else:
            arguments = [key_bytes(key), value_bytes(value)]
        call = await self._driver.call(True, _PUT, arguments, timeout, guard_of(fence))
        revision: Revision = call.reply[1]
        return revision

    async def put_many(
        self,
        pairs: Pairs,
        *,
        lease: int = 0,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> list[Revision]:
        """Put many keys, and return the revision of each write, in the given order.

        `pairs` is a mapping, or pairs of key and value. The puts are not a transaction: each is a write of its own and
        can fail alone, and they are applied in any order. `lease` and `fence` are as for `put`; `timeout` is for all
        puts together.

        Raises `PutsFailed`, with the outcome of each put, if some failed. Raises `ValueError` before anything is sent
        if a key is given twice, or if there are more than 10 000.
        """
        arguments = put_many_arguments(pairs, lease)
        calls = await self._driver.call_all(_PUT, arguments, timeout, guard_of(fence))
        return revisions(arguments, [call.error or Revision(call.reply[1]) for call in calls])

    async def put_response(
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
        return await self._run(request, timeout)

    async def get(
        self, key: Key, *, revision: int = 0, serializable: bool = False, timeout: float | None = None
    ) -> KeyValue | None:
        """Return the pair of a key, at present or at `revision`; None if the key is absent."""
        arguments = requests.get(key, revision, serializable, self._core.revision)
        call = await self._driver.call(False, _RANGE, arguments, timeout)
        kvs = call.reply[2][0]
        return r.key_value(kvs[0]) if kvs else None

    async def range_response(
        self, key: Key, *, timeout: float | None = None, **options: Unpack[RangeOptions]
    ) -> r.RangeResponse:
        """Read a key or an interval, with all options of `RangeOptions`.

        If the result is too large for one answer, the client reads it in pages.
        """
        deadline = self._driver.loop.now() + (self._driver.timeout if timeout is None else timeout)
        try:
            return await self._run(requests.range_(key, options, self._core.revision), timeout)
        except ResourceExhausted as error:
            if not is_too_large(error):
                raise
        return await read_async(read_all(key, options), lambda first, some: self._page(first, some, deadline))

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
    ) -> Pages:
        """Iterate over an interval with `async for`, in the order of the keys and at one revision.

        The client reads at most `page` keys at a time, each page within `timeout`. Raises `Compacted` if the revision
        is compacted in the meantime.
        """
        options: RangeOptions = {"prefix": prefix, "revision": revision, "keys_only": keys_only}
        options["serializable"] = serializable
        if range_end is not None:
            options["range_end"] = range_end
        seconds = self._driver.timeout if timeout is None else timeout
        return Pages(
            Cursor.of(key, options, page),
            lambda first, some: self._page(first, some, self._driver.loop.now() + seconds),
        )

    async def delete(
        self,
        key: Key,
        *,
        prefix: bool = False,
        range_end: Key | None = None,
        fence: Fence | None = None,
        timeout: float | None = None,
    ) -> int:
        """Delete a key or an interval, and return the number of deleted keys; `fence` is as for `put`."""
        return (await self._run(requests.delete(key, prefix, range_end, False, guard_of(fence)), timeout)).deleted

    async def delete_response(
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
        return await self._run(requests.delete(key, prefix, range_end, prev_kv, guard_of(fence)), timeout)

    async def txn(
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
        return await self._run(requests.txn(when, then, orelse, self._core.revision, guard_of(fence)), timeout)

    async def update(
        self, key: Key, change: Callable[[bytes | None], bytes | None], *, timeout: float | None = None
    ) -> Revision:
        """Replace the value of `key` with `change(value)`, and return the revision of the write.

        `change` gets None for an absent key, and may return None to delete the key. If another write comes first,
        `change` is called again with the new value. The key keeps its lease.
        """
        deadline = self._driver.loop.now() + (self._driver.timeout if timeout is None else timeout)
        current = await self.get(key, timeout=timeout)
        while True:
            request = requests.compare_and_set(key, current, change(None if current is None else current.value))
            response = await self._run(request, deadline - self._driver.loop.now())
            if response.succeeded:
                return response.header.revision
            current = requests.current_of(response)

    async def compact(
        self, revision: int, *, physical: bool = False, timeout: float | None = None
    ) -> r.CompactResponse:
        """Discard the history before `revision`; with `physical`, wait until its space is free."""
        return await self._run(requests.compact(revision, physical), timeout)

    # -- leases

    async def lease_grant(self, ttl_s: int, *, lease: int = 0, timeout: float | None = None) -> r.LeaseGrantResponse:
        """Grant a lease of at least `ttl_s` seconds; `lease` is its id, and with 0 the node chooses one."""
        return await self._run(requests.lease_grant(ttl_s, lease), timeout)

    async def lease_revoke(self, lease: int, *, timeout: float | None = None) -> r.LeaseRevokeResponse:
        """End a lease, and delete its keys. Raises `NotFound`."""
        return await self._run(requests.lease_revoke(lease), timeout)

    async def lease_keep_alive_once(
        self, lease: int, *, ttl_s: float = 0, timeout: float | None = None
    ) -> r.LeaseKeepAliveResponse:
        """Renew a lease for its whole TTL. Raises `NotFound`.

        If you give the TTL as `ttl_s`, the client asks another node after a sixth of it without an answer.
        A lease of 5 s or more that is renewed so, three times per TTL, survives the loss of any one node.
        """
        return await self._run(requests.lease_keep_alive(lease, ttl_s), timeout)

    async def lease_time_to_live(
        self, lease: int, *, keys: bool = False, timeout: float | None = None
    ) -> r.LeaseTimeToLiveResponse:
        """Return the remaining time of a lease, with its keys if `keys` is set.

        If there is no such lease, `ttl_s` of the response is -1.
        """
        return await self._run(requests.lease_time_to_live(lease, keys), timeout)

    async def leases(self, *, timeout: float | None = None) -> list[LeaseId]:
        """Return the ids of all leases."""
        return (await self.leases_response(timeout=timeout)).leases

    async def leases_response(self, *, timeout: float | None = None) -> r.LeaseLeasesResponse:
        """Return the ids of all leases, with the header of the response."""
        return await self._run(requests.lease_leases(), timeout)

    def session(self, ttl: int = TTL_S_DEFAULT) -> Session:
        """Return a session: a lease of at least `ttl` seconds that is kept alive. Use it with `async with`.

        With a short TTL, others take over sooner after a crash, but a short interruption can end the session. From 5 s
        on, a session survives the silent failure of the node that the client talks to.
        """
        return Session(self._driver, self._nursery, self._keepalive, self._key_watchers, self.clock, ttl)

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
    ) -> Watch:
        """Watch a key or an interval from revision `since` on; 0 means from now on.

        `no_put` and `no_delete` leave these events out. `prev_kv` adds the previous pair to each event. With
        `progress_notify`, an idle watch gets an empty batch now and then, which tells its revision.

        Use it with `async with`. `timeout` is for entering the block.
        """
        start, end = interval(key, prefix, range_end)
        state = WatchState(0, start, end, since, no_put, no_delete, prev_kv, progress_notify)
        return Watch(self._driver, state, timeout)

    # -- recipes

    def observe(self, name: Key, *, timeout: float | None = None) -> Observation:
        """Observe who owns an election or a lock: enter it with `async with`, then iterate with `async for`.

        `timeout` is for entering the block.
        """
        return Observation(self, name, timeout)

    def discover(self, service: Key, *, random: Random | None = None, timeout: float | None = None) -> Discovery:
        """Open a live view of the instances of `service`. Use it with `async with`.

        `timeout` is for entering the block; `random` is for tests.
        """
        return Discovery(self, self._nursery, service, random or self._core.rotation.random, timeout)

    def settings(self, name: Key, kind: type[Model], *, timeout: float | None = None) -> Settings[Model]:
        """Follow the settings below `name/`, as an object of the class `kind`. Use it with `async with`.

        `kind` is a dataclass, an attrs class or a model of pydantic. The key `name/rate` is its argument `rate`. A
        value is JSON; text needs no quotes.

        `timeout` is for entering the block. Raises `ValueError` there if the settings are wrong.
        """
        return Settings(self, self._nursery, name, kind, timeout)

    def barrier(self, name: Key) -> Barrier:
        """Return the barrier `name`; it is up while the key of that name exists."""
        return Barrier(self._driver, name)

    def queue(self, name: Key) -> Queue:
        """Return the queue `name`; its items are the keys below `name/`."""
        return Queue(self._driver, name, self._core.rotation.random)

    # -- the cluster: see `ClusterVerbs`

    async def health(self, endpoint: str, *, timeout: float | None = None) -> r.Health:
        """Check one endpoint: make a linearizable read there, and look for alarms."""
        started = self._driver.loop.now()
        error = ""
        try:
            async with self._probe(endpoint, timeout) as probe:
                with suppress(PermissionDenied):  # the node has read before it judges the user
                    await probe.get("health")
                error = r.describe_alarms((await probe.alarms()).alarms)
        except CoordError as failure:
            error = str(failure)
        return r.Health(endpoint, not error, self._driver.loop.now() - started, error)

    # -- how calls are made

    async def _page(self, first: bytes, options: RangeOptions, deadline: float) -> r.RangeResponse:
        return await self._run(requests.range_(first, options, self._core.revision), deadline - self._driver.loop.now())

    async def _run(self, request: Request[Answer], timeout: float | None) -> Answer:
        call = await self._driver.call(
            request.is_write, request.code, request.arguments, timeout, request.guard, request.attempt_timeout_s
        )
        return request.parse(call.header(), call.reply[2])

    async def _at(self, endpoint: str | None, request: Request[Answer], timeout: float | None) -> Answer:
        if endpoint is None:
            return await self._run(request, timeout)
        async with self._probe(endpoint, timeout) as probe:
            return await probe._run(request, timeout)

    def _probe(self, endpoints: str | Sequence[str], timeout: float | None) -> connect:
        seconds = self._driver.timeout if timeout is None else timeout
        opened = connect(endpoints, timeout=seconds, name=self._name, dial=self._dial, clock=self.clock)
        opened._core.credentials = self._core.credentials
        return opened
