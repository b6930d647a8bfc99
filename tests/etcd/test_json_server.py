"""The JSON gateway's HTTP/1.1 parser without a socket, for any input in any chunks."""

from __future__ import annotations

import json
from contextlib import suppress
from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.errors import DecodeError, InvalidArgument
from coord.etcd.encoding.json import JsonEncoding, ObjectSplitter
from coord.etcd.encoding.schema import MESSAGES
from coord.etcd.json_server import JsonServer
from coord.limits import TXN_DEPTH_MAX
from coord.transport.http2.events import Called, Event, HalfClosed, Message
from tests.server.fake_node import FakeNode

KEEP_ALIVE = (
    b"POST /v3/lease/keepalive HTTP/1.1\r\nHost: n1\r\nTransfer-Encoding: chunked\r\n\r\n"
    b'15\r\n{"ID":"1"} {"ID":"}"}\r\n0\r\n\r\n'
)
TEXTS = st.text(alphabet='{}"\\ a')


def joined(cuts: list[int], data: bytes) -> tuple[list[Event], JsonServer]:
    server = JsonServer(1000, lambda request: None)
    events: list[Event] = []
    places = sorted({0, len(data), *(cut % len(data) for cut in cuts)})
    for start, end in pairwise(places):
        events += server.receive(data[start:end])
    return events, server


@given(st.lists(st.integers(0, 200)))
def test_it_does_not_matter_how_a_request_is_split(cuts: list[int]) -> None:
    events, _ = joined(cuts, KEEP_ALIVE)
    assert [type(event) for event in events] == [Called, Message, Message, HalfClosed]
    assert [event.data for event in events if type(event) is Message] == [b'{"ID":"1"}', b' {"ID":"}"}']


@given(st.lists(TEXTS, min_size=1), st.integers(1, 9))
def test_consecutive_objects_are_split_whatever_their_strings_hold(texts: list[str], size: int) -> None:
    objects = [{"a": text, "b": {"c": [{}]}} for text in texts]
    data = "\n".join(map(json.dumps, objects)).encode()
    chunks = ObjectSplitter()
    found = [chunk for at in range(0, len(data), size) for chunk in chunks.feed(data[at : at + size])]
    assert list(map(json.loads, found)) == objects
    assert not chunks.rest()


@given(
    st.binary()
    | st.tuples(st.just(KEEP_ALIVE), st.integers(0, 150), st.binary(max_size=4)).map(
        lambda parts: parts[0][: parts[1]] + parts[2] + parts[0][parts[1] + len(parts[2]) :]
    )
)
def test_any_bytes_are_requests_or_are_answered(data: bytes) -> None:
    server = JsonServer(1000, lambda request: None)
    for event in server.receive(data):
        if type(event) is Called:
            server.finish(event.stream, 3, "no")
    server.receive(b"")
    assert all(isinstance(chunk, bytes) for chunk in server.data_to_send())


ANYTHING = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | TEXTS,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from([field.name for fields in MESSAGES.values() for field in fields]), inner)
    ),
)


@pytest.mark.slow
@given(st.sampled_from(sorted(MESSAGES)), ANYTHING)
def test_any_json_decodes_or_raises_a_decode_error(name: str, value: object) -> None:
    with suppress(DecodeError):
        assert len(JsonEncoding(FakeNode()).read(name, json.dumps(value).encode())) == len(MESSAGES[name])


def test_a_message_is_read_as_it_was_written() -> None:
    encoding = JsonEncoding(FakeNode())
    values = [
        [[0, 1, b"k", 2, None, None, None, None, b""]],
        [[None, [b"k", b"\xff\xfe", 3, True, False, False], None, None]],
        [],
    ]
    assert encoding.read("TxnRequest", encoding.write("TxnRequest", values)) == values


def test_transaction_nesting_is_bounded() -> None:
    deep = '{"success":[{"request_txn":' * TXN_DEPTH_MAX + '{"success":[{"request_put":{}}]}' + "}]}" * TXN_DEPTH_MAX
    with pytest.raises(
        InvalidArgument, match=f"nested too deeply; transactions can have at most {TXN_DEPTH_MAX} levels"
    ):
        JsonEncoding(FakeNode()).read("TxnRequest", deep.encode())


def test_an_incomplete_http_head_waits_for_the_rest() -> None:
    server = JsonServer(1000, lambda request: None)
    server.finish(server.receive(KEEP_ALIVE + KEEP_ALIVE[:20])[0].stream)
    assert server.has_more
    assert not server.receive(b"")
    assert not server.has_more, "the connection would ask forever, and the node would do nothing else"
    assert type(server.receive(KEEP_ALIVE[20:])[0]) is Called


def test_the_answer_to_head_has_no_body() -> None:
    server = JsonServer(1000, lambda request: None)
    server.receive(b"HEAD /v3/kv/range HTTP/1.1\r\nHost: n1\r\n\r\n")
    (answer,) = server.data_to_send()
    assert answer.startswith(b"HTTP/1.1 501")
    assert answer.endswith(b"\r\n\r\n")
