"""The node's side of coord.v1: decodes and checks messages of clients, and builds frames.

A malformed message in a valid WebSocket frame gets an error, and the connection stays open. The error goes to the ids
of the message, or to id 0 if it has none. Replies and notifications are joined from encoded parts.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from attrs import define, frozen

from coord.codec import array_head, decode, encode, uint
from coord.errors import ApiError, DecodeError, InvalidArgument, Unimplemented
from coord.limits import CLIENT_WINDOW, REQUESTS_OPEN_PER_CONNECTION, SHORT_MESSAGE_BYTES
from coord.protocol.fields import BOOL, UINT, Field, check_fields, name_of
from coord.protocol.id_run import IdRun, Ids
from coord.protocol.locks import check_lock
from coord.protocol.ops import PROTOCOL_VERSION, ClientMessage, Op, ServerMessage
from coord.protocol.write_batches import check_body, is_run

_UINT64: Final = 1 << 64
_HELLO: Final = int(ClientMessage.HELLO)
_REQUESTS: Final = int(ClientMessage.REQUESTS)
_WRITES: Final = int(ClientMessage.WRITES)
_PUT: Final = int(Op.PUT)
_PUT_WAIT: Final = (Field("position", UINT), Field("kind", UINT), Field("permits", UINT), Field("tries_once", BOOL))
_IDS_MAX: Final = 2 * REQUESTS_OPEN_PER_CONNECTION
"""In one message. If there are more than can be open, each gets an error. So their number needs a limit."""
PutWait = tuple[bytes, int, int, bool]
"""`(key, kind, permits, tries_once)`: a `LockWait` whose create revision is not known yet."""


@frozen
class ClientHello:
    """What a client says of itself. `cluster` is 0 if it does not know one yet."""

    version: int
    name: str
    cluster: int


@define
class Requests:
    """Requests in order, as `(id, method, timeout_ms, arguments)`, and the errors of malformed ones."""

    requests: list[tuple[int, int, int, list[Any]]]
    refused: list[tuple[int, ApiError]]


@define
class Writes:
    """A frame of writes. The n-th of `ids`, as `(id, timeout_ms)`, belongs to the n-th write of `body`.

    `decoded` is the decoded `body`, which has passed `check_body`.
    """

    client: int
    low: int
    ids: Ids
    body: bytes
    decoded: list[Any]
    waits: dict[int, PutWait] | None = None
    """By the ids of the puts that queue a contender."""


@frozen
class Refused:
    """A message that cannot be handled. `error` answers each of `ids`, or id 0 if there are none."""

    ids: list[int]
    error: ApiError


Message = ClientHello | Requests | Writes | Refused


def decode_message(data: bytes, admit: Callable[[], None] = lambda: None) -> Message:
    """Decode a message and check its form. It raises nothing, whatever a client sends.

    `admit` is called before a long body of writes is decoded. It may raise the `ApiError` that answers all of them.
    """
    try:
        message = decode(data)
    except DecodeError as error:
        return Refused([], InvalidArgument(f"coord: {error}"))
    if type(message) is not list or not message:
        return Refused([], InvalidArgument(f"coord: a message must be an array, not {name_of(message)}"))
    kind = message[0]
    if type(kind) is int:
        if kind == _WRITES:
            return _decode_writes(message, admit)
        if kind == _REQUESTS:
            return _decode_requests(message)
        if kind == _HELLO:
            return _decode_hello(message)
        return Refused([], Unimplemented(f"coord: this release knows no message of kind {kind}"))
    return Refused([], InvalidArgument(f"coord: the kind of a message must be an integer, not {name_of(kind)}"))


def _decode_writes(message: list[Any], admit: Callable[[], None]) -> Message:
    ids = write_ids(message[3]) if len(message) > 3 else None
    if ids is None:
        text = "coord: a writes message must be [2, client, low, [[id, timeout_ms], …] or a run of ids, body]"
        return Refused([], InvalidArgument(text))
    if len(ids) > _IDS_MAX:
        return _too_many(len(ids))
    if isinstance(ids, IdRun) and not (len(message) > 4 and type(message[4]) is bytes and len(ids) <= len(message[4])):
        # Otherwise, a few bytes could name any number of ids, and each would get an answer.
        return Refused([], InvalidArgument(f"coord: a run of {len(ids)} ids needs a body of as many writes"))
    try:
        if not 5 <= len(message) <= 6:
            _refuse_length("writes", 5 if len(message) < 5 else 6, len(message))
        _, client, low, _, body = message[:5]
        if not (type(client) is int and type(low) is int and 0 <= client < _UINT64 and 0 <= low < _UINT64):
            _check_uint("client", client)
            _check_uint("low", low)
        if type(body) is not bytes:
            raise InvalidArgument(f"coord: the body of writes must be a byte string, not {name_of(body)}")
        if len(body) > SHORT_MESSAGE_BYTES:
            admit()
        try:
            decoded = decode(body)
        except DecodeError as error:
            raise InvalidArgument(f"coord: the body of writes: {error}") from None
        count = check_body(decoded)
        if count != len(ids):
            raise InvalidArgument(f"coord: {len(ids)} ids for {count} writes")
        waits = _decode_waits(message[5], ids, decoded) if len(message) > 5 else None
    except ApiError as error:
        return Refused([request_id for request_id, _ in ids], error)
    return Writes(client, low, ids, body, decoded, waits)


def _decode_waits(items: Any, ids: Ids, writes: list[Any]) -> dict[int, PutWait]:
    if type(items) is not list or not 0 < len(items) <= len(ids) or is_run(writes):
        raise InvalidArgument("coord: item 6 of writes must be an array with at most one put-wait for each leased put")
    waits = {}
    for item in items:
        check_fields("put-wait", item, _PUT_WAIT, required=4)
        position, kind, permits, tries_once = item
        _, op, _, arguments = writes[position] if position < len(writes) else (None,) * 4
        if op != _PUT or type(arguments) is not list or len(arguments) < 3:
            raise InvalidArgument(f"coord: write {position} must be a put with a lease, because it has a put-wait")
        check_lock(arguments[0], kind, permits)
        request_id = ids.ids[position] if isinstance(ids, IdRun) else ids[position][0]
        waits[request_id] = arguments[0], kind, permits, tries_once
    return waits


def write_ids(items: Any) -> list[tuple[int, int]] | IdRun | None:
    """Return the ids and timeouts of a writes message, or None if one of them is invalid."""
    if type(items) is not list or not items:
        return None
    if type(items[0]) is int:
        return _id_run(items)
    ids = []
    for item in items:
        if type(item) is not list or len(item) != 2:
            return None
        request_id, timeout_ms = item
        if type(request_id) is not int or type(timeout_ms) is not int:
            return None
        if not (0 <= request_id < _UINT64 and 0 <= timeout_ms < _UINT64):
            return None
        ids.append((request_id, timeout_ms))
    return ids


def _id_run(items: list[Any]) -> IdRun | None:
    if len(items) != 3 or not all(type(item) is int and 0 <= item < _UINT64 for item in items):
        return None
    first, timeout_ms, count = items
    if not 0 < count <= _IDS_MAX or first + count > _UINT64:
        return None
    return IdRun(range(first, first + count), timeout_ms)


def _decode_requests(message: list[Any]) -> Message:
    if len(message) != 2 or type(message[1]) is not list or not message[1]:
        text = "coord: a requests message must be [1, [[id, method, timeout_ms, arguments], …]]"
        return Refused([], InvalidArgument(text))
    if len(message[1]) > _IDS_MAX:
        return _too_many(len(message[1]))
    requests: list[tuple[int, int, int, list[Any]]] = []
    refused: list[tuple[int, ApiError]] = []
    for item in message[1]:
        if type(item) is list and len(item) == 4:
            request_id, method, timeout_ms, arguments = item
            if (
                type(request_id) is int
                and type(method) is int
                and type(timeout_ms) is int
                and type(arguments) is list
                and 0 <= request_id < _UINT64
                and method >= 0
                and 0 <= timeout_ms < _UINT64
            ):
                requests.append((request_id, method, timeout_ms, arguments))
                continue
        refused.append(_refuse_request(item))
    return Requests(requests, refused)


def _too_many(count: int) -> Refused:
    return Refused([], InvalidArgument(f"coord: a message has at most {_IDS_MAX} requests, not {count}: split it"))


def _refuse_request(item: Any) -> tuple[int, ApiError]:
    """Return the id of a malformed request, or 0, and its error."""
    if type(item) is not list or not item:
        return 0, InvalidArgument(
            f"coord: a request must be an array [id, method, timeout_ms, arguments], not {name_of(item)}"
        )
    request_id = item[0]
    if type(request_id) is not int or not 0 <= request_id < _UINT64:
        return 0, InvalidArgument(f"coord: the id of a request must be an unsigned integer, not {name_of(request_id)}")
    try:
        if len(item) != 4:
            _refuse_length("a request", 4, len(item))
        _check_uint("method", item[1])
        _check_uint("timeout_ms", item[2])
        raise InvalidArgument(f"coord: the arguments of a request must be an array, not {name_of(item[3])}")
    except ApiError as error:
        return request_id, error


def _decode_hello(message: list[Any]) -> Message:
    try:
        if not 3 <= len(message) <= 4:
            _refuse_length("hello", 4, len(message))
        _check_uint("version", message[1])
        if message[1] == 0:
            raise InvalidArgument("coord: protocol versions begin with 1")
        if type(message[2]) is not str:
            raise InvalidArgument(f"coord: the name in hello must be text, not {name_of(message[2])}")
        cluster = message[3] if len(message) > 3 else 0
        _check_uint("cluster", cluster)
    except ApiError as error:
        return Refused([], error)
    return ClientHello(message[1], message[2], cluster)


def _check_uint(name: str, value: Any) -> None:
    if type(value) is not int or not 0 <= value < _UINT64:
        raise InvalidArgument(f"coord: {name} must be an unsigned integer of 64 bits, not {name_of(value)}")


def _refuse_length(what: str, known: int, length: int) -> None:
    if length > known:
        raise Unimplemented(f"coord: this release knows no item {known + 1} of {what}")
    raise InvalidArgument(f"coord: {what} must have {known} items, not {length}")


# ---- what a node sends


def hello(
    cluster: int,
    member: int,
    name: str,
    server_version: str,
    max_request_bytes: int,
    max_txn_ops: int,
    choices: Sequence[tuple[int, int]] = (),
    first_revision: int = 0,
) -> bytes:
    """Return the first message of every connection."""
    return encode(
        [
            int(ServerMessage.HELLO),
            PROTOCOL_VERSION,
            cluster,
            member,
            name,
            server_version,
            max_request_bytes,
            max_txn_ops,
            CLIENT_WINDOW,
            True,
            *([[list(choice) for choice in choices], first_revision] if choices or first_revision else ()),
        ]
    )


def leader_notice(term: int, leader: int, spread_from: int) -> bytes:
    """Return the message that says who leads. `spread_from` is 0 unless this node does, and is busy."""
    return encode([int(ServerMessage.LEADER), term, leader, spread_from])


def members_notice(members: list[Any]) -> bytes:
    """Return the message that lists the members after a change."""
    return encode([int(ServerMessage.MEMBERS), members])


def receiving_notice(open_ids: set[int]) -> bytes:
    """Return the message that tells a client that its bytes keep arriving, and which of its requests are here."""
    return encode([int(ServerMessage.RECEIVING), list(open_ids)])


def shutdown_notice(reason: str) -> bytes:
    """Return the last message of a node that shuts down."""
    return encode([int(ServerMessage.SHUTDOWN), reason])


@define
class FrameHeads:
    """The encoded heads of frames, shared by all connections of a node. They are renewed only when a part changes."""

    member: int
    context: tuple[int, int, int] = (-1, -1, -1)
    """Cluster, term and leader."""
    _replies: bytes = b""
    _notifications: bytes = b""

    def renew(self, context: tuple[int, int, int]) -> None:
        """Set what frames say from now on."""
        self.context = cluster, term, leader = context
        encoded = uint(cluster) + uint(self.member) + uint(term) + uint(leader)
        self._replies = b"\x86" + uint(int(ServerMessage.REPLIES)) + encoded
        self._notifications = b"\x86" + uint(int(ServerMessage.NOTIFICATIONS)) + encoded

    def replies(self, replies: Sequence[bytes]) -> bytes:
        """Return the frame with encoded `replies`."""
        return b"".join((self._replies, array_head(len(replies)), *replies))

    def notifications(self, notifications: Sequence[bytes]) -> bytes:
        """Return the frame with encoded `notifications`."""
        return b"".join((self._notifications, array_head(len(notifications)), *notifications))


def reply_id(reply: bytes) -> int:
    """Return the request id of an encoded reply. It follows the array head, which is one byte."""
    head = reply[1]
    if head == 0x19:
        return reply[2] << 8 | reply[3]
    if head < 24:
        return head
    return int.from_bytes(reply[2 : 2 + (1 << (head - 24))], "big")
