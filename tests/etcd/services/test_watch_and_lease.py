"""Watches and lease renewals, made with Google's gRPC library on a real node."""

from __future__ import annotations

import queue
from collections.abc import Iterator
from typing import Any

import grpc
import pytest

from coord.etcd.encoding.protobuf import read, write
from tests.etcd.conftest import Ask

TIMEOUT_S = 30


class Stream:
    """A bidirectional stream."""

    def __init__(self, channel: grpc.Channel, path: str, request_type: str, response_type: str) -> None:
        self._takes = request_type
        self._gives = response_type
        self._sent: queue.Queue[bytes | None] = queue.Queue()
        self.answers = channel.stream_stream(path)(iter(self._sent.get, None), timeout=TIMEOUT_S)

    def send(self, *fields: Any) -> None:
        self._sent.put(write(self._takes, fields))

    def next(self) -> list[Any]:
        return read(self._gives, next(self.answers))

    def close(self) -> None:
        self._sent.put(None)


@pytest.fixture
def watch(channel: grpc.Channel) -> Iterator[Stream]:
    stream = Stream(channel, "/etcdserverpb.Watch/Watch", "WatchRequest", "WatchResponse")
    yield stream
    stream.close()
    stream.answers.cancel()


def create(key: bytes, range_end: bytes = b"", start: int = 0, *more: Any) -> list[Any]:
    return [key, range_end, start, *more]


@pytest.mark.slow
def test_watches_of_one_stream_get_their_own_ids_and_events(watch: Stream, ask: Ask) -> None:
    watch.send(create(b"w/", b"w0"))
    header, watch_id, created, *_ = watch.next()
    assert (watch_id, created) == (0, True)
    watch.send(create(b"w/1", b"", 0, False, [1], True))
    assert watch.next()[1:3] == [1, True]
    revision = ask("KV/Put", b"w/1", b"x")[0][2]
    assert revision > header[2]
    got = {tuple(message[1:2]): message for message in (watch.next(), watch.next())}
    for watch_id in (0, 1):
        header, *_, events = got[(watch_id,)]
        assert header[2] == revision
        assert events == [[0, [b"w/1", revision, revision, 1, b"x", 0], None]]
    ask("KV/DeleteRange", b"w/1")
    assert watch.next()[7][0][0] == 1, "the other one wants no deletes"
    watch.send(None, [1])
    assert watch.next()[1:4] == [1, False, True]
    watch.send(None, None, [])
    assert watch.next()[1] == -1


@pytest.mark.slow
def test_a_watch_from_the_past_replays_history_or_is_cancelled_as_compacted(watch: Stream, ask: Ask) -> None:
    first = ask("KV/Put", b"p", b"1")[0][2]
    ask("KV/Put", b"p", b"2")
    watch.send(create(b"p", b"", first))
    assert watch.next()[2]
    seen: list[bytes] = []
    while len(seen) < 2:
        seen += [event[1][4] for event in watch.next()[7]]
    assert seen == [b"1", b"2"]
    ask("KV/Compact", first + 1)
    watch.send(create(b"p", b"", first))
    assert watch.next()[2]
    header, _, _, canceled, compact_revision, *_ = watch.next()
    assert (header[2], canceled, compact_revision) == (0, True, first + 1)


def test_leases_are_renewed_in_order_and_a_missing_one_has_no_time_left(channel: grpc.Channel, ask: Ask) -> None:
    stream = Stream(channel, "/etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAliveRequest", "LeaseKeepAliveResponse")
    leases = [ask("Lease/LeaseGrant", ttl_s)[1] for ttl_s in (30, 40)]
    for lease in (*leases, 7):
        stream.send(lease)
    assert [stream.next()[1:] for _ in range(3)] == [[leases[0], 30], [leases[1], 40], [7, 0]]
    stream.close()
    assert list(stream.answers) == []


def test_revisions_that_are_sent_together_share_a_message(watch: Stream, ask: Ask) -> None:
    """etcd's clients expect this when they watch from a past revision."""
    first = ask("KV/Put", b"joined", b"0")[0][2]
    ask("KV/Put", b"joined", b"1")
    watch.send(create(b"joined", b"", first))
    assert watch.next()[2]
    header, *_, events = watch.next()
    assert [event[1][4] for event in events] == [b"0", b"1"]
    assert header[2] == first + 1


def test_a_long_history_comes_in_messages_that_clients_accept(watch: Stream, ask: Ask) -> None:
    """The clients for Python, Java and Node.js reject messages above 4 MiB."""
    value = bytes(700_000)
    first = ask("KV/Put", b"long", value)[0][2]
    for _ in range(7):
        ask("KV/Put", b"long", value)
    watch.send(create(b"long", b"", first))
    assert watch.next()[2]
    counts: list[int] = []
    while sum(counts) < 8:
        counts.append(len(watch.next()[7]))
    assert 1 < max(counts) <= 4
