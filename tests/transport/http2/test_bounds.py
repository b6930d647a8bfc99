"""The limits for a client, and the answers beyond them. Other streams go on where possible."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from coord.limits import (
    HTTP2_CANCELLED_MAX,
    HTTP2_HEADER_BLOCK_BYTES_MAX,
    HTTP2_HEADER_BYTES_MAX,
    HTTP2_IDLE_FRAMES_MAX,
    HTTP2_UNREAD_BYTES_MAX,
    REQUESTS_OPEN_PER_CONNECTION,
    SEND_BUFFER_HARD_BYTES,
)
from coord.transport.http2 import Called, Cancelled, Ended, HalfClosed, Http2Server, Message
from coord.transport.http2.events import Body, TooLarge
from coord.transport.http2.frames import (
    CONTINUATION,
    DATA,
    ENHANCE_YOUR_CALM,
    HEADERS,
    PING,
    PRIORITY,
    RST_STREAM,
    SETTINGS,
    frame,
    reset,
)
from tests.transport.http2.helpers import CALL, Client, call_frame, called, greeted, literal, prefixed


def test_message_that_is_too_large_ends_its_stream_alone_and_at_once() -> None:
    client = Client(Http2Server(message_bytes_max=2_097_152))
    stream = client.call(end=False)
    other = client.call(end=False)
    client.exchange()
    client.send(stream, b"\0" + (3_000_010).to_bytes(4, "big"))
    assert client.exchange() == [TooLarge(stream), Cancelled(stream)]
    answer = client.answers[stream]
    assert answer.status == ("8", "grpc: received message larger than max (3000010 vs. 2097152)")
    assert (answer.is_ended, answer.reset_code) == (True, 0)
    client.send(other, prefixed(bytes(2_097_152)), end=True)
    assert client.exchange() == [Message(other, bytes(2_097_152)), HalfClosed(other)]


def test_other_compressions_than_gzip_are_refused_as_etcd_refuses_them() -> None:
    client = Client()
    announced = client.call(b"", grpc_encoding="snappy")
    unannounced = client.call(end=False, grpc_encoding="identity")
    client.send(unannounced, b"\1" + prefixed(b"")[1:])
    assert [type(event) for event in client.exchange()] == [Called, Cancelled]
    text = 'grpc: Decompressor is not installed for grpc-encoding "snappy"'
    assert client.answers[announced].status == ("12", text)
    text = "grpc: compressed flag set with identity or empty encoding"
    assert client.answers[unannounced].status == ("13", text)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("headers", "http_status", "status"),
    [
        ({"content-type": "application/json", "cookie": "x" * 9_000}, "431", "8"),
        ({":method": "GET"}, "405", "13"),
        ({"grpc-timeout": "123456789S"}, "400", "13"),
        ({"grpc-timeout": "5s"}, "400", "13"),
        ({"grpc-timeout": "-5S"}, "400", "13"),
        ({"token": "x" * HTTP2_HEADER_BYTES_MAX}, "200", "8"),
    ],
)
def test_call_with_invalid_headers_is_answered_without_an_event(
    headers: dict[str, str], http_status: str, status: str
) -> None:
    client = Client()
    stream = client.call(b"", **headers)
    assert client.exchange() == []
    assert (client.answers[stream].headers[":status"], client.answers[stream].status[0]) == (http_status, status)
    assert client.server.open_count == 0
    client.call(b"")
    assert called(client.exchange())


@pytest.mark.parametrize("content_type", ["application/grpc+proto", "application/grpc;charset=utf-8"])
def test_answer_has_the_content_type_of_the_call(content_type: str) -> None:
    client = Client()
    stream = client.call(b"", content_type=content_type)
    client.exchange()
    client.server.answer(stream, b"")
    client.exchange()
    assert client.answers[stream].headers["content-type"] == content_type


MALFORMED = {
    "connection": [("connection", "close")],
    "te": [("te", "trailers, deflate")],
    "line break": [("token", "a\r\nb")],
    "upper case": [("Token", "x")],
    "pseudo-header behind others": [(":authority", "again")],
}


@pytest.mark.parametrize("fields", MALFORMED.values(), ids=MALFORMED)
def test_headers_that_http2_forbids_reset_their_stream(fields: list[tuple[str, str]]) -> None:
    server = greeted(Http2Server())
    assert server.receive(call_frame(1, 5, CALL + literal(fields))) == []
    assert server.data_to_send() == [reset(1, 1)]
    assert called(server.receive(call_frame(3, 5)))


def test_streams_beyond_the_limit_are_refused_so_that_clients_try_again() -> None:
    server = greeted(Http2Server())
    last = 2 * REQUESTS_OPEN_PER_CONNECTION - 1
    events = server.receive(b"".join(call_frame(stream) for stream in range(1, last + 4, 2)))
    assert len(events) == server.open_count == REQUESTS_OPEN_PER_CONNECTION
    assert server.data_to_send() == [reset(last + 2, 7)]
    server.finish(1)
    assert called(server.receive(call_frame(last + 4)))


def test_messages_that_never_end_do_not_fill_the_memory() -> None:
    server = greeted(Http2Server())
    size = 2_000_000
    part = prefixed(bytes(size))[:16_384]
    events = []
    for stream in range(1, 2 * HTTP2_UNREAD_BYTES_MAX // size, 2):
        events = server.receive(call_frame(stream) + frame(DATA, 0, stream, part) * (size // len(part)))
        server.data_to_send()
    assert [type(event) for event in events] == [Called]
    stream += 2
    rest = server.receive(call_frame(stream) + frame(DATA, 0, stream, part) * (size // len(part)))
    rest += server.receive(call_frame(stream + 2) + frame(DATA, 0, stream + 2, part) * (size // len(part)))
    assert Cancelled(stream) in rest or Cancelled(stream + 2) in rest
    assert b"grpc-status\x018" in b"".join(server.data_to_send())
    # A call that ends gives its memory back.
    server.receive(reset(1, 8))
    assert called(server.receive(call_frame(stream + 4)))


@pytest.mark.slow
def test_an_incomplete_message_is_dropped_with_its_stream() -> None:
    server = greeted(Http2Server())
    data = prefixed(b"question") + prefixed(bytes(100_000))[:16_000]
    for number in range(2 * HTTP2_UNREAD_BYTES_MAX // 16_000 + 2):
        stream = 2 * number + 1
        events = server.receive(call_frame(stream) + frame(DATA, 0, stream, data))
        assert [type(event) for event in events] == [Called, Message]
        if number % 2:
            server.answer(stream, b"answer")
        else:
            server.finish(stream, 3, "no")
        server.data_to_send()


@pytest.mark.slow
def test_answers_that_nobody_reads_do_not_fill_the_memory() -> None:
    client = Client(reads=False)
    streams = [client.call(b"", end=False) for _ in range(4)]
    client.exchange()
    half = bytes(SEND_BUFFER_HARD_BYTES // 2 + 100_000)
    for stream in streams:
        client.server.send(stream, half)
    assert client.server.buffered_bytes < 2 * len(half) + 10_000
    assert [client.server.is_open(stream) for stream in streams] == [True, True, False, False]
    assert client.server.receive(b"") == [Cancelled(stream) for stream in streams[2:]]
    client.exchange()
    assert client.answers[streams[2]].status[0] == "8"


def ping(_: int) -> bytes:
    return frame(PING, 0, 0, bytes(8))


IDLE: dict[str, tuple[Callable[[int], bytes], str]] = {
    "pings": (ping, "too_many_pings"),
    "settings": (lambda _: frame(SETTINGS, 0, 0), "too many SETTINGS frames"),
    "empty data": (lambda _: frame(DATA, 0, 1), "too many empty frames"),
    "padding": (lambda _: frame(DATA, 8, 1, b"\x03abc"), "too many empty frames"),
    "priorities": (lambda _: frame(PRIORITY, 0, 1, bytes(5)), "too many PRIORITY frames"),
    "unknown frames": (lambda _: frame(0x77, 0, 1), "too many unknown frames"),
}


@pytest.mark.parametrize(("idle", "reason"), IDLE.values(), ids=IDLE)
def test_idle_frames_are_bounded_between_answers_and_ticks(idle: Callable[[int], bytes], reason: str) -> None:
    server = greeted(Http2Server())
    server.receive(call_frame(1) + call_frame(3) + call_frame(5))
    many = b"".join(map(idle, range(HTTP2_IDLE_FRAMES_MAX // 2)))
    for _ in range(3):
        assert server.receive(many) == []
        server.tick()
    assert server.receive(many) == []
    server.send(3, b"an event")
    assert server.receive(many) == []
    server.answer(3, b"an answer")
    server.data_to_send()
    assert server.receive(many * 3) == [Ended(reason)]
    assert server.data_to_send()[-1].endswith(ENHANCE_YOUR_CALM.to_bytes(4, "big") + reason.encode())
    assert not server.is_open(1)
    server.answer(1, b"nobody gets this")
    assert server.data_to_send() == []


@pytest.mark.slow
def test_a_flood_of_cancelled_calls_closes_the_connection() -> None:
    server = greeted(Http2Server())
    stream = 1
    ended = False
    for _ in range(HTTP2_CANCELLED_MAX // 1_000 + 1):
        data = b"".join(call_frame(number, 5) + reset(number, 8) for number in range(stream, stream + 2_000, 2))
        stream += 2_000
        events = server.receive(data)
        server.answer(stream - 2, b"")  # too late, so it does not count as progress
        ended = isinstance(events[-1], Ended)
        assert server.open_count == 0
    assert ended


def test_all_calls_that_can_be_open_can_be_cancelled_together() -> None:
    server = greeted(Http2Server())
    streams = range(1, 2 * REQUESTS_OPEN_PER_CONNECTION, 2)
    server.receive(b"".join(call_frame(stream, 5) for stream in streams))
    events = server.receive(b"".join(reset(stream, 8) for stream in streams))
    assert events == [Cancelled(stream) for stream in streams]


@pytest.mark.parametrize("size", [0, 100, 16_384])
def test_header_block_that_never_ends_ends_the_connection(size: int) -> None:
    server = greeted(Http2Server())
    events = server.receive(frame(HEADERS, 0, 1, CALL))
    chunks = 0
    while not events:
        events = server.receive(frame(CONTINUATION, 0, 1, bytes(size)))
        chunks += 1
        assert chunks < 2_000
    assert [type(event) for event in events] == [Ended]
    assert chunks * size <= HTTP2_HEADER_BLOCK_BYTES_MAX + size


def test_an_hpack_bomb_is_refused() -> None:
    server = greeted(Http2Server())
    remembered = b"\x40\x01x\x7f\xa1\x1e" + bytes(4_000)  # 4000 bytes long
    block = CALL + remembered + b"\xbe" * 1_000
    assert server.receive(call_frame(1, 5, block)) == []
    assert b"grpc-status\x018" in b"".join(server.data_to_send())
    [ended] = server.receive(call_frame(3, 5, CALL + b"\xbe" * 3_000))
    assert isinstance(ended, Ended)


BROKEN = {
    "frame that is too large": b"\x00\x40\x01\x00\x00\x00\x00\x00\x01",
    "data of a stream that was never opened": frame(DATA, 0, 5, b""),
    "data of no stream": frame(DATA, 0, 0, b""),
    "cancelling what was never opened": reset(7, 8),
    "stream below the last": call_frame(3) + call_frame(1),
    "stream that depends on itself": frame(PRIORITY, 0, 1, b"\0\0\0\1\0"),
    "even stream": call_frame(2),
    "call on no stream": call_frame(0),
    "continuation of nothing": frame(CONTINUATION, 4, 1, b""),
    "frame amid a header block": frame(HEADERS, 0, 1, CALL) + ping(0),
    "block of another stream": frame(HEADERS, 0, 1, CALL) + frame(CONTINUATION, 4, 3, b""),
    "padding longer than the frame": call_frame(1) + frame(DATA, 8, 1, b"\x09ab"),
    "padding without room": call_frame(1) + frame(DATA, 8, 1, b""),
    "reset of three bytes": call_frame(1) + frame(RST_STREAM, 0, 1, b"abc"),
    "ping of a stream": frame(PING, 0, 1, bytes(8)),
    "ping of seven bytes": frame(PING, 0, 0, bytes(7)),
    "settings of a stream": frame(SETTINGS, 0, 1),
    "settings of seven bytes": frame(SETTINGS, 0, 0, bytes(7)),
    "settings with a huge window": frame(SETTINGS, 0, 0, b"\0\x04\xff\xff\xff\xff"),
    "settings with push": frame(SETTINGS, 0, 0, b"\0\x02\0\0\0\x02"),
    "settings with small frames": frame(SETTINGS, 0, 0, b"\0\x05\0\0\x3f\xff"),
    "goaway of a stream": frame(7, 0, 1, bytes(8)),
    "window larger than can be": frame(8, 0, 0, b"\x7f\xff\xff\xff"),
    "window of nothing": frame(8, 0, 0, bytes(4)),
    "push": frame(5, 4, 1, bytes(4)),
    "field that the table does not have": call_frame(1, 4, b"\xbe"),
    "field 0": call_frame(1, 4, b"\x80"),
    "string that is cut": call_frame(1, 4, CALL[:-1]),
    "number that is too large": call_frame(1, 4, b"\xff\xff\xff\xff\xff\xff\x01"),
    "Huffman code of nothing": call_frame(1, 4, b"\x00\x84\xff\xff\xff\xff\x00"),
    "Huffman code with long padding": call_frame(1, 4, b"\x00\x82\x07\xff\x00"),
    "header table that is too large": call_frame(1, 4, b"\x3f\xe2\x1f"),
}


@pytest.mark.parametrize("data", BROKEN.values(), ids=BROKEN)
def test_broken_frames_end_the_connection_with_a_reason(data: bytes) -> None:
    server = greeted(Http2Server())
    ended = server.receive(data)[-1]
    assert isinstance(ended, Ended)
    assert ended.reason.encode() in server.data_to_send()[-1]


WRONG_ON_ONE_STREAM = {
    "data behind the end": (frame(DATA, 0, 1, b""), 5),
    "trailers behind the end": (call_frame(1, 5), 5),
    "trailers with pseudo-headers": (call_frame(3, 5), 1),
    "second headers that are no trailers": (call_frame(3, 4), 1),
    "window of nothing": (frame(8, 0, 1, bytes(4)), 1),
    "window larger than can be": (frame(8, 0, 1, b"\x7f\xff\xff\xff"), 3),
}


@pytest.mark.parametrize(("data", "code"), WRONG_ON_ONE_STREAM.values(), ids=WRONG_ON_ONE_STREAM)
def test_frames_that_are_wrong_on_one_stream_reset_it_alone(data: bytes, code: int) -> None:
    server = greeted(Http2Server())
    server.receive(call_frame(1, 5) + call_frame(3, 4) + call_frame(5, 5))
    [cancelled] = server.receive(data)
    assert isinstance(cancelled, Cancelled)
    assert server.data_to_send() == [reset(cancelled.stream, code)]
    assert server.open_count == 2


def test_message_that_is_cut_by_the_end_of_its_stream_is_refused() -> None:
    client = Client()
    stream = client.call(end=False)
    client.send(stream, prefixed(b"whole") + prefixed(b"cut")[:-1], end=True)
    assert client.exchange()[1:] == [Message(stream, b"whole"), Cancelled(stream)]
    assert client.answers[stream].status == ("13", "the client closed the stream in the middle of a gRPC message")


@pytest.mark.parametrize("late", [frame(DATA, 0, 1, b"x"), call_frame(1, 5, b"")], ids=["data", "trailers"])
def test_a_client_learns_that_its_stream_is_closed(late: bytes) -> None:
    server = greeted(Http2Server())
    server.receive(call_frame(1, 5))
    server.finish(1)
    server.data_to_send()
    assert server.receive(late) == []
    assert server.data_to_send() == [reset(1, 5)]


def test_headers_that_depend_on_their_own_stream_reset_it() -> None:
    server = greeted(Http2Server())
    assert server.receive(call_frame(1, 0x25, b"\0\0\0\1\0" + CALL)) == []
    assert server.data_to_send() == [reset(1, 1)]


@pytest.mark.parametrize("length", ["1", "3", "two"])
def test_a_body_must_have_the_announced_length(length: str) -> None:
    server = greeted(Http2Server())
    block = literal({":method": "POST", ":scheme": "http", ":path": "/", "content-length": length}.items())
    events = server.receive(call_frame(1, 4, block) + frame(DATA, 1, 1, b"ab"))
    assert not [event for event in events if isinstance(event, Body) and event.is_last]
    assert server.data_to_send()[0].startswith(reset(1, 1))
