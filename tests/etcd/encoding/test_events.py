"""The fast encoders of events and JSON pairs give the same bytes as the generic ones, with few calls."""

from __future__ import annotations

import sys
from collections.abc import Callable
from itertools import product
from types import SimpleNamespace
from typing import Any

import pytest

from coord.codec import encode
from coord.etcd.encoding.json import JsonEncoding
from coord.etcd.encoding.protobuf import ProtobufEncoding
from coord.etcd.encoding.varint import TAGGED_MAX, Tagged, varint
from coord.etcd.services.unary import key_value

NODE: Any = SimpleNamespace(context=(11, 2, 5), member_id=5)
ENCODINGS = [ProtobufEncoding(NODE), JsonEncoding(NODE)]
PUTS = [
    [key, create, create + later, version, lease, value]
    for key, create, later, version, lease, value in product(
        (b"\xff\xfe", b"k" * 200), (2, 1 << 50), (0, 200), (1, 300), (0, (1 << 63) - 1), (b"", b"\xfb", b"v" * 20_000)
    )
]
DELETE = [b"k", 0, 7, 0, 0, b""]


@pytest.mark.parametrize("encoding", ENCODINGS, ids=type)
def test_events_equal_those_of_the_generic_encoder(encoding: Any) -> None:
    events = [[0, put, before] for put in PUTS for before in (None, put)] + [[1, DELETE, None], [1, DELETE, PUTS[-1]]]
    generic = [[kind, key_value(record), before and key_value(before)] for kind, record, before in events]
    runs = [encoding.event_items(some) for some in (events[:1], events[1:7], events[7:])]
    assert list(encoding.events(9, [0, 300], runs)) == [
        encoding.write("WatchResponse", [encoding.header(9), watch_id, False, False, 0, "", False, generic])
        for watch_id in (0, 300)
    ]


@pytest.mark.parametrize("encoding", ENCODINGS, ids=type)
def test_pairs_equal_those_of_the_generic_encoder(encoding: Any) -> None:
    records = [*PUTS, DELETE, [b"k", 0, 7, 1, 0, b"v"], [b"k", 3, 7, 0, 0, b"v"]]
    assert encoding.pairs(map(encode, records)) == encoding.items("RangeResponse", 1, list(map(key_value, records)))


def python_calls(work: Callable[[], object]) -> int:
    events = []
    before = sys.getprofile()
    sys.setprofile(lambda frame, event, argument: events.append(event))
    try:
        work()
    finally:
        sys.setprofile(before)
    return events.count("call")


@pytest.mark.parametrize(("encoding", "calls_max"), [(ProtobufEncoding(NODE), 0), (JsonEncoding(NODE), 1)])
def test_an_event_takes_few_calls(encoding: Any, calls_max: int) -> None:
    def calls(count: int) -> int:
        return python_calls(lambda: encoding.event_items([[0, PUTS[1], None]] * count))

    calls(1)  # fills the caches
    calls(1)  # and again, in case one of them was full and has been emptied
    assert calls(101) - calls(1) <= calls_max * 100


def test_the_memory_for_encoded_numbers_is_limited() -> None:
    field = Tagged(b"\x20")
    for number in range(1, 3 * TAGGED_MAX + 1):
        assert field[number] == b"\x20" + varint(number)
    assert len(field) == TAGGED_MAX
