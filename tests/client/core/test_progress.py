"""Which calls get more time while a message arrives (S45)."""

from __future__ import annotations

import pytest

from coord.client.connection.endpoints import Endpoint
from coord.client.core.calls import Call, Connection
from coord.client.core.progress import note_sending, prolong_arriving, prolong_sending
from coord.codec import encode
from coord.protocol.client_protocol import first_reply_id
from coord.protocol.ops import Method, Op

LIST = Method.RANGE, [b"a", b"b"]
AS_USUAL = 11, 15
ASKS_ANOTHER = 11, 17
PROLONGED = 13, 17


def a_call(code, arguments, **more):
    """It was made at 10 s."""
    return Call(1, isinstance(code, Op), code, arguments, 5000, 15, None, timeout=5, attempt_deadline=11, **more)


def frame(number, kind=1):
    return encode([kind, 2**63, 2**63, 300, 0, [[number, 7, b"value"]]])


def deadlines(call, now=12.5, partial_at=12, start=None, **more):
    more["partial_start"] = start or frame(1)
    prolong_arriving(Connection(Endpoint("n", 1), pending={1: call}, partial_at=partial_at, **more), now)
    return call.attempt_deadline, call.deadline


@pytest.mark.parametrize(
    ("code", "arguments", "alone", "beside_others"),
    [
        (*LIST, PROLONGED, PROLONGED),
        (Method.RANGE_PAGE, [b"a", b"b", 2], PROLONGED, PROLONGED),
        (Method.TXN, [], PROLONGED, PROLONGED),
        (Method.SNAPSHOT, [], PROLONGED, PROLONGED),
        (Method.RANGE, [b"a"], PROLONGED, ASKS_ANOTHER),
        (Method.RANGE, [b"a", b"b", 1], PROLONGED, ASKS_ANOTHER),
        (Method.RANGE, [b"a", b"b", 0, 0, 0, 0, False, False, True], PROLONGED, ASKS_ANOTHER),
        (Method.LEASE_KEEP_ALIVE, [[1]], AS_USUAL, AS_USUAL),
        (Op.TXN, [], PROLONGED, ASKS_ANOTHER),
        (Op.PUT, [b"a", b"v", 0, True], PROLONGED, ASKS_ANOTHER),
        (Op.PUT, [b"a", b"v", 7, False, True], AS_USUAL, AS_USUAL),
        (Op.DELETE_RANGE, [b"a", b"", True], PROLONGED, ASKS_ANOTHER),
        (Op.LEASE_REVOKE, [1], AS_USUAL, AS_USUAL),
    ],
)
def test_it_depends_on_what_else_can_explain_the_bytes(code, arguments, alone, beside_others):
    assert deadlines(a_call(code, arguments)) == alone
    assert deadlines(a_call(code, arguments), start=frame(2), late={2: a_call(*LIST)}) == beside_others
    assert deadlines(a_call(code, arguments), start=frame(1, kind=2)) == beside_others
    assert deadlines(a_call(code, arguments), late={2: a_call(*LIST)}, subscriptions={3: object()}) == alone
    assert deadlines(a_call(code, arguments, is_shielded=True)) == AS_USUAL


def test_old_bytes_and_repeated_refusals_prolong_nothing():
    assert deadlines(a_call(*LIST), now=13) == AS_USUAL
    assert deadlines(a_call(*LIST), now=10, partial_at=9.5) == AS_USUAL
    assert deadlines(a_call(*LIST, attempts=2)) == PROLONGED
    assert deadlines(a_call(*LIST, attempts=3)) == AS_USUAL


def test_the_first_id_is_known_once_it_has_arrived_whole():
    start = frame(70_000)[:-7]
    assert first_reply_id(start) == 70_000
    assert {first_reply_id(start[:size]) for size in range(len(start))} == {None}


@pytest.mark.parametrize("sends", [1, 2])
def test_a_request_gets_more_time_only_until_the_node_has_it(sends):
    lone = a_call(Op.PUT, [b"k", bytes(5_000)], sends=sends)
    early, later, large, small, unsent = (a_call(Op.PUT, [], frame_bytes=size) for size in (5_000, 5_000, 5_000, 0, 0))
    sent = [lone, early, later, large, small, a_call(Op.LEASE_REVOKE, [1])]
    connection = Connection(Endpoint("n", 1), pending=dict(enumerate(sent)))
    for now, open_ids in ((11, [1]), (11.5, [1, 2]), (12, [1, 2])):
        note_sending(connection, open_ids, now)
    prolong_sending(connection, [unsent])
    found = [(call.attempt_deadline, call.deadline) for call in sent]
    assert found == [PROLONGED, AS_USUAL, (12, 16), PROLONGED, ASKS_ANOTHER, AS_USUAL]
    assert (unsent.attempt_deadline, unsent.deadline) == (AS_USUAL if sends > 1 else ASKS_ANOTHER)
