"""A connection of an etcd client, with the methods of a native `Connection`.

It takes coord's requests, sends them as etcd's, and translates the answers back. So the same clients use both, and the
same checkers verify them. The translation shares no code with that of the gateway.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from itertools import groupby
from typing import Any, Final

import trio
from attrs import define, field

from coord.errors import ApiError, Code, OutcomeUnknown
from coord.etcd.encoding import protobuf
from coord.protocol.ops import Method, Op
from coord.testing.checks.history import WatchEnd, WatchEvents, WatchProgress, WatchRecord
from coord.testing.sim.connection import Process
from simulators.nodes.workloads.grpc import Channel, GrpcError, Stream

Message = list[Any]

CODES: Final = {
    3: Code.INVALID_ARGUMENT,
    5: Code.NOT_FOUND,
    7: Code.PERMISSION_DENIED,
    8: Code.RESOURCE_EXHAUSTED,
    9: Code.FAILED_PRECONDITION,
    11: Code.OUT_OF_RANGE,
    12: Code.UNIMPLEMENTED,
    16: Code.UNAUTHENTICATED,
}
"""The statuses that say that nothing was done."""
_IN_TXN: Final = (Op.RANGE, Op.PUT, Op.DELETE_RANGE, Op.TXN)
"""The choices of a `RequestOp` and a `ResponseOp`."""
_OF_KEYS: Final[dict[int, tuple[str, str]]] = {
    Op.RANGE: ("KV/Range", "Range"),
    Op.PUT: ("KV/Put", "Put"),
    Op.DELETE_RANGE: ("KV/DeleteRange", "DeleteRange"),
    Op.TXN: ("KV/Txn", "Txn"),
    Op.COMPACT: ("KV/Compact", "Compaction"),
    Op.LEASE_GRANT: ("Lease/LeaseGrant", "LeaseGrant"),
    Op.LEASE_REVOKE: ("Lease/LeaseRevoke", "LeaseRevoke"),
}
_OF_USERS: Final[dict[int, str]] = {
    Op.USER_DELETE: "UserDelete",
    Op.USER_PASSWORD: "UserChangePassword",
    Op.USER_GRANT: "UserGrantRole",
    Op.USER_REVOKE: "UserRevokeRole",
    Op.ROLE_ADD: "RoleAdd",
    Op.ROLE_DELETE: "RoleDelete",
    Op.ROLE_GRANT: "RoleGrantPermission",
    Op.ROLE_REVOKE: "RoleRevokePermission",
}
CALLS: Final = _OF_KEYS | {op: (f"Auth/{name}", f"Auth{name}") for op, name in _OF_USERS.items()}
"""The method for each write, and what the names of its messages begin with."""
WRITES: Final = frozenset(CALLS)
"""What this connection can write."""


@define(eq=False)
class EtcdConnection:
    """A gRPC connection to a member. It has one watch at most."""

    process: Process
    channel: Channel
    program: str = ""
    """Its user agent."""
    _token: str = ""
    _watching: Stream | None = None
    _updated: trio.lowlevel.ParkingLot = field(factory=trio.lowlevel.ParkingLot)

    @property
    def is_lost(self) -> bool:
        """True once the link has ended."""
        return self.channel.is_lost

    def close(self) -> None:
        """Close the link."""
        self.channel.close()

    def read_slowly(self, is_slow: bool) -> None:
        """See `Connection.read_slowly`."""
        self.channel.read_slowly(is_slow)

    async def call(self, method: str, name: str, *fields: Any) -> Message:
        """Make a call with one answer, and return its fields. Raises `ApiError` and `ConnectionLost`.

        The messages are `name` with `Request` and `Response`. If the caller is cancelled, the stream is reset.
        """
        stream = self._open(method)
        try:
            stream.send(protobuf.write(f"{name}Request", fields), is_last=True)
            return protobuf.read(f"{name}Response", await stream.receive())
        except GrpcError as failed:
            status, text = failed.args
            raise ApiError(text, code=CODES[status]) if status in CODES else OutcomeUnknown(text) from None
        finally:
            stream.cancel()

    async def write(self, client: int, low: int, write: list[Any], timeout_s: float) -> tuple[int, Any]:
        """See `Connection.write`. etcd has no sequence numbers, no fences and no timeout that coord would see."""
        _, op, _, arguments = write
        method, name = CALLS[op]
        answer = await self.call(f"etcdserverpb.{method}", name, *request_of(op, arguments))
        return answer[0][2], result_of(op, answer)

    async def request(self, method: Method, arguments: list[Any], timeout_s: float) -> tuple[int, Any]:
        """See `Connection.request`: a range, a keep-alive for one lease, or a login."""
        if method is Method.RANGE:
            return await self.write(0, 0, [0, Op.RANGE, None, arguments], timeout_s)
        if method is Method.AUTHENTICATE:
            header, self._token = await self.call("etcdserverpb.Auth/Authenticate", "Authenticate", *arguments)
            return header[2], self._token
        header, *renewed = await self.call("etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAlive", *arguments[0])
        return header[2], [renewed]

    async def watch(self, record: WatchRecord, tick: Callable[[], int]) -> None:
        """See `Connection.watch`."""
        stream = self._watching = self._open("etcdserverpb.Watch/Watch")
        filters = [kind for kind, is_left_out in enumerate((record.no_put, record.no_delete)) if is_left_out]
        create = [record.key, record.range_end, record.requested_start, False, filters, record.prev_kv]
        refusals: list[str] = []

        def on_message(data: bytes) -> None:
            header, _, is_created, is_cancelled, *_ = response = protobuf.read("WatchResponse", data)
            if is_created and is_cancelled:
                refusals.append(response[5])
            elif is_created:
                record.start = record.requested_start or header[2] + 1
                record.created_order = tick()
                record.created_at = trio.current_time()
            elif not record.has_ended or response[7]:
                record.received += watch_items_of(response)
            self._updated.unpark_all()

        def end(text: str) -> None:
            if record.start and not record.has_ended:
                record.received.append(WatchEnd(0, text))
            refusals.append(text)
            self._updated.unpark_all()

        stream.on_message = on_message
        stream.on_end = end
        stream.send(protobuf.write("WatchRequest", [create]))
        await self._updated.park()
        if not record.start:
            raise ApiError(refusals[0])

    async def progress(self) -> None:
        """Request a progress notification, and wait for its next message."""
        assert self._watching is not None
        if self._watching.status is None and not self.is_lost:
            self._watching.send(protobuf.write("WatchRequest", [None, None, []]))
            await self._updated.park()

    def _open(self, method: str) -> Stream:
        metadata = {"token": self._token, "user-agent": self.program}
        return self.channel.open(f"/{method}", {name: value for name, value in metadata.items() if value})


def request_of(op: int, arguments: list[Any]) -> Message:
    """Return the fields of etcd's request for the arguments of coord's."""
    if op == Op.USER_PASSWORD:
        return [arguments[0], "", b64encode(arguments[1].encode()).decode()]
    if op == Op.ROLE_GRANT:
        return [arguments[0], arguments[1:]]
    if op != Op.TXN:
        return arguments
    compares = [
        [result, target, key, *(operand if target == one else None for one in range(5)), *range_end]
        for target, result, key, operand, *range_end in arguments[0]
    ]
    branches = [
        [[request_of(kind, inner) if kind == one else None for one in _IN_TXN] for kind, inner in branch]
        for branch in arguments[1:]
    ]
    return [compares, *branches]


def result_of(op: int, answer: Message) -> Any:
    """Return coord's result for the fields of etcd's answer."""
    if op == Op.RANGE:
        return [list(map(_pair, answer[1])), *answer[2:]]
    if op == Op.PUT:
        return _pair(answer[1])
    if op == Op.DELETE_RANGE:
        return [answer[1], list(map(_pair, answer[2]))]
    if op == Op.TXN:
        chosen = [one for choices in answer[2] for one in zip(_IN_TXN, choices, strict=True) if one[1] is not None]
        return [answer[1], [[kind, inner[0][2] if inner[0] else 0, result_of(kind, inner)] for kind, inner in chosen]]
    return answer[1:3] if op == Op.LEASE_GRANT else None


def _pair(key_value: Message | None) -> Message | None:
    return key_value and [*key_value[:4], key_value[5], key_value[4]]


def watch_items_of(response: Message) -> list[WatchEvents | WatchProgress | WatchEnd]:
    """Return the items that a `WatchResponse` has for an established watch."""
    header, _, _, is_cancelled, compact_revision, reason, _, events = response
    if is_cancelled:
        return [WatchEnd(compact_revision, reason)]
    if not events:
        return [WatchProgress(header[2])]
    # A watch that did not ask for fragments gets whole revisions.
    return [
        WatchEvents(revision, [[kind, _pair(pair), _pair(before)] for kind, pair, before in some])
        for revision, some in groupby(events, lambda event: event[1][2])
    ]
