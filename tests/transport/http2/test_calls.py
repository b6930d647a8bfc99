"""Calls of every kind, between the HTTP/2 server and a client on the package `h2`."""

from __future__ import annotations

import os
from itertools import chain

import pytest
from h2.events import DataReceived

from coord.transport.http2 import Called, Cancelled, Ended, HalfClosed, Http2Server, Message
from coord.transport.http2.frames import (
    CONTINUATION,
    DATA,
    FRAME_BYTES_MAX,
    GOAWAY,
    HEADERS,
    PRIORITY,
    RST_STREAM,
    frame,
)
from coord.transport.http2.output import LATE_FRAME_BYTES, TAKEN_BYTES
from coord.transport.http2.server import BANDWIDTH_PING
from tests.transport.http2.helpers import CALL, HEADERS_OF_CALL, Client, call_frame, greeted, prefixed


def test_unary_call_is_reported_whole_and_answered_in_one_chunk() -> None:
    client = Client()
    stream = client.call(b"question", token="secret", hasleader="true")
    called, message, half_closed = client.exchange()
    metadata = {name: value for name, value in HEADERS_OF_CALL.items() if name[1:] not in ("method", "scheme", "path")}
    metadata |= {"token": "secret", "hasleader": "true"}
    assert called == Called(stream, "/etcdserverpb.KV/Put", metadata, None, "application/grpc")
    assert (message, half_closed) == (Message(stream, b"question"), HalfClosed(stream))
    assert client.server.is_open(stream)
    client.server.answer(stream, b"answer")
    assert not client.server.is_open(stream)
    assert client.server.buffered_bytes > 0
    client.exchange()
    answer = client.answers[stream]
    assert answer.headers == {":status": "200", "content-type": "application/grpc", "grpc-status": "0"}
    assert (answer.data, answer.is_ended, answer.reset_code) == (prefixed(b"answer"), True, None)
    assert (client.server.buffered_bytes, client.server.open_count) == (0, 0)


def test_answers_to_all_calls_that_came_together_leave_in_one_chunk() -> None:
    client = Client()
    streams = [client.call(b"%d" % number) for number in range(100)]
    events = client.server.receive(client.machine.data_to_send())
    assert [event for event in events if isinstance(event, Message)] == [
        Message(stream, b"%d" % number) for number, stream in enumerate(streams)
    ]
    for stream in reversed(streams):
        client.server.answer(stream, b"to %d" % stream)
    [chunk] = client.server.data_to_send()
    for event in client.machine.receive_data(chunk):
        client.on_event(event)
    assert [client.answers[stream].data for stream in streams] == [prefixed(b"to %d" % stream) for stream in streams]


def test_equal_headers_are_decoded_once_and_share_their_metadata() -> None:
    client = Client()
    for _ in range(3):
        client.call(b"")
        client.call(b"", **{":path": "/etcdserverpb.KV/Range"})
        client.call(b"", grpc_timeout=f"{len(client.events)}m")
    client.exchange()
    calls = [event for event in client.events if isinstance(event, Called)]
    assert [call.path.rpartition("/")[2] for call in calls] == ["Put", "Range", "Put"] * 3
    assert calls[0].metadata is calls[3].metadata is calls[2].metadata is calls[8].metadata


@pytest.mark.parametrize(
    ("text", "timeout_ms"),
    [("5S", 5_000), ("4999931u", 5_000), ("1n", 1), ("0m", 0), ("99999999H", 99999999 * 3_600_000), ("2M", 120_000)],
)
def test_timeouts_are_whole_milliseconds_and_never_too_short(text: str, timeout_ms: int) -> None:
    client = Client()
    client.call(b"", grpc_timeout=text)
    called = client.exchange()[0]
    assert isinstance(called, Called)
    assert called.timeout_ms == timeout_ms
    assert "grpc-timeout" not in called.metadata


def test_stream_carries_messages_both_ways_until_both_sides_are_done() -> None:
    client = Client()
    stream = client.call(b"one", b"two", end=False)
    assert client.exchange()[1:] == [Message(stream, b"one"), Message(stream, b"two")]
    client.server.send(stream, b"1")
    client.server.send(stream, b"2")
    client.exchange()
    assert client.answers[stream].data == prefixed(b"1") + prefixed(b"2")
    client.send(stream, prefixed(b"three"), end=True)
    assert client.exchange() == [Message(stream, b"three"), HalfClosed(stream)]
    client.server.send(stream, b"3")
    client.server.finish(stream)
    client.server.finish(stream, 13, "twice")
    client.server.send(stream, b"too late")
    client.server.answer(stream, b"too late")
    client.exchange()
    answer = client.answers[stream]
    assert (answer.data[-1:], answer.status, answer.reset_code) == (b"3", ("0", ""), None)


def test_an_answer_before_the_end_of_the_request_stops_the_client() -> None:
    client = Client()
    stream = client.call(b"one", end=False)
    client.exchange()
    client.server.finish(stream, 14, "etcdserver: no leader")
    client.exchange()
    answer = client.answers[stream]
    assert (answer.status, answer.is_ended, answer.reset_code) == (("14", "etcdserver: no leader"), True, 0)
    # Frames that the client sent before it knew are no error.
    late = (
        frame(DATA, 0, stream, prefixed(b"late")) + call_frame(stream, 5, b"") + frame(RST_STREAM, 0, stream, bytes(4))
    )
    assert client.server.receive(late) == []


def test_error_without_messages_is_trailers_alone_with_its_text_encoded() -> None:
    client = Client()
    stream = client.call(b"")
    client.exchange()
    client.server.finish(stream, 3, "100 % Grüße\n" + "x" * 10_000)
    client.exchange()
    answer = client.answers[stream]
    assert answer.headers[":status"] == "200"
    code, text = answer.status
    assert (code, text[:30]) == ("3", "100 %25 Gr%C3%BC%C3%9Fe%0Axxxx")
    assert len(text) == 4_096


def test_messages_may_be_cut_anywhere() -> None:
    client = Client()
    stream = client.call(end=False)
    messages = [b"", b"a", b"", b"bc" * 20_000, b"", b"d"]
    data = b"".join(map(prefixed, messages))
    for at, size in [(0, 3), (3, 2), (5, 1), (6, 11), (17, 1), (18, len(data))]:
        client.send(stream, data[at : at + size])
    assert client.exchange()[1:] == [Message(stream, message) for message in messages]


def test_large_answers_wait_for_the_client_and_hold_up_nobody() -> None:
    client = Client(reads=False)
    content = os.urandom(3_000_000)
    slow = client.call(b"slow")
    other = client.call(b"other", end=False)
    small = client.call(b"small")
    client.exchange()
    client.server.answer(slow, content)
    client.server.send(other, content)
    client.server.finish(other)
    assert client.server.waiting_bytes(slow) == len(content) + 5
    assert not client.server.is_open(other)
    client.exchange()
    assert client.server.buffered_bytes == 2 * (len(content) + 5) - 65_535
    # Both streams had their turns. The connection's window is full until the client reads.
    assert min(len(client.answers[stream].data) for stream in (slow, other)) > 16_000
    client.server.answer(small, b"quick")
    client.machine.increment_flow_control_window(10_000_000)
    client.exchange()
    assert client.answers[small].data == prefixed(b"quick")
    assert len(client.answers[slow].data) == len(client.answers[other].data) == 65_535
    for stream in (slow, other):
        client.machine.increment_flow_control_window(10_000_000, stream)
    client.exchange()
    for stream in (slow, other):
        assert (client.answers[stream].data, client.answers[stream].status) == (prefixed(content), ("0", ""))
    assert (client.server.buffered_bytes, client.server.open_count) == (0, 0)


@pytest.mark.parametrize("size", [FRAME_BYTES_MAX + 1, 3 * FRAME_BYTES_MAX, TAKEN_BYTES, 3 * TAKEN_BYTES + 1])
def test_a_lone_stream_gets_full_frames_and_leaves_room_for_newer_answers(size: int) -> None:
    client = Client(reads=False)
    content = os.urandom(size)
    stream = client.call(b"")
    for number in None, stream:
        client.machine.increment_flow_control_window(10_000_000, number)
    client.exchange()
    client.server.send_part(stream, content)
    writes: list[list[bytes]] = []
    while chunks := client.server.data_to_send():
        writes.append([event.data for event in client.machine.receive_data(*chunks) if isinstance(event, DataReceived)])
    assert len(writes) == -(-size // TAKEN_BYTES)
    assert list(chain(*writes)) == [content[at : at + FRAME_BYTES_MAX] for at in range(0, size, FRAME_BYTES_MAX)]


def test_a_changed_initial_window_applies_to_open_streams() -> None:
    client = Client()
    stream = client.call(b"")
    client.machine.update_settings({4: 10})  # SETTINGS_INITIAL_WINDOW_SIZE
    client.exchange()
    client.reads = False
    client.server.answer(stream, bytes(20))
    client.exchange()
    assert len(client.answers[stream].data) == 10
    client.machine.update_settings({4: 0})
    client.exchange()
    client.machine.update_settings({4: 24})
    client.exchange()
    assert (len(client.answers[stream].data), client.answers[stream].is_ended) == (24, False)
    client.machine.update_settings({4: 25})
    client.exchange()
    assert (len(client.answers[stream].data), client.answers[stream].is_ended) == (25, True)


def test_client_that_wants_a_smaller_header_table_is_obeyed() -> None:
    client = Client()
    client.machine.update_settings({1: 0})  # SETTINGS_HEADER_TABLE_SIZE
    client.exchange()
    for _ in range(2):
        stream = client.call(b"")
        client.exchange()
        client.server.answer(stream, b"yes")
        client.exchange()
        assert client.answers[stream].data == prefixed(b"yes")


def test_cancelled_stream_is_reported_and_sends_nothing_more() -> None:
    client = Client(reads=False)
    stream = client.call(b"question", end=False)
    client.exchange()
    client.server.send(stream, bytes(100_000))
    client.exchange()
    client.machine.reset_stream(stream, 8)
    assert client.exchange() == [Cancelled(stream)]
    assert (client.server.is_open(stream), client.server.buffered_bytes) == (False, 0)
    client.server.send(stream, b"more")
    client.server.answer(stream, b"more")
    client.server.finish(stream)
    assert client.server.data_to_send() == []


def test_stream_that_is_finished_and_still_sending_can_be_cancelled_without_an_event() -> None:
    client = Client(reads=False)
    stream = client.call(b"question")
    client.exchange()
    client.server.answer(stream, bytes(100_000))
    client.exchange()
    client.machine.reset_stream(stream, 8)
    assert client.exchange() == []
    assert (client.server.open_count, client.server.buffered_bytes) == (0, 0)


def test_frames_with_padding_priority_and_continuation_are_read() -> None:
    server = greeted(Http2Server())
    block = b"\x03" + b"\0\0\0\0\x10" + CALL[:9] + b"pad"
    data = frame(HEADERS, 0x28, 1, block)
    data += frame(CONTINUATION, 0, 1, CALL[9:30]) + frame(CONTINUATION, 4, 1, CALL[30:])
    data += frame(PRIORITY, 0, 3, bytes(5)) + frame(DATA, 0x8, 1, b"\x02" + prefixed(b"one") + b"xx")
    data += frame(0x42, 0xFF, 99, b"of a future version") + frame(GOAWAY, 0, 0, bytes(8))
    called, message = server.receive(data)
    assert isinstance(called, Called)
    assert (called.path, message) == ("/etcdserverpb.KV/Put", Message(1, b"one"))
    assert server.receive(call_frame(1, 5, b"")) == [HalfClosed(1)]  # its trailers


def test_ping_is_answered() -> None:
    client = Client()
    client.machine.ping(b"12345678")
    client.exchange()
    assert client.pongs == 1


def after_a_bandwidth_ping() -> tuple[Client, int]:
    client = Client()
    stream = client.call(b"", end=False)
    client.machine.ping(BANDWIDTH_PING)
    client.exchange()
    client.server.send(stream, b"small")
    client.exchange()
    assert client.pongs == 0
    return client, stream


def test_a_bandwidth_ping_is_answered_with_a_large_transfer() -> None:
    client, stream = after_a_bandwidth_ping()
    client.server.send(stream, bytes(LATE_FRAME_BYTES))
    client.exchange()
    assert client.pongs == 1


def test_a_bandwidth_ping_is_answered_with_the_first_output_after_a_tick() -> None:
    client, stream = after_a_bandwidth_ping()
    assert not client.server.tick()
    client.server.send(stream, b"small")
    [chunk] = client.server.data_to_send()
    assert chunk.endswith(BANDWIDTH_PING)
    assert not client.server.tick()


def test_a_bandwidth_ping_is_answered_alone_at_the_second_tick() -> None:
    client, _ = after_a_bandwidth_ping()
    assert [client.server.tick(), client.server.tick()] == [False, True]
    client.exchange()
    assert (client.pongs, client.server.tick()) == (1, False)


def test_no_bandwidth_ping_is_lost_behind_another() -> None:
    client, _ = after_a_bandwidth_ping()
    client.machine.ping(BANDWIDTH_PING)
    client.exchange()
    assert client.pongs == 1


def test_after_goaway_open_streams_are_served_and_new_ones_are_not() -> None:
    client = Client()
    stream = client.call(b"open")
    client.exchange()
    client.server.go_away("this node stops")
    client.server.go_away("twice")
    assert client.server.receive(call_frame(stream + 2)) == []
    client.server.answer(stream, b"answer")
    chunks = b"".join(client.server.data_to_send())
    assert chunks.count(b"this node stops") == 1
    assert b"twice" not in chunks
    assert prefixed(b"answer") in chunks
    assert client.server.open_count == 0


def test_broken_connection_ends_once_and_says_why() -> None:
    server = Http2Server()
    assert server.receive(b"GET / HTTP/1.1\r\n") == [Ended("the client did not send the HTTP/2 connection preface")]
    assert b"the client did not send the HTTP/2 connection preface" in b"".join(server.data_to_send())
    assert server.receive(b"more") == []
