"""The rows of `worst_requests.py`: what a node stores, and the worst request of each kind."""

from __future__ import annotations

import base64
import itertools
import json
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any

from attrs import frozen

from coord import limits
from coord.codec import array_head, encode
from coord.etcd.encoding.protobuf import write
from coord.protocol.access.passwords import hash_password
from coord.protocol.ops import Method, Op
from loads.bare_clients import PASSWORD, BareClient, NativeClient, Refused, Values

LEASE = 7
ALL = (b"k/", b"k0")
"""The range of all stored keys."""
OPS = limits.MAX_TXN_OPS_DEFAULT
BODY_BYTES = limits.MAX_REQUEST_BYTES_DEFAULT - limits.KIB
LAST_KEY = b"k/~the-last-key"
"""Its length is a multiple of three, so that its base64 does not depend on what follows."""
Send = Callable[[], int]
"""Does what is measured, and returns how many bytes answered it."""


@frozen
class Setting:
    """What a row works with."""

    api: str
    connect: Callable[[], BareClient]
    own: NativeClient
    """Logged in as root, if there are users."""
    scale: float

    def count(self, full: int) -> int:
        return max(1, round(full * self.scale))


@frozen
class Row:
    name: str
    store: str
    prepare: Callable[[Setting], Send]
    changes: bool = False
    """Whether the next row needs a new copy of the store."""
    user: str = ""
    apis: tuple[str, ...] = ("coord", "grpc", "json")


# ---- stores


def _put(own: NativeClient, numbers: range, value_bytes: int, lease: int = 0) -> None:
    step = max(1, min(10_000, 8 * limits.MIB // value_bytes))
    value = bytes(value_bytes)
    for first in range(0, len(numbers), step):
        own.ask(Op.PUT, *([b"k/%07d" % number, value, lease] for number in numbers[first : first + step]))


def _million(at: Setting) -> None:
    """A million keys of 256 bytes, the most that docs/operations.md has. 200 000 of them have one lease."""
    at.own.ask(Op.LEASE_GRANT, [limits.LEASE_TTL_S_MAX, LEASE])
    _put(at.own, range(at.count(200_000)), 256, LEASE)
    _put(at.own, range(at.count(200_000), at.count(1_000_000)), 256)


def _grants(at: Setting, role: str) -> list[Values]:
    return [[role, 2, b"k/%07d/" % number, b"k/%07d0" % number] for number in range(at.count(limits.PERMISSIONS_MAX))]


def _users(at: Setting) -> None:
    hashed = hash_password(PASSWORD, bytes(16))
    at.own.ask(Op.USER_ADD, ["root", hashed], ["app", hashed])
    at.own.ask(Op.ROLE_ADD, ["root"], ["app"])
    at.own.ask(Op.USER_GRANT, ["root", "root"], ["app", "app"])
    at.own.ask(Op.AUTH_ENABLE, [True])


STORES: dict[str, Callable[[Setting], None]] = {
    "empty": lambda at: None,
    "users": _users,
    "60MB": lambda at: _put(at.own, range(at.count(60)), 1_000_000),
    "200MB": lambda at: _put(at.own, range(at.count(200)), 1_000_000),
    "million": _million,
}


# ---- requests


def _calls(method: str, requests: Callable[[Setting], Sequence[Values]]) -> Callable[[Setting], Send]:
    return lambda at: at.connect().encoded(method, requests(at))


def _call(method: str, *values: Any) -> Callable[[Setting], Send]:
    return _calls(method, lambda at: [values])


def _txn(operations: Sequence[Values], compares: Sequence[Values] = ()) -> Callable[[Setting], Send]:
    return _call("KV/Txn", compares, operations, [])


def _get(key: bytes, range_end: bytes, limit: int = 0, *others: Any) -> Values:
    return [[key, range_end, limit, *others], None, None, None]


def _set(key: bytes, value: bytes = b"") -> Values:
    return [None, [key, value], None, None]


def _delete(key: bytes, range_end: bytes) -> Values:
    return [None, None, [key, range_end, True], None]


def _nested(operations: Sequence[Values]) -> Values:
    return [None, None, None, [[], operations, []]]


def _deep(levels: int) -> list[Values]:
    return [_set(b"a")] if levels == 1 else [_nested(_deep(levels - 1))]


def _wide(operation: Callable[[int], Values]) -> Callable[[Setting], Send]:
    """As in etcd, each nested transaction gets all operations that are left. Only the size of a request bounds them."""

    def requests(at: Setting) -> list[Values]:
        width = max(2, round({"coord": 36, "grpc": 31, "json": 28}[at.api] * at.scale ** (1 / 3)))
        numbers = itertools.count()

        def level(depth: int) -> list[Values]:
            return [_nested(level(depth - 1)) if depth else operation(next(numbers)) for _ in range(width)]

        return [[[], level(2), []]]

    return _calls("KV/Txn", requests)


def _wide_crowd(at: Setting) -> Send:
    """Each of many connections sends a wide transaction. Decoded, it takes far more memory than its bytes."""

    def wide(leaf: Any, nest: Callable[[list[Any]], Any], width: int) -> list[Any]:
        return [nest([nest([leaf] * width)] * width)] * width

    if at.api == "coord":
        operations = wide([int(Op.DELETE_RANGE), [b"ab"]], lambda inner: [int(Op.TXN), [[], inner, []]], 39)
        body = encode([[0, int(Op.TXN), None, [[], operations, []]]])
    elif at.api == "grpc":
        body = write("TxnRequest", [[], wide([None, None, [b"ab"], None], _nested, 31), []])
    else:
        operations = wide(
            {"request_delete_range": {"key": "YWI="}}, lambda inner: {"request_txn": {"success": inner}}, 31
        )
        body = json.dumps({"success": operations}, separators=(",", ":")).encode()
    clients = [at.connect() for _ in range(at.count(80))]

    def send() -> int:
        with ThreadPoolExecutor(len(clients)) as threads:
            return sum(threads.map(lambda client: client.raw("KV/Txn", body), clients))

    return send


def _tiny(kind: str) -> Callable[[Setting], Send]:
    """Return a transaction that fills a request with fields of the smallest size."""

    def prepare(at: Setting) -> Send:
        size = at.count(BODY_BYTES)
        items = at.count(limits.CBOR_ITEMS_MAX - 16)
        head = b"\x81\x84\x00\x03\xf6"
        bodies = {
            ("coord", "compares"): head + b"\x83" + array_head(items) + b"\x80" * items + b"\x80\x80",
            ("coord", "unknown"): head + array_head(size) + b"\x80" * size,
            ("coord", "nested"): head + b"\x81" * size + b"\x80",
            ("grpc", "compares"): b"\x0a\x00" * (size // 2),
            ("grpc", "unknown"): b"\x78\x00" * (size // 2),
            ("grpc", "nested"): b"\x12\x04\x22\x02\x0a\x00" * (size // 6),
            ("json", "compares"): b'{"compare":[' + b"{}," * (size // 3) + b"{}]}",
            ("json", "unknown"): b'{"other":[' + b"[]," * (size // 3) + b"[]]}",
            ("json", "nested"): b'{"other":' + b"[" * (size // 2) + b"]" * (size // 2) + b"}",
        }
        client = at.connect()
        return lambda: client.raw("KV/Txn", bodies[at.api, kind])

    return prepare


def _watched(change: Values | None, streams: int, watches: int = 1, start: int = 0) -> Callable[[Setting], Send]:
    """Return a row in which watchers with `prev_kv` read the events of an operation, or of the history."""

    def read(messages: Iterator[bytes]) -> int:
        size = 0
        last = (LAST_KEY, base64.b64encode(LAST_KEY))
        for message in messages:
            size += len(message)
            if any(key in message[-200:] for key in last):
                return size
        raise Refused("the watch has ended before its last event")

    def prepare(at: Setting) -> Send:
        def watch() -> Iterator[bytes]:
            return at.connect().watch([*ALL, start, False, [], True], at.count(watches))

        def send() -> int:
            with ThreadPoolExecutor(streams) as threads:
                sizes = threads.map(read, [watch() for _ in range(streams)])
                if change is not None:
                    at.own.encoded("KV/Txn", [[[], [change], []]])()
                at.own.ask(Op.PUT, [LAST_KEY, b""])
                return sum(sizes)

        return send

    return prepare


def _lease_expires(at: Setting) -> Send:
    at.own.ask(Op.LEASE_GRANT, [10, LEASE])
    numbers = range(at.count(200_000))
    for first in numbers[::5_000]:
        _put(at.own, numbers[first : first + 5_000], 256, LEASE)
        at.own.ask(Method.LEASE_KEEP_ALIVE, [[LEASE]])

    def wait() -> int:
        while at.own.ask(Method.RANGE, [b"k/0000000"]) and at.own.result[2]:
            time.sleep(0.2)
        return 0

    return wait


def _leases(at: Setting) -> list[Values]:
    return [[3_600, 1_000 + number] for number in range(at.count(100_000))]


def _after(first: Callable[[Setting], object], then: Callable[[Setting], Send]) -> Callable[[Setting], Send]:
    """Return a row that measures only `then`."""

    def prepare(at: Setting) -> Send:
        first(at)
        return then(at)

    return prepare


def _own(code: int, requests: Callable[[Setting], Sequence[Values]]) -> Callable[[Setting], Send]:
    return lambda at: lambda: at.own.ask(code, *requests(at))


def _grant_leases(at: Setting) -> None:
    at.own.ask(Op.LEASE_GRANT, *_leases(at))


def _add_users(at: Setting) -> None:
    at.own.ask(Op.USER_ADD, *([f"user-{number:06}", ""] for number in range(at.count(limits.USERS_MAX - 2))))


def _lease_of_user(at: Setting) -> None:
    at.own.ask(Op.ROLE_GRANT, ["app", 2, b"a", b"b"], ["app", 2, *ALL])
    at.own.ask(Op.LEASE_GRANT, [3_600, LEASE])
    _put(at.own, range(at.count(200_000)), 1, LEASE)


def _import(at: Setting) -> Send:
    parts = at.count(200)
    puts = limits.IMPORT_PART_WRITES_MAX
    at.own.ask(Op.LEASE_GRANT, [3_600, LEASE])

    def send() -> int:
        for part in range(parts):
            at.own.ask(
                Op.IMPORT_PART, [LEASE, part, [[b"k/%d/%d" % (part, n), bytes(1_000), 0] for n in range(puts)], []]
            )
        size = at.own.ask(Op.IMPORT_COMMIT, [LEASE, parts])
        while at.own.result:
            time.sleep(0.2)
            at.own.ask(Op.IMPORT_COMMIT, [LEASE, 0])
        return size

    return send


def _small_puts(at: Setting) -> list[Values]:
    count = 1_000 if at.api == "json" else limits.REQUESTS_OPEN_PER_CONNECTION
    return [[b"k/%d" % number, b""] for number in range(at.count(count))]


def _compact(at: Setting) -> Send:
    at.own.ask(Op.DELETE_RANGE, ALL)
    return at.connect().encoded("KV/Compact", [[at.count(1_000_000) + 2, True]])


def _quota(at: Setting) -> Send:
    def send() -> int:
        size = at.own.ask(Op.QUOTA_SET, [ALL[0], 0, at.count(1_000_000)])
        # One more key fits until all are counted.
        with suppress(Refused):
            while True:
                at.own.ask(Op.PUT, [LAST_KEY, b""])
                at.own.ask(Op.DELETE_RANGE, [LAST_KEY])
        return size

    return send


_LOCKS: dict[str, Callable[[int], tuple[bytes, int]]] = {
    "one-lease": lambda number: (b"k/%x/" % (number * 7_919 % 100_003), 0),
    "workers": lambda number: (b"k/%d/" % number, number // 1_000),
    "leases": lambda number: (b"k/%x/" % (number * 7_919 % 100_003), number),
    "one-name": lambda number: (b"k/", number),
    "readers": lambda number: (b"k/read/", number),
}
"""The prefix of each of 100 000 contenders, and the number of its lease."""


def _take_locks(shape: str, ttl_s: int, at: Setting) -> None:
    contenders = [(prefix, LEASE + number) for prefix, number in map(_LOCKS[shape], range(at.count(100_000)))]
    leases: dict[int, None] = {}
    for first in range(0, len(contenders), 10_000):
        some = contenders[first : first + 10_000]
        if new := {lease: None for _, lease in some if lease not in leases}:
            at.own.ask(Op.LEASE_GRANT, *([ttl_s, lease] for lease in new))
        leases |= new
        at.own.ask(Op.PUT, *([prefix + b"%x" % lease, b"", lease] for prefix, lease in some))
        at.own.ask(Method.LEASE_KEEP_ALIVE, [list(leases)])


def _locks_are_used(shape: str, at: Setting) -> Send:
    """List the locks and compact, both twice: the first compaction saves times that the second finds."""
    _take_locks(shape, 3_600, at)

    def send() -> int:
        size = 0
        for revision in (at.count(100_000), at.count(100_000) + 1):
            size += at.own.ask(Method.LOCKS, []) + at.own.ask(Method.LOCKS, [b"", LEASE])
            at.own.ask(Op.COMPACT, [revision])
        return size

    return send


def _locks_expire(shape: str, at: Setting) -> Send:
    _take_locks(shape, 15, at)

    def wait() -> int:
        while at.own.ask(Method.RANGE, [*ALL, 1]) and at.own.result[2]:
            time.sleep(0.5)
        return 0

    return wait


_OWN = ("coord",)
_WRITE = _set(b"z")
"""With it, a transaction goes through the log."""
_PARTS = [(b"k/%04d" % (8 * number), b"k/%04d" % (8 * number + 8)) for number in range(OPS)]
_UNEQUAL = [3, 3, ALL[0], None, None, None, b"other", None, ALL[1]]
"""A compare that holds for the value of each key, so that all are read."""
_TINY = ("compares", "unknown", "nested")

ROWS = [
    Row("puts-large", "empty", _calls("KV/Put", lambda at: [[b"a", bytes(BODY_BYTES)]] * at.count(40)), True),
    Row("puts-many", "empty", _calls("KV/Put", _small_puts), True),
    Row("put-long-key", "empty", _call("KV/Put", b"k" * BODY_BYTES, b"")),
    Row("txn-puts", "empty", _txn([_set(b"%d" % number, bytes(BODY_BYTES // OPS - 32)) for number in range(OPS)])),
    Row("txn-deep", "empty", _txn(_deep(OPS))),
    Row("txn-wide-puts", "empty", _wide(lambda number: _set(b"%x" % number)), True),
    Row("txn-wide-deletes", "empty", _wide(lambda number: [None, None, [b"%x" % number], None])),
    Row("txn-wide-many", "empty", _wide_crowd, True),
    *(Row(f"tiny-{kind}", "empty", _tiny(kind)) for kind in _TINY),
    Row("watches-many", "empty", _watched(None, 1, 20_000), True),
    Row("lease-expires", "empty", _lease_expires, True, apis=_OWN),
    Row("leases-grant", "empty", _own(Op.LEASE_GRANT, _leases), True, apis=_OWN),
    Row("leases-list", "empty", _after(_grant_leases, _call("Lease/LeaseLeases")), True),
    Row(
        "leases-renew", "empty",
        _after(_grant_leases, _own(Method.LEASE_KEEP_ALIVE, lambda at: [[[lease for _, lease in _leases(at)]]])),
        True, apis=_OWN,
    ),
    *(Row(f"locks-{shape}", "empty", partial(_locks_are_used, shape), True, apis=_OWN) for shape in _LOCKS),
    *(Row(f"locks-end-{shape}", "empty", partial(_locks_expire, shape), True, apis=_OWN) for shape in _LOCKS),
    Row("import", "empty", _import, True, apis=_OWN),
    *(Row(f"stranger-{kind}", "users", _tiny(kind)) for kind in _TINY),
    *(Row(f"user-{kind}", "users", _tiny(kind), user="app") for kind in _TINY),
    Row("grants-many", "users", _own(Op.ROLE_GRANT, lambda at: _grants(at, "app")), True, apis=_OWN),
    Row(
        "grants-used", "users",
        _after(lambda at: at.own.ask(Op.ROLE_GRANT, *_grants(at, "app")), _wide(lambda n: _set(b"k/0000000/%x" % n))),
        True, "app", _OWN,
    ),
    Row(
        "lease-keys-of-user", "users",
        _after(_lease_of_user, _calls("Lease/LeaseTimeToLive", lambda at: [[LEASE, True]] * 8)), True, "app",
    ),
    Row("users-list", "users", _after(_add_users, _call("Auth/UserList")), True, "root"),
    Row("txn-gets", "60MB", _txn([_get(*ALL)] * OPS)),
    Row("txn-put-gets", "60MB", _txn([_WRITE, *[_get(*ALL)] * (OPS - 1)])),
    Row("gets-many", "60MB", _calls("KV/Range", lambda at: [ALL] * 16)),
    Row("gets-of-one-key", "60MB", _calls("KV/Range", lambda at: [[b"k/0000000", b""]] * at.count(500))),
    Row("range-200MB", "200MB", _call("KV/Range", *ALL)),
    Row("range-200MB-sorted", "200MB", _call("KV/Range", *ALL, 1, 0, 2, 4)),
    Row("compares-200MB", "200MB", _txn([_WRITE], [_UNEQUAL] * OPS)),
    Row("history-200MB", "200MB", _watched(None, 4, start=1)),
    Row("delete-200MB", "200MB", _call("KV/DeleteRange", *ALL, True), True),
    Row("watch-200MB", "200MB", _watched([None, None, ALL, None], 4), True),
    Row("range-million", "million", _call("KV/Range", *ALL)),
    Row("range-million-keys", "million", _call("KV/Range", *ALL, 0, 0, 0, 0, False, True)),
    Row("range-million-sorted", "million", _call("KV/Range", *ALL, 10, 0, 2, 4)),
    Row("txn-counts", "million", _txn([_WRITE, *[_get(*ALL, 1)] * (OPS - 1)])),
    Row("txn-wide-gets", "million", _wide(lambda number: _get(b"k/%06d" % number, b"k/%06d" % (number + 1)))),
    Row("compares-million", "million", _txn([_WRITE], [_UNEQUAL] * OPS)),
    Row("lease-keys", "million", _call("Lease/LeaseTimeToLive", LEASE, True)),
    Row("hash", "million", _call("Maintenance/HashKV", 0), apis=_OWN),
    Row("quota-million", "million", _quota, True, apis=("coord",)),
    Row("lease-revoke", "million", _call("Lease/LeaseRevoke", LEASE), True),
    Row("delete-million", "million", _call("KV/DeleteRange", *ALL, False), True),
    Row("txn-deletes", "million", _txn([_delete(*part) for part in _PARTS]), True),
    Row("watch-million", "million", _watched([None, None, ALL, None], 1), True),
    Row("compact-million", "million", _compact, True, apis=_OWN),
]  # fmt: skip
