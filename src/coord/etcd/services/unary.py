"""Translates etcd's unary calls into requests of coord's own clients, and the results back.

The requests and results are those of coord.cddl.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from attrs import evolve, frozen

from coord.errors import InvalidArgument
from coord.etcd.encoding.protobuf import Message
from coord.etcd.encoding.schema import ENUMS
from coord.etcd.status import ETCD_RELEASE
from coord.protocol.intervals import interval
from coord.protocol.ops import Method, Op
from coord.protocol.requests import SHAPES
from coord.types import AlarmType

_PUT, _DELETE, _TXN, _RANGE = int(Op.PUT), int(Op.DELETE_RANGE), int(Op.TXN), int(Op.RANGE)
_READ_TXN: Final = int(Method.TXN)
_GET_ALARMS: Final = 0


@frozen
class Call:
    """One method: its messages, and the translation of requests and results.

    `request` returns the `Op` of a write or the `Method` of another request, and its arguments. `answer` returns the
    values of the reply after its header, or is None if there are none. The header has no revision if `is_of_store` is
    False.
    """

    takes: str
    gives: str
    request: Callable[[Message], tuple[int, list[Any]]]
    answer: Callable[[Any], Message] | None
    is_of_store: bool = True
    answer_to: Callable[[Message, Any], Message] | None = None
    """Replaces `answer` if that depends on the request."""

    def made_with(self, request: Message) -> Call:
        """Return what translates the result of this request."""
        return self if self.answer_to is None else evolve(self, answer=partial(self.answer_to, request))


def key_value(record: Message) -> Message:
    """Convert a record of coord to a `KeyValue`."""
    key, create_revision, mod_revision, version, lease, value = record
    return [key, create_revision, mod_revision, version, value, lease]


def _optional(record: Message | None) -> Message | None:
    return None if record is None else key_value(record)


def _trimmed(values: Message, least: int) -> Message:
    """Remove default values at the end. The request means the same, and is read faster."""
    if not any(values[least:]):
        return values[:least]
    end = len(values)
    while not values[end - 1]:
        end -= 1
    return values[:end]


# ---- transactions

_OPERANDS: Final = (3, 4, 5, 6, 7)
"""The index of a compare's operand, by `CompareTarget`: version, create, mod, value, lease."""


def _compare(compare: Message) -> Message:
    result, target, key, *_ = compare
    if not 0 <= target < len(_OPERANDS):
        raise InvalidArgument(f"coord: unknown compare target {target}")
    operand = compare[_OPERANDS[target]]
    if operand is None:
        if any(compare[3:8]):
            # S42: etcd compares with zero instead, so a forgotten target lets the wrong branch run.
            name = ENUMS["CompareTarget"][target]
            raise InvalidArgument(f"coord: a compare of {name} has the operand of another target: set its target")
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
    # A transaction that only reads needs no entry of the log.
    only_reads = all(op == _RANGE for branch in arguments[1:] for op, _ in branch)
    return _READ_TXN if only_reads else _TXN, arguments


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


# ---- the others


def _alarm(request: Message) -> tuple[int, Message]:
    action, _, alarm = request
    if action != _GET_ALARMS:
        return int(Op.ALARM), request
    if not 0 <= alarm <= max(AlarmType):
        raise InvalidArgument(f"coord: unknown alarm {alarm}")
    return int(Method.ALARM_LIST), []


def _alarms(request: Message, result: Any) -> Message:
    """Return the alarms of the member and the type that a request names. 0 stands for all."""
    action, member, alarm = request
    if action == _GET_ALARMS:
        result = [one for one in result if member in (0, one[0]) and alarm in (0, one[1])]
    return [[list(one) for one in result]]


def _member(member: Message) -> Message:
    return member[:5]


def _members(members: Any) -> Message:
    return [list(map(_member, members))]


_NO_DOWNGRADE: Final = [False, ""]


def _status(result: Any) -> Message:
    _, size, in_use, quota, leader, index, term, applied, errors, is_learner, *_ = result
    return [
        ETCD_RELEASE,
        size,
        leader,
        index,
        term,
        applied,
        errors,
        in_use,
        is_learner,
        ETCD_RELEASE,
        quota,
        _NO_DOWNGRADE,
    ]


def _as(code: int) -> Callable[[Message], tuple[int, Message]]:
    """Return a function that makes a request with this code. Its arguments are the fields of the message."""
    least = SHAPES[code].required
    return lambda request: (int(code), _trimmed(request, least))


def _nothing(result: Any) -> Message:
    return []


# ---- users and roles


def _make(code: int) -> Callable[[Message], tuple[int, Message]]:
    """Return a function that makes a request with this code. Its arguments are the fields of the message."""
    return lambda request: (int(code), request)


def _permit(request: Message) -> tuple[int, Message]:
    name, permission = request
    if permission is None:
        raise InvalidArgument("etcdserver: permission not given")
    start, end = interval(*permission[1:])
    if not any(permission[1:]) or (end is not None and end <= start):
        # S42: it would allow nothing. The text is that of etcd 3.5 and later.
        raise InvalidArgument("etcdserver: invalid auth management")
    return int(Op.ROLE_GRANT), [name, *permission]


def _permissions(result: Any) -> Message:
    return [[[kind, key, range_end] for key, range_end, kind in result]]


_NAMES: Final = {"UserList": Method.USER_LIST, "UserGet": Method.USER_GET, "RoleList": Method.ROLE_LIST}
_CHANGES: Final = {
    "AuthEnable": Op.AUTH_ENABLE,
    "AuthDisable": Op.AUTH_DISABLE,
    "UserDelete": Op.USER_DELETE,
    "UserGrantRole": Op.USER_GRANT,
    "UserRevokeRole": Op.USER_REVOKE,
    "RoleAdd": Op.ROLE_ADD,
    "RoleDelete": Op.ROLE_DELETE,
    "RoleRevokePermission": Op.ROLE_REVOKE,
}


def _call(name: str, request: Callable[[Message], tuple[int, Message]], answer: Callable[[Any], Message]) -> Call:
    kind = name if name.startswith("Auth") else f"Auth{name}"
    return Call(f"{kind}Request", f"{kind}Response", request, answer)


_USER_CALLS: Final[Mapping[str, Call]] = {
    f"/etcdserverpb.Auth/{name}": call
    for name, call in {
        **{name: _call(name, _make(op), _nothing) for name, op in _CHANGES.items()},
        **{name: _call(name, _make(method), lambda names: [names]) for name, method in _NAMES.items()},
        "AuthStatus": _call("AuthStatus", _make(Method.AUTH_STATUS), list),
        "RoleGet": _call("RoleGet", _make(Method.ROLE_GET), _permissions),
        "RoleGrantPermission": _call("RoleGrantPermission", _permit, _nothing),
    }.items()
}


CALLS: Final[Mapping[str, Call]] = {
    "/etcdserverpb.KV/Range": Call("RangeRequest", "RangeResponse", _as(Method.RANGE), _range_result),
    "/etcdserverpb.KV/Put": Call("PutRequest", "PutResponse", _as(Op.PUT), lambda result: [_optional(result)]),
    "/etcdserverpb.KV/DeleteRange": Call(
        "DeleteRangeRequest", "DeleteRangeResponse", _as(Op.DELETE_RANGE), _delete_result
    ),
    "/etcdserverpb.KV/Txn": Call("TxnRequest", "TxnResponse", _txn, _txn_result),
    "/etcdserverpb.KV/Compact": Call("CompactionRequest", "CompactionResponse", _as(Op.COMPACT), _nothing),
    "/etcdserverpb.Lease/LeaseGrant": Call("LeaseGrantRequest", "LeaseGrantResponse", _as(Op.LEASE_GRANT), list),
    "/etcdserverpb.Lease/LeaseRevoke": Call(
        "LeaseRevokeRequest", "LeaseRevokeResponse", _as(Op.LEASE_REVOKE), _nothing
    ),
    "/etcdserverpb.Lease/LeaseTimeToLive": Call(
        "LeaseTimeToLiveRequest", "LeaseTimeToLiveResponse", _as(Method.LEASE_TIME_TO_LIVE), list
    ),
    "/etcdserverpb.Lease/LeaseLeases": Call(
        "LeaseLeasesRequest",
        "LeaseLeasesResponse",
        _as(Method.LEASE_LEASES),
        lambda result: [[[lease] for lease in result]],
    ),
    "/etcdserverpb.Cluster/MemberList": Call(
        "MemberListRequest", "MemberListResponse", _as(Method.MEMBER_LIST), _members, is_of_store=False
    ),
    "/etcdserverpb.Cluster/MemberAdd": Call(
        "MemberAddRequest",
        "MemberAddResponse",
        _as(Method.MEMBER_ADD),
        lambda result: [_member(result[0]), *_members(result[1])],
        is_of_store=False,
    ),
    "/etcdserverpb.Cluster/MemberRemove": Call(
        "MemberRemoveRequest",
        "MemberRemoveResponse",
        lambda request: (int(Method.MEMBER_REMOVE), [request]),
        _members,
        is_of_store=False,
    ),
    "/etcdserverpb.Cluster/MemberUpdate": Call(
        "MemberUpdateRequest", "MemberUpdateResponse", _as(Method.MEMBER_UPDATE), _members, is_of_store=False
    ),
    "/etcdserverpb.Cluster/MemberPromote": Call(
        "MemberPromoteRequest", "MemberPromoteResponse", _as(Method.MEMBER_PROMOTE), _members, is_of_store=False
    ),
    "/etcdserverpb.Maintenance/Alarm": Call("AlarmRequest", "AlarmResponse", _alarm, None, answer_to=_alarms),
    "/etcdserverpb.Maintenance/Status": Call("StatusRequest", "StatusResponse", _as(Method.STATUS), _status),
    "/etcdserverpb.Maintenance/Hash": Call(
        "HashRequest", "HashResponse", _as(Method.HASH_KV), lambda result: [result[0]]
    ),
    "/etcdserverpb.Maintenance/HashKV": Call("HashKVRequest", "HashKVResponse", _as(Method.HASH_KV), list),
    "/etcdserverpb.Maintenance/MoveLeader": Call(
        "MoveLeaderRequest", "MoveLeaderResponse", _as(Method.MOVE_LEADER), None
    ),
    **_USER_CALLS,
}
"""By the path of the method."""
