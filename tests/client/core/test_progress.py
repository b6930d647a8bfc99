"""Which calls get more time while a message arrives (S45)."""

from __future__ import annotations

import pytest

from coord.client.core.calls import Call, Connection
from coord.client.core.progress import prolong_arriving
from coord.client.endpoints import Endpoint
from coord.protocol.ops import Method, Op

LIST = Method.RANGE, [b"a", b"b"]
AS_USUAL = 11, 15
ASKS_ONCE = 13, 15
PROLONGED = 13, 17


def a_call(code, arguments, **more):
    """It was made at 10 s."""
    return Call(1, isinstance(code, Op), code, arguments, 5000, 15, None, timeout=5, attempt_deadline=11, **more)


def deadlines(call, now=12.5, partial_at=12, **more):
    prolong_arriving(Connection(Endpoint("n", 1), pending={1: call}, partial_at=partial_at, **more), now)
    return call.attempt_deadline, call.deadline


@pytest.mark.parametrize(
    ("code", "arguments", "alone", "beside_others"),
    [
        (*LIST, PROLONGED, PROLONGED),
        (Method.RANGE_PAGE, [b"a", b"b", 2], PROLONGED, PROLONGED),
        (Method.TXN, [], PROLONGED, PROLONGED),
        (Method.SNAPSHOT, [], PROLONGED, PROLONGED),
        (Method.RANGE, [b"a"], PROLONGED, AS_USUAL),
        (Method.RANGE, [b"a", b"b", 1], PROLONGED, AS_USUAL),
        (Method.RANGE, [b"a", b"b", 0, 0, 0, 0, False, False, True], PROLONGED, AS_USUAL),
        (Method.LEASE_KEEP_ALIVE, [[1]], AS_USUAL, AS_USUAL),
        (Op.TXN, [], ASKS_ONCE, AS_USUAL),
        (Op.PUT, [b"a", b"v", 0, True], ASKS_ONCE, AS_USUAL),
        (Op.PUT, [b"a", b"v", 7, False, True], AS_USUAL, AS_USUAL),
        (Op.DELETE_RANGE, [b"a", b"", True], ASKS_ONCE, AS_USUAL),
        (Op.LEASE_REVOKE, [1], AS_USUAL, AS_USUAL),
    ],
)
def test_it_depends_on_what_else_can_explain_the_bytes(code, arguments, alone, beside_others):
    assert deadlines(a_call(code, arguments)) == alone
    assert deadlines(a_call(code, arguments), late={2: a_call(*LIST)}) == beside_others
    assert deadlines(a_call(code, arguments), subscriptions={2: object()}) == beside_others


def test_old_bytes_and_repeated_refusals_prolong_nothing():
    assert deadlines(a_call(*LIST), now=13) == AS_USUAL
    assert deadlines(a_call(*LIST), now=10, partial_at=9.5) == AS_USUAL
    assert deadlines(a_call(*LIST, attempts=2)) == PROLONGED
    assert deadlines(a_call(*LIST, attempts=3)) == AS_USUAL
