"""The fast path allows nothing that the full check refuses. Members that use different ones must agree (S15)."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import Any

import pytest

from coord.errors import PermissionDenied
from coord.mvcc.auth.store import AuthStore
from coord.mvcc.leases.table import LeaseTable
from coord.mvcc.slicing import run
from coord.protocol.ops import Op
from simulators.stores.memory_backend import MemoryBackend

KEYS = (b"\0", b"a", b"b", b"b/", b"c", b"d", b"\xff" * 9)
ENDS = (b"", *KEYS)
GRANTS = ((), (b"b", b""), (b"b", b"c"), (b"b", b"\0"), (b"\0", b"\0"), (b"\0", b"c"))


def requests() -> Iterator[tuple[int, list[Any]]]:
    for key, end in product(KEYS, ENDS):
        yield Op.RANGE, [key, end]
        yield Op.DELETE_RANGE, [key, end]
        yield Op.TXN, [[[1, 0, key, 0, end]], [], []]
    for key, flags in product(KEYS, product((False, True), repeat=3)):
        yield Op.DELETE_RANGE, [key]
        yield Op.TXN, [[[1, 0, key, 0]], [], [[Op.PUT, [key, b"", 0, *flags]]]]
        for length in range(2, 7):
            yield Op.PUT, [key, b"", 0, *flags][:length]


def state(reads: tuple[bytes, ...], writes: tuple[bytes, ...]) -> AuthStore:
    auth = AuthStore(MemoryBackend(), LeaseTable())
    run(auth.change(Op.USER_ADD, ["ann", ""]))
    for kind, keys in enumerate((reads, writes)):
        run(auth.change(Op.ROLE_ADD, [str(kind)]))
        run(auth.change(Op.USER_GRANT, ["ann", str(kind)]))
        if keys:
            run(auth.change(Op.ROLE_GRANT, [str(kind), kind, *keys]))
    return auth


def is_allowed(auth: AuthStore, op: int, arguments: list[Any]) -> bool:
    try:
        auth.check("ann", op, arguments)
    except PermissionDenied:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize(("reads", "writes"), list(product(GRANTS, repeat=2)))
def test_the_first_permission_check_of_a_user_equals_later_ones(
    reads: tuple[bytes, ...], writes: tuple[bytes, ...]
) -> None:
    for op, arguments in requests():
        auth = state(reads, writes)
        assert is_allowed(auth, op, arguments) == is_allowed(auth, op, arguments), (op, arguments)
    start, end = auth.gets["ann"]
    assert not start <= b"" < end, "a read that is no plain get has this key"
    assert all(is_allowed(state(reads, writes), Op.RANGE, [key]) for key in KEYS if start <= key < end)
