"""The table of etcd's unary calls that map to a single coord request, with the translation in both directions.

`protocol/coord.cddl` defines the layout of coord's requests and results.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from attrs import evolve, frozen

from coord.errors import InvalidArgument, Kind, kind_of
from coord.etcd.encoding.protobuf import Message
from coord.etcd.encoding.schema import ENUMS, MESSAGES
from coord.etcd.status import ETCD_RELEASE, NO_LEADER
from coord.mvcc.auth.store import ROOT, check_permission_range
from coord.mvcc.writes.txn import only_ranges
from coord.protocol.ops import Method, Op
from coord.protocol.requests import SHAPES
from coord.types import AlarmType, PermissionType

_PUT = int(Op.PUT)
_DELETE = int(Op.DELETE_RANGE)
_TXN = int(Op.TXN)
_RANGE = int(Op.RANGE)
_READ_TXN: Final = int(Method.TXN)
_GET_ALARMS: Final = 0


@frozen
class UnaryCall:
    """Describes one unary gRPC method: its message types, and how to translate its requests and results.

    `request` converts etcd's request to coord's `Op` (for a write) or `Method`, with its arguments. `answer` converts
    coord's result to the response's fields after the header. If the response also depends on the request, `answer_to`
    is used instead. If both are None, the response is empty, without even a header.
    """

    request_type: str
    response_type: str
    request: Callable[[Message], tuple[int, list[Any]]]
    answer: Callable[[Any], Message] | None
    has_revision: bool = True
    answer_to: Callable[[Message, Any], Message] | None = None
    """Used instead of `answer` if the response also depends on the request. It takes the request and the result."""

    def bound_to(self, request: Message) -> UnaryCall:
        """Return a `UnaryCall` whose `answer` translates the result of this particular `request`."""
        return self if self.answer_to is None else evolve(self, answer=partial(self.answer_to, request))


def key_value(record: Message) -> Message:
    """Convert a coord record to the fields of etcd's `KeyValue`, which has value and lease in the opposite order."""
    key, create_revision, mod_revision, version, lease, value = record
    return [key, create_revision, mod_revision, version, value, lease]


def _optional(record: Message | None) -> Message | None:
    return None if record is None else key_value(record)


def _trimmed(values: Message, least: int) -> Message:
    """Drop trailing default values, but keep the first `least`.

    The shorter request is equivalent, and faster to parse.
    """
    if not any(values[least:]):
        return values[:least]
    end = len(values)
    while not values[end - 1]:
        end -= 1
    return values[:end]


# ---- transactions

_OPERANDS: Final = (3, 4, 5, 6, 7)
"""For each `CompareTarget` (version, create, mod, value, lease), the position of its operand in a `Compare` message."""


def _compare(compare: Message) -> Message:
    result, target, key, *_ = compare
    if not 0 <= target < len(_OPERANDS):
        raise InvalidArgument(f"coord: unknown compare target {target}")
    operand = compare[_OPERANDS[target]]
    if operand is None:
        if any(compare[3:8]):
            # S42: the operand belongs to a different target. etcd would silently compare with zero, so forgetting to
            # set `target` would run the wrong branch. Refuse that instead.
            name = ENUMS["CompareTarget"][target]
            raise InvalidArgument(
                f"coord: a compare has the target {name}, but its operand is for a different target: set the target "
                "field to match the operand"
            )
        operand = b"" if target == 3 else 0
    range_end = compare[8]
    return [target, result, key, operand, range_end] if range_end else [target, result, key, operand]


def _operation(operation: Message) -> Message:
    ranged, put, deleted, txn = operation
    if ranged is not None:
        return [_RANGE, _trimmed(ranged, 1)]
    if put is not None:
        return [_PUT, _trimmed(put, 2)]
    if deleted is not None:
        return [_DELETE, _trimmed(deleted, 1)]
    if txn is not None:
        return [_TXN, _transaction(txn)]
    raise InvalidArgument("etcdserver: key not found")


def _transaction(request: Message) -> Message:
    compares, success, failure = request
    return [list(map(_compare, compares)), list(map(_operation, success)), list(map(_operation, failure))]


def _txn(request: Message) -> tuple[int, Message]:
    arguments = _transaction(request)
    # A read-only transaction is served as a read, without an entry in the Raft log.
    return _READ_TXN if only_ranges(arguments) else _TXN, arguments


def _header(revision: int) -> Message:
    return [0, 0, revision, 0]


def _operation_result(result: Message) -> Message:
    op, revision, answer = result
    header = _header(revision)
    if op == _RANGE:
        return [[header, *_range_result(answer)], None, None, None]
    if op == _PUT:
        return [None, [header, _optional(answer)], None, None]
    if op == _DELETE:
        return [None, None, [header, *_delete_result(answer)], None]
    return [None, None, None, [header, *_txn_result(answer)]]


def _txn_result(result: Any) -> Message:
    succeeded, results = result
    return [succeeded, list(map(_operation_result, results))]


def _range_result(result: Any) -> Message:
    records, more, count = result
    return [list(map(key_value, records)), more, count]


def _delete_result(result: Any) -> Message:
    deleted, records = result
    return [deleted, list(map(key_value, records))]


# ---- alarms, members and status


def _alarm(request: Message) -> tuple[int, Message]:
    action, _, alarm = request
    if action != _GET_ALARMS:
        return int(Op.ALARM), request
    if not 0 <= alarm <= max(AlarmType):
        raise InvalidArgument(f"coord: unknown alarm {alarm}")
    return int(Method.ALARM_LIST), []


def _alarms(request: Message, result: Any) -> Message:
    """Build the `alarms` of an `AlarmResponse`. For GET, filter by the request's member and type, where 0 means all."""
    action, member, alarm = request
    if action == _GET_ALARMS:
        result = [one for one in result if member in (0, one[0]) and alarm in (0, one[1])]
    return [[list(one) for one in result]]


def _member(member: Message) -> Message:
    return member[: len(MESSAGES["Member"])]


def _members(members: Any) -> Message:
    return [list(map(_member, members))]


_NO_DOWNGRADE: Final = [False, ""]


def _status_error(text: str) -> str:
    """Convert an item of the status's `errors` to etcd's wording, with the member id of an alarm in decimal.

    Tools compare these texts exactly, and parse the member id.
    """
    if kind_of(text) is Kind.NO_LEADER:
        return NO_LEADER
    return re.sub(r"^memberID:([0-9a-f]+)", lambda found: f"memberID:{int(found[1], 16)}", text)


def _status(result: Any) -> Message:
    _, size, in_use, quota, leader, index, term, applied, errors, is_learner, *_ = result
    return [
        ETCD_RELEASE,
        size,
        leader,
        index,
        term,
        applied,
        # Leave out warnings about client certificates, because etcd's tools may treat a member with any error as
        # unhealthy.
        [_status_error(text) for text in errors if kind_of(text) is not Kind.CLIENT_CERTIFICATE],
        in_use,
        is_learner,
        ETCD_RELEASE,
        quota,
        _NO_DOWNGRADE,
    ]


def _trimmed_request(code: int) -> Callable[[Message], tuple[int, Message]]:
    """Return a translator that passes a message's fields, without trailing defaults, as the arguments of `code`."""
    least = SHAPES[code].required
    return lambda request: (int(code), _trimmed(request, least))


def _nothing(result: Any) -> Message:
    return []


# ---- users and roles


def _plain_request(code: int) -> Callable[[Message], tuple[int, Message]]:
    """Return a translator that passes a message's fields unchanged as the arguments of the request `code`."""
    return lambda request: (int(code), request)


def _grant_permission(request: Message) -> tuple[int, Message]:
    name, permission = request
    if permission is None:
        raise InvalidArgument("etcdserver: permission not given")
    if not permission[1]:
        raise InvalidArgument(
            "etcdserver: invalid auth management: the permission's key is empty; to start at the lowest possible key, "
            "use a single zero byte"
        )
    check_permission_range(*permission[1:])
    return int(Op.ROLE_GRANT), [name, *permission]


def _permissions(request: Message, result: Any) -> Message:
    if request[0] == ROOT:
        return [[[int(PermissionType.READWRITE), b"", b"\0"]]]
    return [[[kind, key, range_end] for key, range_end, kind in result]]


_AUTH_LISTS: Final = {"UserList": Method.USER_LIST, "UserGet": Method.USER_GET, "RoleList": Method.ROLE_LIST}
_AUTH_CHANGES: Final = {
    "AuthEnable": Op.AUTH_ENABLE,
    "AuthDisable": Op.AUTH_DISABLE,
    "UserDelete": Op.USER_DELETE,
    "UserGrantRole": Op.USER_GRANT,
    "UserRevokeRole": Op.USER_REVOKE,
    "RoleAdd": Op.ROLE_ADD,
    "RoleDelete": Op.ROLE_DELETE,
    "RoleRevokePermission": Op.ROLE_REVOKE,
}


def _auth_call(
    name: str, request: Callable[[Message], tuple[int, Message]], answer: Callable[[Any], Message]
) -> UnaryCall:
    kind = name if name.startswith("Auth") else f"Auth{name}"
    return UnaryCall(f"{kind}Request", f"{kind}Response", request, answer)


_AUTH_CALLS: Final[Mapping[str, UnaryCall]] = {
    f"/etcdserverpb.Auth/{name}": call
    for name, call in {
        **{name: _auth_call(name, _plain_request(op), _nothing) for name, op in _AUTH_CHANGES.items()},
        **{
            name: _auth_call(name, _plain_request(method), lambda names: [names])
            for name, method in _AUTH_LISTS.items()
        },
        "AuthStatus": _auth_call("AuthStatus", _plain_request(Method.AUTH_STATUS), list),
        "RoleGet": evolve(_auth_call("RoleGet", _plain_request(Method.ROLE_GET), _nothing), answer_to=_permissions),
        "RoleGrantPermission": _auth_call("RoleGrantPermission", _grant_permission, _nothing),
    }.items()
}


UNARY_CALLS: Final[Mapping[str, UnaryCall]] = {
    "/etcdserverpb.KV/Range": UnaryCall("RangeRequest", "RangeResponse", _trimmed_request(Method.RANGE), _range_result),
    "/etcdserverpb.KV/Put": UnaryCall(
        "PutRequest", "PutResponse", _trimmed_request(Op.PUT), lambda result: [_optional(result)]
    ),
    "/etcdserverpb.KV/DeleteRange": UnaryCall(
        "DeleteRangeRequest", "DeleteRangeResponse", _trimmed_request(Op.DELETE_RANGE), _delete_result
    ),
    "/etcdserverpb.KV/Txn": UnaryCall("TxnRequest", "TxnResponse", _txn, _txn_result),
    "/etcdserverpb.KV/Compact": UnaryCall(
        "CompactionRequest", "CompactionResponse", _trimmed_request(Op.COMPACT), _nothing
    ),
    "/etcdserverpb.Lease/LeaseGrant": UnaryCall(
        "LeaseGrantRequest", "LeaseGrantResponse", _trimmed_request(Op.LEASE_GRANT), list
    ),
    "/etcdserverpb.Lease/LeaseRevoke": UnaryCall(
        "LeaseRevokeRequest", "LeaseRevokeResponse", _trimmed_request(Op.LEASE_REVOKE), _nothing
    ),
    "/etcdserverpb.Lease/LeaseTimeToLive": UnaryCall(
        "LeaseTimeToLiveRequest",
        "LeaseTimeToLiveResponse",
        _trimmed_request(Method.LEASE_TIME_TO_LIVE),
        lambda result: result[: len(MESSAGES["LeaseTimeToLiveResponse"]) - 1],  # all fields but the header
    ),
    "/etcdserverpb.Lease/LeaseLeases": UnaryCall(
        "LeaseLeasesRequest",
        "LeaseLeasesResponse",
        _trimmed_request(Method.LEASE_LEASES),
        lambda result: [[[lease] for lease in result]],
    ),
    "/etcdserverpb.Cluster/MemberList": UnaryCall(
        "MemberListRequest", "MemberListResponse", _trimmed_request(Method.MEMBER_LIST), _members, has_revision=False
    ),
    "/etcdserverpb.Cluster/MemberAdd": UnaryCall(
        "MemberAddRequest",
        "MemberAddResponse",
        _trimmed_request(Method.MEMBER_ADD),
        lambda result: [_member(result[0]), *_members(result[1])],
        has_revision=False,
    ),
    "/etcdserverpb.Cluster/MemberRemove": UnaryCall(
        "MemberRemoveRequest",
        "MemberRemoveResponse",
        lambda request: (int(Method.MEMBER_REMOVE), [request]),
        _members,
        has_revision=False,
    ),
    "/etcdserverpb.Cluster/MemberUpdate": UnaryCall(
        "MemberUpdateRequest",
        "MemberUpdateResponse",
        _trimmed_request(Method.MEMBER_UPDATE),
        _members,
        has_revision=False,
    ),
    "/etcdserverpb.Cluster/MemberPromote": UnaryCall(
        "MemberPromoteRequest",
        "MemberPromoteResponse",
        _trimmed_request(Method.MEMBER_PROMOTE),
        _members,
        has_revision=False,
    ),
    "/etcdserverpb.Maintenance/Alarm": UnaryCall("AlarmRequest", "AlarmResponse", _alarm, None, answer_to=_alarms),
    "/etcdserverpb.Maintenance/Status": UnaryCall(
        "StatusRequest", "StatusResponse", _trimmed_request(Method.STATUS), _status
    ),
    "/etcdserverpb.Maintenance/Hash": UnaryCall(
        "HashRequest", "HashResponse", _trimmed_request(Method.HASH_KV), lambda result: [result[0]]
    ),
    "/etcdserverpb.Maintenance/HashKV": UnaryCall(
        "HashKVRequest", "HashKVResponse", _trimmed_request(Method.HASH_KV), list
    ),
    **_AUTH_CALLS,
}
"""The translation of each unary gRPC method, by the method's path."""
