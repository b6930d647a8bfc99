"""A cluster as clients see it: one real state machine behind several endpoints, without a log or tasks.

It runs on every event loop, while coord's real nodes run only on Trio.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from enum import Enum
from operator import itemgetter
from random import Random
from typing import Any, Final

from attrs import define, field

from coord import __version__
from coord.codec import NULL, decode, encode
from coord.errors import ApiError, OutcomeUnknown, PermissionDenied, no_leader
from coord.mvcc.apply_result import ApplyResult
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import run
from coord.node.deals.table import Caller
from coord.node.deals.tables import Tables
from coord.protocol import server_protocol as protocol
from coord.protocol.entries import Frame, Member, WritesHeader, encode_entry, encode_writes
from coord.protocol.locks import LockState, LockWait
from coord.protocol.ops import EntryKind, Method, Notification, Op, Resolved, ServerMessage
from coord.protocol.queues.deals import Ask, Dealt, Wanted
from coord.protocol.ranges import parse_range
from coord.protocol.write_batches import encode_body, writes_of
from simulators.model.lock_line import lock_state
from simulators.stores.memory_backend import MemoryBackend

CLUSTER: Final = 99
TERM: Final = 1
OPS_MAX: Final = 128
_PUT: Final = 0
_MEMBER: Final = Member(1, "n1", ("http://n1:1",), ("http://n1:2",))


class Mode(Enum):
    """What the nodes do with requests."""

    SERVING = "serving"
    REFUSING = "refusing"
    """There is no leader, and nothing is done."""
    LEADER_CHANGING = "unsure"
    """The leader changes. A node cannot know whether a write is applied."""


@define(eq=False)
class Cluster:
    """The state that all nodes share. `history` has the events of each revision."""

    now: Callable[[], float]
    randomness: Random
    clients_max: int
    machine: StateMachine = field(factory=lambda: StateMachine(MemoryBackend()))
    history: list[tuple[int, list[Any]]] = field(factory=list)
    connections: list[Connection] = field(factory=list)
    leader_id: int = 1
    mode: Mode = Mode.SERVING
    lease_ends: dict[int, float] = field(factory=dict)
    """When each lease ends."""
    tables: Tables = field(init=False)
    _leases_granted: int = 0

    def __attrs_post_init__(self) -> None:
        self.tables = Tables(self.machine, self.now)
        self.apply(encode_entry(EntryKind.CLUSTER, None, encode([CLUSTER, self.clients_max, [_MEMBER._to_wire()]])))

    def apply(self, entry: bytes) -> ApplyResult:
        """Apply an entry, and send its events to the watches."""
        applied = self.machine.apply(self.machine.applied_index + 1, TERM, entry)
        for lease, ttl_s in applied.leases_granted:
            self.lease_ends[lease] = self.now() + ttl_s
        for lease in applied.leases_revoked:
            self.lease_ends.pop(lease, None)
        for revision, raw in applied.events:
            events = [[kind, decode(record), None] for _, kind, record, _ in raw]
            self.history.append((revision, events))
            for connection in tuple(self.connections):
                connection.notify(revision, events)
        run(self.tables.follow(applied))
        self.deal()
        return applied

    def deal(self) -> None:
        """End the reservations whose time is over, and answer the callers for which an item or a turn is free."""
        self.tables.expire(self.now())
        while self.tables.due:
            self.tables.step(self.now())

    def write(self, client: int, low: int, body: bytes, writes: Sequence[Any]) -> list[tuple[int, bool, bytes]]:
        """Apply a frame of writes, and return their answers."""
        resolved = {}
        for index, (_, op, _, arguments) in enumerate(writes):
            if op == Op.LEASE_GRANT:
                self._leases_granted += 1
                resolved[index] = (int(Resolved.LEASE), arguments[1] or self._leases_granted, arguments[0])
        frame = Frame(client, low, "", resolved, body)
        return self.apply(encode_writes(WritesHeader(7, 1, OPS_MAX), [frame])).answers

    def write_directly(self, op: int, *arguments: Any) -> Any:
        """Do a write that comes from no simulated client. Return its result."""
        write = [0, op, None, list(arguments)]
        ((_, is_done, payload),) = self.write(0, 0, encode_body([write]), [write])
        assert is_done, payload
        return decode(payload)

    def read(self, method: int, arguments: list[Any]) -> Any:
        """Answer a request that writes nothing."""
        if method in (Method.RANGE, Method.RANGE_PAGE):
            records, more, count = run(self.machine.range(parse_range(arguments)))
            return [[decode(record) for record in records], more, count]
        if method == Method.TXN:
            return decode(run(self.machine.read_txn(arguments, OPS_MAX)[0]()))
        if method == Method.LEASE_TIME_TO_LIVE:
            lease = arguments[0]
            ttl_s = self.machine.lease_ttl(arguments[0])
            return [lease, ttl_s or -1, ttl_s, []]
        if method in (Method.SESSION_LOST, Method.REVISION_SEEN):  # a node only logs these reports
            return None
        if method == Method.MEMBER_LIST:  # after an answer with an old revision, a client checks for a rollback
            return [_MEMBER._to_wire()]
        if method == Method.LOCKS:  # only real nodes list locks; a wait that has timed out then names no holder
            raise PermissionDenied("etcdserver: permission denied")
        assert method == Method.LEASE_KEEP_ALIVE, method
        kept = [(lease, self.machine.lease_ttl(lease)) for lease in arguments[0]]
        self.lease_ends.update({lease: self.now() + ttl_s for lease, ttl_s in kept if ttl_s > 0})
        return [[lease, ttl_s] for lease, ttl_s in kept]

    def lock_state(self, wait: LockWait) -> LockState:
        """Return a contender's place in its line."""
        return lock_state(lambda start, end: self.read(Method.RANGE, [start, end])[0], wait)

    def expire(self, until: float) -> list[int]:
        """End the leases whose time is over at `until`, and return them."""
        over = [lease for lease, end in self.lease_ends.items() if end <= until]
        if over:
            self.apply(encode_entry(EntryKind.EXPIRY, None, encode([TERM, self.machine.applied_index, over])))
        return over

    def events(self, prefix: bytes) -> list[tuple[int, bytes, bytes]]:
        """Return the revision, key and value of each event of the keys that begin with `prefix`."""
        return [
            (revision, pair[0], pair[5])
            for revision, events in self.history
            for _, pair, _ in events
            if pair[0].startswith(prefix)
        ]

    def pairs(self, prefix: bytes = b"") -> list[tuple[bytes, bytes]]:
        """Return the existing keys that begin with `prefix`, with their values."""
        pairs = self.read(Method.RANGE, [b"\0", b"\0"])[0]
        return [(pair[0], pair[5]) for pair in pairs if pair[0].startswith(prefix)]


@define(eq=False)
class Connection:
    """One connection to a node: `send` takes a message for the client."""

    cluster: Cluster
    member_id: int
    send: Callable[[bytes], None]
    watches: dict[int, list[Any]] = field(factory=dict)
    _waits: dict[int, LockWait] = field(factory=dict)
    """The contenders that are queued, by the id of their request."""
    _hands: dict[int, int] = field(factory=dict)
    """The hands that wait for a deal, by the id of their request."""
    _replies: list[list[Any]] = field(factory=list)

    def open(self) -> None:
        """Greet the client."""
        self.cluster.connections.append(self)
        self.send(protocol.hello(CLUSTER, self.member_id, f"n{self.member_id}", __version__, 1 << 20, OPS_MAX))

    def close(self) -> None:
        """Forget the connection and its watches and waits."""
        self.cluster.connections.remove(self)
        for number in tuple(self._hands):
            self._withdraw(number)

    def receive(self, data: bytes) -> None:
        """Do what a message asks for."""
        message = protocol.decode_message(data)
        assert not isinstance(message, protocol.Refused), message.error
        if isinstance(message, protocol.Requests):
            assert not message.refused, message.refused
            for number, method, _, arguments in message.requests:
                self._answer(number, method, arguments)
        elif isinstance(message, protocol.Writes):
            self._write(message)
        self._flush()

    def _write(self, message: protocol.Writes) -> None:
        cluster = self.cluster
        ids = [one for one, _ in message.ids]
        mode = cluster.mode
        refusal = no_leader()
        if mode is Mode.LEADER_CHANGING:
            refusal = OutcomeUnknown("coord: the leader has changed")
        if mode is Mode.SERVING or (mode is Mode.LEADER_CHANGING and cluster.randomness.random() < 0.5):
            answers = cluster.write(message.client, message.low, message.body, writes_of(message.decoded))
            if mode is Mode.SERVING:
                for one, (revision, is_done, payload) in zip(ids, answers, strict=True):
                    if is_done and message.waits and one in message.waits:
                        key, kind, permits, tries_once = message.waits[one]
                        self._wait(one, LockWait(key, revision, kind, permits, tries_once))
                        continue
                    result = [decode(payload)] if is_done else [None, decode(payload.removeprefix(NULL))]
                    self._replies.append([one, revision, *result])
                return
        self._replies += [[one, 0, None, refusal._to_wire()] for one in ids]

    def _answer(self, number: int, method: int, arguments: list[Any]) -> None:
        cluster = self.cluster
        revision = self.cluster.machine.revision
        if method == Method.CANCEL:
            self._waits.pop(arguments[0], None)
            self._withdraw(arguments[0])
            return
        if method == Method.WATCH_CANCEL:
            self.watches.pop(arguments[0], None)
        elif cluster.mode is not Mode.SERVING:
            self._replies.append([number, 0, None, no_leader()._to_wire()])
        elif method == Method.WATCH_CREATE:
            start = arguments[2] or revision + 1
            watch_id = arguments[3]
            self.watches[watch_id] = arguments
            self._replies.append([number, revision, [watch_id, start]])
            first = bisect_left(cluster.history, start, key=itemgetter(0))
            for past, events in cluster.history[first:]:
                self._notify_watch(watch_id, past, events)
        elif method == Method.LOCK_WAIT:
            self._wait(number, LockWait(*arguments))
        elif method == Method.DEAL:
            self._deal(number, Ask(*arguments)._replace(connection=id(self)))
        elif method == Method.WATCH_PROGRESS:
            self._replies.append([number, revision, revision])
        else:
            try:
                self._replies.append([number, revision, cluster.read(method, arguments)])
            except ApiError as error:
                self._replies.append([number, revision, None, error._to_wire()])

    def _deal(self, number: int, ask: Ask) -> None:
        def answer(result: list[Any] | ApiError) -> None:
            assert not isinstance(result, ApiError), result
            if number in self._hands:
                if result[0] != Dealt.QUEUED:
                    del self._hands[number]
                self._replies.append([number, cluster.machine.revision, result])
                self._flush()

        cluster = self.cluster
        cluster.tables.give_up(ask.hand)
        if ask.wanted == Wanted.NOTHING:
            self._replies.append([number, cluster.machine.revision, None])
        else:
            self._hands[number] = ask.hand
            cluster.tables.add(Caller(ask, self.member_id, answer))
        cluster.deal()

    def _withdraw(self, number: int) -> None:
        if (hand := self._hands.pop(number, None)) is not None:
            self.cluster.tables.give_up(hand)

    def _wait(self, number: int, wait: LockWait) -> None:
        state = self.cluster.lock_state(wait)
        if state is LockState.QUEUED:
            self._waits[number] = wait
        self._replies.append([number, self.cluster.machine.revision, [int(state), wait.create_revision]])

    def notify(self, revision: int, events: list[Any]) -> None:
        """Answer the lock waits that a revision has ended, and send its events to the watches that want them."""
        for number, wait in tuple(self._waits.items()):
            if (state := self.cluster.lock_state(wait)) is not LockState.QUEUED:
                del self._waits[number]
                ended = LockState.DELETED if state is LockState.ABSENT else state
                self._replies.append([number, self.cluster.machine.revision, [int(ended), wait.create_revision]])
                self._flush()
        for watch_id in self.watches:
            self._notify_watch(watch_id, revision, events)

    def _notify_watch(self, watch_id: int, revision: int, events: list[Any]) -> None:
        key, end, _, _, no_put, no_delete, *_ = self.watches[watch_id]
        wanted = [
            event
            for event in events
            if is_in(event[1][0], key, end) and not (no_put if event[0] == _PUT else no_delete)
        ]
        if wanted:
            self._flush()
            self._send(ServerMessage.NOTIFICATIONS, [[int(Notification.EVENTS), [watch_id], revision, wanted]])

    def _flush(self) -> None:
        replies, self._replies = self._replies, []
        if replies:
            self._send(ServerMessage.REPLIES, replies)

    def _send(self, kind: ServerMessage, items: list[Any]) -> None:
        leader_id = self.cluster.leader_id if self.cluster.mode is Mode.SERVING else 0
        self.send(encode([int(kind), CLUSTER, self.member_id, TERM, leader_id, items]))


def is_in(key: bytes, start: bytes, end: bytes) -> bool:
    """Return True if a key is in an interval of the protocol."""
    return key == start if not end else key >= start and (end == b"\0" or key < end)
