"""Validates a write without looking at the store: its types, its limits, and fixed rules.

The validation runs before the write is proposed, and again when it is applied, unless the applying member has just
validated it itself (S15). Both runs see the same bytes, and the second uses the proposer's limits from the entry's
header, so all members reach the same result. What a put may contain also depends on the cluster version, which can
change between the two runs.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from coord import errors
from coord.errors import BAD_LEASE_ID, ApiError, InvalidArgument, Unimplemented
from coord.limits import (
    FINGERPRINT_BYTES,
    IMPORT_PART_WRITES_MAX,
    LEASE_TTL_S_MAX,
    QUOTA_LIMIT_MAX,
    QUOTA_PREFIX_BYTES_MAX,
    REVERT_KEYS_MAX,
    TXN_DEPTH_MAX,
    USER_NAME_BYTES_MAX,
)
from coord.protocol.access.passwords import is_hash
from coord.protocol.access.user_limits import KEEP, LIMIT_MAX, Limits
from coord.protocol.counters import counter_of
from coord.protocol.features import ADDS, NEWEST
from coord.protocol.fields import BYTES, INT, UINT, Field, check_fields, name_of
from coord.protocol.intervals import check_intervals, each_operation, interval
from coord.protocol.ops import AUTH_CHANGES, IMPORTED, AlarmAction, OldPassword, Op
from coord.protocol.ranges import check_sort
from coord.protocol.requests import SHAPES, check_request
from coord.types import LEASE_ID_MAX, AlarmType, CompareTarget, PermissionType

_GUARD: Final = (Field("key", BYTES), Field("create_revision", UINT))

_ITEMS_WITHOUT_ADD: Final = 6

_CODE_PUT: Final = int(Op.PUT)
_CODE_TXN: Final = int(Op.TXN)
_CODE_REGISTER: Final = int(Op.REGISTER)
_TARGET_VALUE: Final = int(CompareTarget.VALUE)
_TARGET_MAX: Final = max(map(int, CompareTarget))


def check_write(write: list[Any], max_txn_ops: int, version: int = NEWEST) -> ApiError | None:
    """Return the error for a write that is invalid whatever the store holds, or None if the write is valid.

    `write` comes from a body that passed `check_body`. A transaction may have `max_txn_ops` compares, and as many
    operations in each branch. Nested transactions count as in etcd. `version` is the cluster version.
    """
    _, op, guard, arguments = write
    if type(op) is not int:
        return InvalidArgument(f"coord: the operation code (op) of a write must be an integer, not {name_of(op)}")
    if op not in _CHECKS and op not in (_CODE_PUT, _CODE_TXN):
        return Unimplemented(f"coord: this release does not support writes with the operation code {op}")
    try:
        if guard is not None:
            _check_guard(op, guard)
        if op == _CODE_PUT:
            _check_put(arguments, version)
        elif op == _CODE_TXN:
            check_txn(arguments, max_txn_ops, version)
        else:
            _CHECKS[op](arguments)
    except ApiError as error:
        return error
    return None


def is_too_new(write: list[Any], version: int) -> bool:
    """Return True if a write that is valid at the newest cluster version would fail `check_write` at `version`."""
    if ADDS.is_on(version):
        return False
    _, op, _, arguments = write
    if op == _CODE_TXN:
        return any(
            one == _CODE_PUT and len(inner) > _ITEMS_WITHOUT_ADD for one, inner in each_operation(*arguments[1:])
        )
    return op == _CODE_PUT and len(arguments) > _ITEMS_WITHOUT_ADD


def _check_guard(op: int, guard: Any) -> None:
    check_fields("guard", guard, _GUARD, required=2)
    if not guard[0]:
        raise errors.empty_key()
    if guard[1] == 0:
        raise InvalidArgument("coord: the create_revision in a write's fence (guard) must be greater than 0")
    if op == _CODE_REGISTER:
        raise InvalidArgument("coord: a client's register operation cannot have a fence (guard)")


def _check_put(arguments: Any, version: int) -> None:
    if type(arguments) is list and 2 <= (count := len(arguments)) <= 3:
        # This is a fast path for the common put. The general checks below would accept it too, but take four times as
        # long.
        key = arguments[0]
        value = arguments[1]
        lease = arguments[2] if count == 3 else 0
        if type(key) is bytes and type(value) is bytes and key and type(lease) is int and 0 <= lease <= LEASE_ID_MAX:
            return
    # S15: until all members know the flag `add`, give exactly the error that older releases give. The write then gets
    # the same error on all members, also if it has other faults.
    if type(arguments) is list and len(arguments) > _ITEMS_WITHOUT_ADD and not ADDS.is_on(version):
        raise Unimplemented("coord: this release knows no item 7 of put")
    shape = SHAPES[_CODE_PUT]
    check_fields(shape.name, arguments, shape.fields, shape.required)
    key, value = arguments[:2]
    lease, prev_kv, ignore_value, ignore_lease, add = [*arguments[2:], 0, False, False, False, False][:5]
    if not key:
        raise errors.empty_key()
    if add and (lease or prev_kv or ignore_value or ignore_lease):
        raise InvalidArgument(
            "coord: a put with the flag add, which increments a counter, cannot have a lease or any other flag; the "
            "key keeps its current lease"
        )
    if add and counter_of(value) is None:
        raise InvalidArgument(
            "coord: the value of a put with the flag add is the amount to add, and must be a signed 64-bit integer in "
            "decimal, like -12"
        )
    if ignore_value and value:
        raise errors.value_provided()
    if ignore_lease and lease:
        raise errors.lease_provided()
    if not 0 <= lease <= LEASE_ID_MAX:
        raise errors.lease_not_found()


def _check_delete(arguments: Any) -> None:
    if type(arguments) is not list or len(arguments) != 1 or type(arguments[0]) is not bytes:
        check_request(Op.DELETE_RANGE, arguments)
    if not arguments[0]:
        raise errors.empty_key()


def _check_range(arguments: Any) -> None:
    check_request(Op.RANGE, arguments)
    if not arguments[0]:
        raise errors.empty_key()
    check_sort(arguments)


def check_txn(arguments: Any, max_txn_ops: int, version: int = NEWEST) -> None:
    """Validate a transaction and those nested in it. Read-only transactions are validated here too.

    Raises `ApiError`.
    """
    _check_txn_level(arguments, max_txn_ops, TXN_DEPTH_MAX, version)
    for branch in arguments[1:]:
        # Look for keys that the branch changes twice. A branch with a single operation cannot do that, unless the
        # operation is a nested transaction.
        if len(branch) > 1 or (branch and branch[0][0] == _CODE_TXN):
            check_intervals(branch)


def _check_txn_level(arguments: Any, ops_left: int, levels_left: int, version: int) -> None:
    if type(arguments) is not list or len(arguments) < 3:
        raise InvalidArgument("coord: a txn must be an array [compares, success, failure]")
    if len(arguments) > 3:
        raise Unimplemented("coord: a txn must be the array [compares, success, failure] in this release")
    for part in arguments:
        if type(part) is not list:
            raise InvalidArgument("coord: compares, success and failure of a txn must be arrays")
    if levels_left == 0:
        raise InvalidArgument(f"coord: transactions can be nested at most {TXN_DEPTH_MAX} levels deep")
    # Count operations against the limit as etcd does: a transaction costs the length of its longest list (compares,
    # success or failure), and its nested transactions may use what is left of the limit.
    cost = max(map(len, arguments))
    if cost > ops_left:
        raise errors.too_many_ops()
    for compare in arguments[0]:
        _check_compare(compare)
    for branch in arguments[1:]:
        for operation in branch:
            _check_operation(operation, ops_left - cost, levels_left - 1, version)


def _check_operation(operation: Any, ops_left: int, levels_left: int, version: int) -> None:
    if type(operation) is not list or not operation:
        raise errors.key_not_found()  # etcd returns this error for an empty operation
    op = operation[0]
    if type(op) is not int:
        raise InvalidArgument(
            f"coord: the operation code (op) of an operation in a txn must be an integer, not {name_of(op)}"
        )
    if len(operation) < 2:
        raise InvalidArgument("coord: an operation must be an array [op, arguments]")
    if len(operation) > 2:
        raise Unimplemented("coord: an operation in a txn must be the array [op, arguments] in this release")
    if op == _CODE_PUT:
        _check_put(operation[1], version)
    elif op == _CODE_TXN:
        _check_txn_level(operation[1], ops_left, levels_left, version)
    elif (check := _OPERATION_CHECKS.get(op)) is not None:
        check(operation[1])
    else:
        raise Unimplemented(f"coord: this release knows no operation {op} in a txn")


_COMPARE: Final = (Field("target", UINT), Field("result", UINT), Field("key", BYTES), Field("operand", INT))
_COMPARE_END: Final = (*_COMPARE, Field("range_end", BYTES))
_COMPARE_VALUE: Final = (*_COMPARE[:3], Field("operand", BYTES), Field("range_end", BYTES))


def _check_compare(compare: Any) -> None:
    is_value = type(compare) is list and bool(compare) and compare[0] == _TARGET_VALUE
    check_fields("compare", compare, _COMPARE_VALUE if is_value else _COMPARE_END, required=4)
    if not compare[2]:
        raise errors.empty_key()
    if compare[0] > _TARGET_MAX:
        raise InvalidArgument(f"coord: unknown compare target {compare[0]}")


def _check_compact(arguments: Any) -> None:
    check_request(Op.COMPACT, arguments)


def _check_grant(arguments: Any) -> None:
    check_request(Op.LEASE_GRANT, arguments)
    if arguments[0] > LEASE_TTL_S_MAX:
        raise errors.lease_ttl_too_large()
    if len(arguments) > 1 and not 0 <= arguments[1] <= LEASE_ID_MAX:
        raise InvalidArgument(f"coord: {BAD_LEASE_ID}between 1 and {LEASE_ID_MAX}, or 0 to let the cluster choose one")


def _check_revoke(arguments: Any) -> None:
    check_request(Op.LEASE_REVOKE, arguments)
    if not 0 < arguments[0] <= LEASE_ID_MAX:
        raise errors.lease_not_found()


def _check_register(arguments: Any) -> None:
    check_request(Op.REGISTER, arguments)


def _check_alarm(arguments: Any) -> None:
    check_request(Op.ALARM, arguments)
    action, _, alarm = arguments
    if action not in (AlarmAction.ACTIVATE, AlarmAction.DEACTIVATE):
        raise InvalidArgument(f"coord: unknown alarm action {action}")
    if alarm > max(AlarmType):
        raise InvalidArgument(f"coord: unknown alarm {alarm}")
    if action == AlarmAction.ACTIVATE and alarm == AlarmType.NONE:
        raise InvalidArgument("coord: to activate an alarm, specify its type: 1 (NOSPACE) or 2 (CORRUPT)")


def _check_auth(op: int, arguments: Any) -> None:
    check_request(op, arguments)
    for field, value in zip(SHAPES[op].fields, arguments, strict=False):
        if field.name in ("user", "role"):
            check_name(field.name, value)
        elif field.name == "hash" and value and not is_hash(value):
            raise InvalidArgument("coord: a password must be hashed before it is sent")
        elif field.name == "type" and value > max(PermissionType):
            raise InvalidArgument(f"coord: unknown permission type {value}")
        elif field.name == "fingerprint" and (value or arguments[2]):
            check_fingerprint(value)
        elif field.name == "old" and value > max(OldPassword):
            raise InvalidArgument(
                f"coord: unknown value {value} for the option that says whether the old password remains valid"
            )
        elif field.name in Limits._fields and not KEEP <= value <= LIMIT_MAX:
            raise InvalidArgument(
                f"coord: a user's limit on {field.name} must be 1 to {LIMIT_MAX}, or 0 for no limit, but is {value}"
            )


def check_fingerprint(key: bytes) -> None:
    """Raise `InvalidArgument` unless `key` has the length of a fingerprint, which is the SHA-256 of a public key."""
    if len(key) != FINGERPRINT_BYTES:
        raise InvalidArgument(f"coord: the fingerprint of a public key must be {FINGERPRINT_BYTES} bytes long")


def check_name(what: str, name: str) -> None:
    """Raise `InvalidArgument` unless `name` is valid for a user or a role. `what` says which, for the message."""
    if not name:
        raise InvalidArgument(f"etcdserver: {what} name is empty")
    if len(name.encode()) > USER_NAME_BYTES_MAX or not name.isprintable():
        raise InvalidArgument(
            f"coord: a {what} name must be at most {USER_NAME_BYTES_MAX} bytes long, and contain only printable "
            "characters"
        )


def _check_import_part(arguments: Any) -> None:
    check_request(Op.IMPORT_PART, arguments)
    _, _, puts, others = arguments
    if len(puts) > IMPORT_PART_WRITES_MAX or len(others) > IMPORT_PART_WRITES_MAX:
        raise InvalidArgument(
            f"coord: one part of an import may contain at most {IMPORT_PART_WRITES_MAX} puts, and as many other writes"
        )
    for put in puts:
        if type(put) is not list or [*map(type, put)] != [bytes, bytes, int] or not 0 <= put[2] <= LEASE_ID_MAX:
            raise InvalidArgument("coord: a put of an import must be an array [key, value, lease]")
        if not put[0]:
            raise errors.empty_key()
    for other in others:
        if type(other) is not list or len(other) != 2 or type(other[0]) is not int or other[0] not in IMPORTED:
            raise InvalidArgument(
                "coord: besides puts, an import may contain only deletes, new leases, users, roles and rights"
            )
        _CHECKS[other[0]](other[1])


def _check_revert(arguments: Any) -> None:
    check_request(Op.REVERT, arguments)
    key, range_end, _, changes = arguments
    if not key:
        raise errors.empty_key()
    if len(changes) > REVERT_KEYS_MAX:
        raise InvalidArgument(f"coord: one revert can change at most {REVERT_KEYS_MAX} keys")
    lowest, end = interval(key, range_end)
    for change in changes:
        if type(change) is not list or [*map(type, change)] not in ([bytes], [bytes, bytes]):
            raise InvalidArgument("coord: each change in a revert must be an array [key, value] or [key]")
        if change[0] < lowest or (end is not None and change[0] >= end):
            raise InvalidArgument(
                "coord: the keys of a revert must be inside its key range, sorted, and without duplicates"
            )
        lowest = change[0] + b"\0"


def check_quota(arguments: Any) -> None:
    """Validate the arguments of a write that sets a quota (`quota-set` in coord.cddl). Raises `InvalidArgument`."""
    check_request(Op.QUOTA_SET, arguments)
    prefix, *limits = arguments
    if not prefix:
        raise InvalidArgument(
            "coord: a quota needs a non-empty prefix; to limit the whole store, use the setting quota-backend-bytes"
        )
    if len(prefix) > QUOTA_PREFIX_BYTES_MAX:
        raise InvalidArgument(f"coord: the prefix of a quota must be at most {QUOTA_PREFIX_BYTES_MAX} bytes long")
    if max(limits) > QUOTA_LIMIT_MAX:
        raise InvalidArgument(f"coord: a quota's limit must be at most {QUOTA_LIMIT_MAX}")


_CHECKS: Final[dict[int, Callable[[Any], None]]] = {
    int(Op.QUOTA_SET): check_quota,
    int(Op.REVERT): _check_revert,
    int(Op.IMPORT_PART): _check_import_part,
    int(Op.IMPORT_SPARE): partial(check_request, Op.IMPORT_SPARE),
    int(Op.IMPORT_COMMIT): partial(check_request, Op.IMPORT_COMMIT),
    int(Op.DELETE_RANGE): _check_delete,
    int(Op.COMPACT): _check_compact,
    int(Op.LEASE_GRANT): _check_grant,
    int(Op.LEASE_REVOKE): _check_revoke,
    int(Op.REGISTER): _check_register,
    int(Op.ALARM): _check_alarm,
    **{int(op): partial(_check_auth, int(op)) for op in sorted(AUTH_CHANGES)},
}
_OPERATION_CHECKS: Final[dict[int, Callable[[Any], None]]] = {
    int(Op.DELETE_RANGE): _check_delete,
    int(Op.RANGE): _check_range,
}
