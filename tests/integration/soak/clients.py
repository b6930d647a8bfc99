"""The clients of one round. Each is a thread that makes one call at a time, and notes it in the round's history.

All keys of a round have one prefix, and all values are unique. The clients sleep between calls, so that a soak can run
beside other work.
"""

from __future__ import annotations

import itertools
import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any

from attrs import define, field

from bench.launcher import until
from coord.errors import ApiError, ClientError, Code, CoordError, OutcomeUnknown
from coord.protocol.ops import Method, Op
from coord.testing.checks.history import History, Kind, Operation, WatchRecord
from coord.types import PermissionType
from simulators.checks.locks import Holding
from tests.integration.processes import ProcessCluster

from .apis import APIS, Api, EtcdApi, NativeApi

WAIT_TIMEOUT_S = 300.0
"""For what must happen on a cluster without faults. A starved machine needs most of it."""
PAUSE_S = 0.7
"""Between two calls of a client, on average."""
EPOCH_CALLS = 40
"""The keys change after so many calls, so that the search for an order of the calls stays short."""
TTL_S = 5
PUT, DELETE, TXN, RANGE = map(int, (Op.PUT, Op.DELETE_RANGE, Op.TXN, Op.RANGE))


@define(eq=False)
class Round:
    """What the clients of a round share. It begins after `revision`."""

    cluster: ProcessCluster
    number: int
    revision: int
    randomness: random.Random
    history: History = field(factory=History)
    holdings: list[Holding] = field(factory=list)
    done: Counter[tuple[str, str]] = field(factory=Counter)
    """What has succeeded, by API and kind."""
    mutex: threading.Lock = field(factory=threading.Lock)
    stopping: threading.Event = field(factory=threading.Event)
    last_revision: float = float("inf")
    """Watchers stop when they have it."""
    failures: list[BaseException] = field(factory=list)
    calls: Iterator[int] = field(factory=itertools.count)

    @property
    def prefix(self) -> bytes:
        return b"soak/%d/" % self.number

    @property
    def everything(self) -> list[bytes]:
        return [self.prefix, self.prefix[:-1] + b"0"]

    def wait(self, is_so: Callable[[], object], what: str) -> None:
        """Wait for something. Raises what a client has raised."""
        until(lambda: self.failures or is_so(), WAIT_TIMEOUT_S, what)
        if self.failures:
            raise self.failures[0]

    def wait_for(self, kind: str) -> None:
        """Wait until each API has done one more call of a kind."""
        wanted = {(api.name, kind): self.done[api.name, kind] + 1 for api in APIS}
        self.wait(lambda: all(self.done[key] >= least for key, least in wanted.items()), f"{kind} by every API")

    @contextmanager
    def running(self) -> Iterator[None]:
        """Run all clients during the block. After it, each watcher must get a last write."""
        workers = [self._start(work, api, "app") for work in (use_keys, use_keys, contend) for api in APIS]
        workers += [self._start(hold_leases, api, "app") for api in APIS]
        workers += [self._start(change_permissions, NativeApi, "root")]
        watchers = [self._start(watch, api, "app") for api in APIS]
        try:
            yield
            self.stopping.set()
            self.wait(lambda: not any(thread.is_alive() for thread in workers), "the end of all calls")
            self.last_revision = self.cluster.put(f"{self.prefix.decode()}last", b"%d" % time.time_ns(), WAIT_TIMEOUT_S)
            self.wait(lambda: not any(thread.is_alive() for thread in watchers), "the last event at every watcher")
        finally:
            self.stopping.set()
            self.last_revision = 0
            for thread in workers + watchers:
                thread.join(30)

    def _start(self, work: Callable[[Client], None], api: type[Api], user: str) -> threading.Thread:
        randomness = random.Random(self.randomness.random())
        name = f"{api.name}-{work.__name__}-{randomness.getrandbits(32):08x}"

        def run() -> None:
            try:
                with closing(api(self.cluster, user, randomness)) as opened:
                    work(Client(name, self, opened, randomness))
            except BaseException as failure:
                self.failures.append(failure)

        thread = threading.Thread(target=run, name=name, daemon=True)
        thread.start()
        return thread


@define(eq=False)
class Client:
    """Makes calls by one API."""

    name: str
    round: Round
    api: Api
    randomness: random.Random
    seen: int = 0
    _tags: Iterator[int] = field(factory=itertools.count)

    def goes_on(self, pause_s: float = PAUSE_S) -> bool:
        """Sleep a while. Return False if the round ends."""
        return not self.round.stopping.wait(self.randomness.uniform(0, 2 * pause_s))

    def tag(self) -> bytes:
        return f"{self.name}.{next(self._tags)}".encode()

    def count(self, kind: str, number: int = 1) -> None:
        with self.round.mutex:
            self.round.done[self.api.name, kind] += number

    def write(self, op: int, *arguments: Any) -> Operation:
        kind = {PUT: "writes", DELETE: "writes", TXN: "transactions"}.get(op, "")
        return self._call(Kind.WRITE, [0, int(op), None, list(arguments)], op, list(arguments), kind)

    def read(self, *keys: bytes, is_local: bool = False) -> Operation:
        """A local read says what this client has seen (S29)."""
        request = [*keys, 0, 0, 0, 0, True, False, False, 0, 0, 0, 0, self.seen] if is_local else list(keys)
        return self._call(Kind.LOCAL_READ if is_local else Kind.READ, request, Method.RANGE, request, "reads")

    def renew(self, lease: int) -> bool:
        """Return False if the lease has ended."""
        renewal = self._call(Kind.RENEWAL, [lease], Method.LEASE_KEEP_ALIVE, [[lease]], "renewals")
        return not renewal.is_done or renewal.result[0][1] > 0

    def grant(self) -> int:
        """Return a new lease, or 0."""
        lease = self.randomness.randrange(1, 2**63)
        return lease if self.write(Op.LEASE_GRANT, TTL_S, lease).is_done else 0

    def _call(self, kind: Kind, request: list[Any], code: int, arguments: list[Any], counted: str) -> Operation:
        history = self.round.history
        mutex = self.round.mutex
        with mutex:
            operation = history.call(self.name, kind, request, time.time())
        try:
            revision, result = self.api.ask(code, arguments)
        except ApiError as error:
            with mutex:
                history.failed(operation, error, time.time())
            time.sleep(PAUSE_S)
            return operation
        with mutex:
            # The revision in the answer to a keep-alive promises nothing.
            history.done(operation, 0 if kind is Kind.RENEWAL else revision, result, time.time())
        self.seen = max(self.seen, operation.revision)
        self.count(counted)
        return operation


def use_keys(client: Client) -> None:
    """Put, delete, swap and read a few keys that the other clients use too."""
    randomness = client.randomness
    prefix = client.round.prefix
    while client.goes_on():
        key = prefix + b"%d/%c" % (next(client.round.calls) // EPOCH_CALLS, randomness.choice(b"abc"))
        match randomness.randrange(10):
            case 0 | 1 | 2:
                client.write(PUT, key, client.tag())
            case 3:
                client.write(DELETE, key)
            case 4 | 5 if (read := client.read(key)).is_done:
                pairs = read.result[0]
                compare = [3, 0, key, pairs[0][5]] if pairs else [1, 0, key, 0]
                client.write(TXN, [compare], [[PUT, [key, client.tag()]]], [[RANGE, [key]]])
            case 6:
                both = [[PUT, [prefix + b"both/%c" % one, client.tag()]] for one in randomness.sample(b"abc", 2)]
                client.write(TXN, [], both, [])
            case 7:
                is_local = isinstance(client.api, NativeApi) and randomness.random() < 0.5
                client.read(prefix + b"both/", prefix + b"m", is_local=is_local)
            case _:
                client.read(key)


def hold_leases(client: Client) -> None:
    """Renew a lease with a key for a while. Then revoke it, or let it expire."""
    while client.goes_on(2.0):
        if lease := client.grant():
            client.write(PUT, client.round.prefix + b"leased/%x" % lease, client.tag(), lease)
            for _ in range(client.randomness.randrange(1, 5)):
                if not (client.goes_on(TTL_S / 4) and client.renew(lease)):
                    break
            if client.randomness.random() < 0.5 or client.round.stopping.is_set():
                client.write(Op.LEASE_REVOKE, lease)


def watch(client: Client) -> None:
    """Watch all keys of the round from its beginning. A watch that breaks is resumed."""
    round_ = client.round
    following = client.round.revision + 1
    while following <= round_.last_revision:
        record = WatchRecord(client.name, *round_.everything, following, 0, prev_kv=True)
        round_.history.watch(record)
        with suppress(CoordError):
            client.api.watch(record, lambda record=record: _reached(record) >= round_.last_revision)
        following = record.next_revision
        client.count("events", len(record.received))
        time.sleep(PAUSE_S)


def _reached(record: WatchRecord) -> int:
    return getattr(record.received[-1], "revision", 0) if record.received else record.requested_start - 1


def contend(client: Client) -> None:
    """Take a lock, or be elected. All APIs contend for the same two names."""
    for is_election in itertools.cycle((False, True)):
        if not client.goes_on(2.0):
            return
        name = client.round.prefix + (b"election" if is_election else b"lock")
        if isinstance(client.api, NativeApi):
            _contend_by_recipe(client, client.api, name, is_election)
        elif lease := client.grant():
            _contend_by_service(client, client.api, name, is_election, lease)
            client.write(Op.LEASE_REVOKE, lease)


def _contend_by_recipe(client: Client, api: NativeApi, name: bytes, is_election: bool) -> None:
    called_at = time.time()
    with suppress(ApiError, ClientError), api.client.session(TTL_S) as session:
        contending = session.lead(name, client.tag(), wait=TTL_S) if is_election else session.lock(name, wait=TTL_S)
        with contending as owned:
            _hold(client, Holding(client.name, owned.key, called_at, 0, owned.fence), is_election, owned.check)


def _contend_by_service(client: Client, api: EtcdApi, name: bytes, is_election: bool, lease: int) -> None:
    """Give up early, and call again with the same lease, as etcd's clients do after a timeout (S37)."""
    called_at = time.time()
    for _ in range(8):
        timeout_s = client.randomness.choice((0.02, 0.2, 1.0))
        try:
            if is_election:
                _, leader = api.call("v3electionpb.Election/Campaign", "Campaign", name, lease, timeout_s=timeout_s)
                _hold(client, Holding(client.name, leader[1], called_at, 0, leader[2]), is_election)
                release = "v3electionpb.Election/Resign", "Resign", leader
            else:
                _, key = api.call("v3lockpb.Lock/Lock", "Lock", name, lease, timeout_s=timeout_s)
                _hold(client, Holding(client.name, key, called_at, 0), is_election)
                release = "v3lockpb.Lock/Unlock", "Unlock", key
        except ApiError as error:
            client.count("retries", isinstance(error, OutcomeUnknown))
            if not client.renew(lease):
                return
            continue
        with suppress(ApiError):
            api.call(*release)
        return


def _hold(client: Client, holding: Holding, is_election: bool, check: Callable[[], None] = lambda: None) -> None:
    """Own the name for a while. The two reads tell the checker between which revisions that was.

    `check` raises if the client believes no longer that it is the owner.
    """
    if client.read(holding.prefix, holding.prefix[:-1] + b"0").is_done:
        holding.answered_at = time.time()
        client.goes_on()
        client.read(holding.prefix, holding.prefix[:-1] + b"0")
        holding.released_at = time.time()
        check()
        client.round.holdings.append(holding)
        client.count("elections" if is_election else "locks")


def change_permissions(root: Client) -> None:
    """Grant a guest a key and revoke it again, by every API in turn. Import some keys in between."""
    apis = [api(root.round.cluster, "guest", root.randomness) for api in APIS]
    try:
        for guest in itertools.cycle(
            [Client(f"{root.name}-{one.name}", root.round, one, root.randomness) for one in apis]
        ):
            if not root.goes_on(2.0):
                return
            key = root.round.prefix + b"secret/" + root.tag()
            if root.write(Op.ROLE_GRANT, "guest", int(PermissionType.READWRITE), key).is_done:
                _try_key(guest, key, is_allowed=True)
                if root.write(Op.ROLE_REVOKE, "guest", key).is_done:
                    _try_key(guest, key, is_allowed=False)
            if guest.api is apis[0]:
                _import(root)
    finally:
        for api in apis:
            api.close()


def _try_key(guest: Client, key: bytes, *, is_allowed: bool) -> None:
    """The model checks the write. It knows nothing of the read."""
    for operation in (guest.read(key), guest.write(PUT, key, guest.tag())):
        assert is_allowed or not operation.is_done, f"done after the right was revoked: {operation}"
        guest.count("grants", operation.is_done)
        guest.count("denials", not is_allowed and operation.error[0] == Code.PERMISSION_DENIED)


def _import(root: Client) -> None:
    if lease := root.grant():
        parts = [
            [[root.round.prefix + b"imported/%d/%d" % (part, n), root.tag(), 0] for n in (0, 1)] for part in (0, 1)
        ]
        if all(root.write(Op.IMPORT_PART, lease, number, puts, []).is_done for number, puts in enumerate(parts)):
            root.count("imports", root.write(Op.IMPORT_COMMIT, lease, len(parts)).is_done)
