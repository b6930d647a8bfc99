"""Clients of a simulated cluster. Every call goes into the history.

Each client makes one call at a time, to any member. It records only what it knows, so a call without an answer stays
open. Some writes have a sequence number, and are retried. The others are sent once.

A client speaks coord's protocol or etcd's. It may have a user, and then logs in on each connection.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Sequence
from itertools import count
from typing import Any, Final

import trio
from attrs import define, field

from coord.errors import AnswerGone, ApiError, Behind, ClientExpired, Code, ConnectionLost, OutcomeUnknown, Unavailable
from coord.mvcc.auth.store import ROOT, Login, is_auth_error
from coord.protocol.ops import Method, Op
from coord.testing.checks.history import History, Kind, Operation, WatchEnd, WatchRecord
from coord.testing.cluster import Member
from simulators.checks.auth import Access
from simulators.checks.locks import Fenced, Holding
from simulators.nodes.workloads.authors import Authorship, NamedConnection
from simulators.nodes.workloads.etcd_connection import WRITES, EtcdConnection

EVERYTHING: Final = (b"\0", b"\0")
EPOCH_CALLS: Final = 60
"""The keys change after this many calls, so that the calls on each can be checked (§5d)."""
CALLS_PER_S: Final = 15
"""For one working client, in virtual time."""
_TIMEOUT_S: Final = 1.5
_RETRY_S: Final = 6.0

AnyConnection = NamedConnection | EtcdConnection


@define(eq=False)
class World:
    """What the clients share."""

    processes: Sequence[Member]
    history: History
    randomness: random.Random
    trace: Callable[..., None]
    ends_at: float
    calls: int = 0
    passwords: dict[str, str] = field(factory=dict)
    """All passwords that any client has tried to set, by their hashes."""
    accesses: list[Access] = field(factory=list)
    restored_at: float = 0.0
    """When the restore ended; infinite while it runs."""
    wrong_lists: list[str] = field(factory=list)
    holdings: list[Holding] = field(factory=list)
    fences: list[Fenced] = field(factory=list)
    applying: list[tuple[float, float]] = field(factory=list)
    """The times in which the leader worked on entries, if slices take time."""
    authorship: Authorship = field(factory=Authorship)
    amounts: count[int] = field(factory=lambda: count(1001))
    """The numbers that the clients of counters have not used yet."""
    happened: Counter[str] = field(factory=Counter)
    """See `simulators.nodes.coverage`."""

    def key(self, randomness: random.Random) -> bytes:
        """Return one of the few current keys."""
        self.calls += 1
        return b"%c/%03d" % (randomness.choice(b"abc"), self.calls // EPOCH_CALLS)

    @property
    def is_over(self) -> bool:
        """True when clients should stop."""
        return trio.current_time() >= self.ends_at


@define(eq=False)
class Caller:
    """One client: its connection, what it has seen, and its sequence numbers."""

    name: str
    world: World
    randomness: random.Random
    user: str = ""
    dial_etcd: Callable[[Caller, Member], EtcdConnection] | None = None
    """Makes it a client of etcd's API."""
    session: int = 0
    number: int = 0
    seen: int = 0
    member: Member = field(init=False)
    """The member that it is connected to."""
    _connection: AnyConnection | None = None
    _is_logged_in: bool = False
    _password: str | None = None
    """The one that the member has accepted."""
    _tags: int = 0
    _connections: int = 0

    def connect(self, *, fresh: bool = False) -> AnyConnection:
        """Return a connection to some member."""
        if self._connection is None or self._connection.is_lost or fresh:
            if self._connection is not None:
                self._connection.close()
            self.member = self.randomness.choice(self.world.processes)
            self._is_logged_in = not self.user
            self._password = None
            self._connections += 1
            program = f"{self.name}#{self._connections}"
            if self.dial_etcd is not None:
                self._connection = self.dial_etcd(self, self.member)
                self._connection.program = program
            else:
                self._connection = NamedConnection(self.member, self.randomness, program=program)
                if self.user == ROOT:
                    # As with a certificate.
                    self._connection.login = Login(ROOT)
                    self._is_logged_in = True
        return self._connection

    async def log_in(self, connection: AnyConnection) -> None:
        """Log in on a new connection, with a password that its member knows. Raises `ConnectionLost`."""
        node = self.member.node
        user = None if self._is_logged_in or node is None else node.machine.auth.users.get(self.user)
        if user is not None:
            self._is_logged_in = True
            password = self.world.passwords.get(
                self.randomness.choice((user.password, user.old_password or user.password))
            )
            if password is not None and await self.try_password(connection, password):
                self._password = password

    async def try_password(self, connection: AnyConnection, password: str) -> bool:
        """Return True if the member accepts a password. Raises `ConnectionLost`."""
        access = self._access(password, None)
        try:
            _, token = await connection.request(Method.AUTHENTICATE, [self.user, password], _TIMEOUT_S)
        except ApiError as error:
            self.world.happened["wrong passwords refused"] += "authentication failed" in error.text
            return False
        if token:
            access.ended_at = trio.current_time()
            self.world.accesses.append(access)
            self.world.happened["logins"] += 1
        return True

    def access(self, what: Operation | WatchRecord) -> Access:
        """Return the record to keep if the member serves a read or a watch that is sent now."""
        return self._access(self._password, what)

    def _access(self, password: str | None, what: Operation | WatchRecord | None) -> Access:
        node = self.member.node
        applied = 0 if node is None else node.machine.applied_index
        return Access(self.user, password, what, applied, trio.current_time(), empty_at=self.member.host._empty_at)

    def tag(self) -> bytes:
        """Return a unique value."""
        self._tags += 1
        return f"{self.name}.{self._tags}".encode()

    async def write(self, op: Op, arguments: list[Any], *, exactly_once: bool) -> Operation:
        """Do one write. With `exactly_once`, it is retried until it is answered or times out."""
        assert self.dial_etcd is None or op in WRITES
        exactly_once = exactly_once and self.dial_etcd is None
        if exactly_once and not self.session and not await self._register():
            exactly_once = False
        session = self.session if exactly_once else 0
        number = 0
        if session:
            self.number += 1
            number = self.number
        operation = self._call(Kind.WRITE, [number, int(op), None, arguments], session)

        async def send(connection: AnyConnection) -> tuple[int, Any]:
            self.world.authorship.note_sent(connection.program, self.member, session, operation.request)
            # S18: earlier writes are closed, because a client has one open call.
            return await connection.write(session, number, operation.request, _TIMEOUT_S)

        await self._send(operation, send)
        return operation

    async def read(self, *arguments: Any, is_local: bool = False) -> Operation:
        """Read. A local read says what this client has seen (S29)."""
        request: list[Any] = list(arguments)
        # etcd has no such promise.
        is_local = is_local and self.dial_etcd is None
        if is_local:
            request += [b"", 0, 0, 0, 0, True, False, False, 0, 0, 0, 0, self.seen][len(request) - 1 :]
            self.connect(fresh=self.randomness.random() < 0.5)
        operation = self._call(Kind.LOCAL_READ if is_local else Kind.READ, request)
        await self._send(operation, lambda to: to.request(Method.RANGE, request, _TIMEOUT_S))
        return operation

    async def renew(self, leases: list[int]) -> Operation:
        """Send a keep-alive."""
        operation = self._call(Kind.RENEWAL, leases)
        await self._send(operation, lambda to: to.request(Method.LEASE_KEEP_ALIVE, [leases], _TIMEOUT_S))
        return operation

    async def _register(self) -> bool:
        try:
            with trio.move_on_after(2 * _TIMEOUT_S):
                await self.log_in(connection := self.connect())
                made = await connection.write(0, 0, [0, int(Op.REGISTER), None, []], _TIMEOUT_S)
                self.session = made[1]
                self.number = 0
        except ApiError, ConnectionLost:
            self.connect(fresh=True)
        return self.session > 0

    def _call(self, kind: Kind, request: list[Any], session: int = 0) -> Operation:
        now = trio.current_time()
        operation = self.world.history.call(self.name, kind, request, now, session)
        self.world.trace("call", client=self.name, kind=kind.value, request=request)
        return operation

    async def _send(self, operation: Operation, send: Callable[[AnyConnection], Any]) -> None:
        ends = trio.current_time() + _RETRY_S
        sends = 0
        may_repeat = operation.session > 0
        while sends == 0 or (may_repeat and trio.current_time() < ends):
            sends += 1
            connection = self.connect(fresh=sends > 1)
            error: ApiError | None = OutcomeUnknown("coord: the client waits no longer")
            try:
                with trio.move_on_after(_TIMEOUT_S + 0.5):
                    await self.log_in(connection)
                    access = self.access(operation)
                    revision, result = await send(connection)
                    if self.user not in ("", ROOT) and operation.kind in (Kind.READ, Kind.LOCAL_READ):
                        access.ended_at = trio.current_time()
                        self.world.accesses.append(access)
                    self._done(operation, revision, result)
                    return
            except ConnectionLost:
                error = OutcomeUnknown("coord: the connection was lost")
            except ApiError as refusal:
                error = refusal
            assert error is not None
            # S19: a refusal that is not a recorded answer says nothing of earlier attempts.
            is_final = isinstance(error, ClientExpired | AnswerGone)
            if isinstance(error, ClientExpired):
                self.session = 0
            if (isinstance(error, Unavailable) or not error.revision or is_final) and sends > 1:
                error = OutcomeUnknown(error.text)
            self._failed(operation, error, connection)
            if is_final or not isinstance(error, OutcomeUnknown):
                return
            await trio.sleep(self.randomness.uniform(0.01, 0.2))

    def _done(self, operation: Operation, revision: int, result: Any) -> None:
        self.world.history.done(operation, revision, result, trio.current_time())
        self.seen = max(self.seen, revision)
        self.world.happened["calls through etcd's API"] += self.dial_etcd is not None
        self.world.trace("done", client=self.name, revision=revision, result=result)

    def _failed(self, operation: Operation, error: ApiError, connection: AnyConnection) -> None:
        self.world.history.failed(operation, error, trio.current_time())
        where = connection.process.name
        self.world.trace("failed", client=self.name, at=where, code=str(error.code), text=error.text)
        self.world.happened["calls without permission"] += error.code is Code.PERMISSION_DENIED
        self.world.happened["logins that a change ended"] += error.code is Code.UNAUTHENTICATED
        if is_auth_error(error) or (error.code is Code.UNAVAILABLE and not isinstance(error, Behind)):
            self.connect(fresh=True)


async def work(caller: Caller) -> None:
    """Make random calls until the run ends."""
    randomness = caller.randomness
    world = caller.world
    while not world.is_over:
        await trio.sleep(randomness.expovariate(CALLS_PER_S))
        key = world.key(randomness)
        match randomness.randrange(12):
            case 0 | 1 | 2:
                await caller.write(Op.PUT, [key, caller.tag()], exactly_once=randomness.random() < 0.4)
            case 3:
                await caller.write(Op.DELETE_RANGE, [key], exactly_once=True)
            case 4 | 5:
                await _swap(caller, key)
            case 6:
                other = world.key(randomness)
                puts = [[int(Op.PUT), [one, caller.tag()]] for one in sorted({b"m" + key, b"m" + other})]
                await caller.write(Op.TXN, [[], puts, []], exactly_once=randomness.random() < 0.4)
            case 7:
                await caller.read(*EVERYTHING)
            case 8:
                await caller.read(*EVERYTHING, is_local=True)
            case _:
                await caller.read(key)


async def work_widely(caller: Caller) -> None:
    """Make calls on many keys at once, which a member has to do in slices."""
    randomness = caller.randomness
    world = caller.world
    keys = [b"w/%02d" % number for number in range(20)]
    while not world.is_over:
        await trio.sleep(randomness.expovariate(CALLS_PER_S / 3))
        some = sorted(randomness.sample(keys, 2))
        exactly_once = randomness.random() < 0.5
        # A limit, no revision, an order and its target.
        ranged = [*some, randomness.choice((0, 3)), 0, randomness.randrange(3), randomness.choice((0, 3, 4))]
        match randomness.randrange(5):
            case 0 | 1:
                puts = [
                    [int(Op.PUT), [key, caller.tag()]] for key in randomness.sample(keys, randomness.randint(2, 12))
                ]
                branch = [*puts[:1], [int(Op.RANGE), ranged], *puts[1:], [int(Op.RANGE), some]]
                # The versions of all those keys are below a bound.
                compare = [0, 2, some[0], randomness.randint(1, 9), some[1]]
                await caller.write(Op.TXN, [[compare], branch, branch[::-1]], exactly_once=exactly_once)
            case 2:
                await caller.write(Op.DELETE_RANGE, [*some, True], exactly_once=exactly_once)
            case _:
                await caller.read(*ranged)


async def _swap(caller: Caller, key: bytes) -> None:
    read = await caller.read(key)
    if read.is_done:
        pairs = read.result[0]
        tag = caller.tag()
        compare = [3, 0, key, pairs[0][5]] if pairs else [1, 0, key, 0]
        branches = [[[int(Op.PUT), [key, tag]]], [[int(Op.RANGE), [key]]]]
        await caller.write(Op.TXN, [[compare], *branches], exactly_once=caller.randomness.random() < 0.5)


async def hold_leases(caller: Caller) -> None:
    """Hold leases with keys, one after the other. Renew each for a while, and then revoke it or let it end."""
    randomness = caller.randomness
    world = caller.world
    while not world.is_over:
        lease = randomness.randrange(1, 2**63)
        ttl_s = randomness.randint(1, 4)
        # The members' minimum turns one second into two.
        granted = await caller.write(Op.LEASE_GRANT, [ttl_s, lease], exactly_once=True)
        if not granted.is_done:
            await trio.sleep(0.1)
            continue
        ttl_s = granted.result[1]
        for name in (b"l/1/", b"l/2/"):
            await caller.write(Op.PUT, [name + b"%x" % lease, caller.tag(), lease], exactly_once=True)
        ends = trio.current_time() + randomness.uniform(0, 8)
        while trio.current_time() < ends:
            await trio.sleep(ttl_s * randomness.choice((0.2, 0.3, 0.6)))
            renewed = await caller.renew([lease])
            if renewed.is_done and renewed.result[0][1] == 0:
                break
        else:
            if randomness.random() < 0.4:
                await caller.write(Op.LEASE_REVOKE, [lease], exactly_once=True)
                continue
        await trio.sleep(randomness.uniform(0.5, 1.2) * ttl_s)
        await caller.renew([lease])


async def leave_leases(caller: Caller) -> None:
    """Take leases with a key, one after the other, and never renew them, like a client that dies."""
    randomness = caller.randomness
    world = caller.world
    while not world.is_over:
        lease = randomness.randrange(1, 2**63)
        ttl_s = randomness.randint(3, 6)
        granted = await caller.write(Op.LEASE_GRANT, [ttl_s, lease], exactly_once=True)
        if granted.is_done:
            await caller.write(Op.PUT, [b"l/3/%x" % lease, caller.tag(), lease], exactly_once=True)
        await trio.sleep(randomness.uniform(0.3, 1.5))


async def compact(caller: Caller) -> None:
    """Compact sometimes, a little below the newest revision."""
    while not caller.world.is_over:
        await trio.sleep(caller.randomness.uniform(0.5, 3))
        read = await caller.read(b"a")
        if read.is_done and read.revision > 20:
            at = read.revision - caller.randomness.randint(0, 15)
            await caller.write(Op.COMPACT, [at], exactly_once=True)


async def watch_everything(caller: Caller) -> None:
    """Watch all keys."""
    await _watch(caller, *EVERYTHING)


async def watch(caller: Caller) -> None:
    """Watch some keys."""
    await _watch(caller, *caller.randomness.choice((EVERYTHING, (b"l/", b"l0"), (b"a", b"c"))))


async def _watch(caller: Caller, key: bytes, range_end: bytes) -> None:
    """Watch one range for the whole run, through different members. Each watch resumes where the last one ended."""
    randomness = caller.randomness
    world = caller.world
    prev_kv = randomness.random() < 0.5
    start = 0
    while not world.is_over:
        connection = caller.connect(fresh=True)
        filtered = randomness.random() < 0.2
        record = WatchRecord(
            caller.name, key, range_end, start, world.history.tick(), no_delete=filtered, prev_kv=prev_kv
        )
        try:
            with trio.move_on_after(3):
                await caller.log_in(connection)
                access = caller.access(record)
                await connection.watch(world.history.watch(record), world.history.tick)
                world.trace("watch", client=caller.name, at=connection.process.name, start=record.start)
        except ApiError, ConnectionLost:
            await trio.sleep(0.1)
            continue
        if record.start:
            await _follow(caller, connection, record)
            connection.close()
            access.ended_at = trio.current_time()
            world.accesses += [access] * bool(caller.user)
            world.happened["watches through etcd's API"] += caller.dial_etcd is not None
            start = max(record.next_revision + _step(randomness, record), 1)


def _step(randomness: random.Random, record: WatchRecord) -> int:
    """Return the offset at which a watch resumes. It is mostly 0, but can also ask for history or the future."""
    last = record.received[-1] if record.received else None
    if isinstance(last, WatchEnd) and last.compact_revision:
        return max(last.compact_revision - record.next_revision, 0)
    return randomness.choice((0, 0, 0, 0, -20, 10))


async def _follow(caller: Caller, connection: AnyConnection, record: WatchRecord) -> None:
    """Read from one watch for a while, sometimes slowly. Ask for progress at the end."""
    randomness = caller.randomness
    ends = min(trio.current_time() + randomness.uniform(0.5, 10), caller.world.ends_at)
    while trio.current_time() < ends and not connection.is_lost:
        connection.read_slowly(randomness.random() < 0.2)
        await trio.sleep(0.3)
        if randomness.random() < 0.2:
            await _request_progress(connection)
        if record.has_ended:
            return
    connection.read_slowly(False)
    await _request_progress(connection)


async def _request_progress(connection: AnyConnection) -> None:
    try:
        with trio.move_on_after(3):
            await connection.progress()
    except ApiError, ConnectionLost:
        return
