"""Any bytes, in any chunks, give the same events or one clean end, and never an exception."""

from __future__ import annotations

from itertools import pairwise

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coord.transport.http2 import PREFACE, Called, Ended, Event, HalfClosed, Http2Server, Message
from coord.transport.http2.frames import frame, reset
from tests.transport.http2.helpers import CALL, Client, call_frame, greeted, prefixed


def conversation() -> bytes:
    """The bytes of a client that uses each feature once."""
    client = Client()
    said = [PREFACE, frame(4, 0, 0, b"\0\x04\0\0\x10\0")]
    machine = client.machine
    open_stream = client.call(b"one", end=False, token="abc")
    client.send(open_stream, prefixed(b"two" * 9_000) + prefixed(b"three"))
    client.call(b"question", grpc_timeout="4999931u")
    client.call(b"question", grpc_timeout="4999930u", accept="x" * 20_000)
    machine.ping(b"12345678")
    machine.reset_stream(client.call(b"never mind"), 8)
    client.send(open_stream, prefixed(b"last"), end=True)
    client.call(b"refused", content_type="text/html")
    said.append(machine.data_to_send())
    return b"".join(said) + frame(0x42, 0, 0, b"new") + frame(7, 0, 0, bytes(8))


CONVERSATION = conversation()


def serve(chunks: list[bytes]) -> tuple[list[Event], bytes]:
    """Answer all whole calls at the end, so that the output does not depend on how the bytes are cut."""
    server = Http2Server()
    events = []
    sent = []
    for chunk in chunks:
        received = server.receive(chunk)
        events += received
        sent += server.data_to_send()
    assert server.receive(b"") == []
    for event in events:
        if isinstance(event, HalfClosed):
            server.answer(event.stream, b"answer")
            sent += server.data_to_send()
    return events, b"".join(sent)


WHOLE = serve([CONVERSATION])


def test_the_sample_conversation_has_the_expected_events() -> None:
    events, _ = WHOLE
    kinds = {type(event).__name__ for event in events}
    assert kinds == {"Called", "Message", "HalfClosed", "Cancelled", "Requested", "Body"}
    assert len([event for event in events if isinstance(event, Called)]) == 4


@pytest.mark.slow
@given(st.lists(st.integers(0, len(CONVERSATION)), max_size=30))
def test_chunk_boundaries_change_nothing(cuts: list[int]) -> None:
    edges = [0, *sorted(cuts), len(CONVERSATION)]
    assert serve([CONVERSATION[start:end] for start, end in pairwise(edges)]) == WHOLE


def test_reading_byte_by_byte_changes_nothing() -> None:
    assert serve([CONVERSATION[at : at + 1] for at in range(len(CONVERSATION))]) == WHOLE


def drive(server: Http2Server, data: bytes) -> list[Event]:
    """Answer every call that can be answered, in all possible ways."""
    events = server.receive(data)
    for event in events:
        if isinstance(event, Called) and event.stream % 4 == 1:
            server.send(event.stream, b"first")
        elif isinstance(event, Message):
            server.answer(event.stream, event.data)
        elif isinstance(event, HalfClosed):
            server.finish(event.stream, 5, "no")
    server.data_to_send()
    assert server.buffered_bytes >= 0
    return events


def check_end(events: list[Event]) -> None:
    ends = [event for event in events if isinstance(event, Ended)]
    assert ends == events[len(events) - len(ends) :]
    assert len(ends) <= 1


@pytest.mark.slow
@given(st.binary(max_size=300))
def test_any_bytes_end_cleanly_or_wait_for_more(data: bytes) -> None:
    check_end(drive(Http2Server(), data))
    check_end(drive(greeted(Http2Server()), data))


@given(st.integers(0, len(CONVERSATION) - 1), st.binary(min_size=1, max_size=12), st.integers(0, 20))
def test_damaged_conversation_ends_cleanly_or_goes_on(at: int, damage: bytes, lost: int) -> None:
    data = CONVERSATION[:at] + damage + CONVERSATION[at + lost :]
    check_end(drive(Http2Server(), data))


FRAMES = st.builds(
    frame,
    st.integers(0, 11),
    st.integers(0, 255) | st.sampled_from([0, 1, 4, 5]),
    st.integers(0, 7) | st.integers(0, 2**32 - 1),
    st.binary(max_size=20)
    | st.sampled_from([CALL, prefixed(b"message"), prefixed(b"message")[:7], bytes(4), bytes(8)]),
)


@given(st.lists(FRAMES | st.sampled_from([call_frame(1), call_frame(3, 5), reset(1, 8)]), max_size=20))
def test_any_frames_end_cleanly_or_go_on(frames: list[bytes]) -> None:
    server = greeted(Http2Server())
    events = [event for data in frames for event in drive(server, data)]
    check_end(events)


@pytest.mark.parametrize("size", [1, 9, 100, 16_384])
def test_zeros_end_cleanly(size: int) -> None:
    check_end(drive(greeted(Http2Server()), bytes(size) * 100))
