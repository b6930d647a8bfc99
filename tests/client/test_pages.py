"""Ranges of any size, read page by page at one revision, or as one list. A partial result never looks complete."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from attrs import evolve

from coord.cli.output.fields import FieldsPrinter
from coord.cli.output.json import JsonPrinter
from coord.cli.output.jsonl import JsonLinesPrinter
from coord.cli.output.simple import SimplePrinter
from coord.client.pages import PAGE_BYTES, Cursor, pages, read, read_all
from coord.client.requests import RangeOptions, range_arguments
from coord.client.responses import Header, RangeResponse
from coord.codec import encode
from coord.errors import Compacted, DeadlineExceeded, ResourceExhausted, answer_too_large, compacted, too_many_requests
from coord.mvcc.machine import StateMachine
from coord.mvcc.records import decode_record
from coord.mvcc.slicing import run
from coord.protocol.entries import NOTHING, Frame, WritesHeader, encode_writes
from coord.protocol.ops import Op
from coord.protocol.ranges import parse_range
from coord.types import KeyValue, LeaseId, Revision, SortOrder, SortTarget
from simulators.stores.memory_backend import MemoryBackend

REVISION = 50


def pair(number: int, size: int = 10) -> KeyValue:
    return KeyValue(
        b"k%04d" % number, Revision(number % 7 + 1), Revision(number % 11 + 7), number % 3, LeaseId(0), bytes(size)
    )


class Store:
    """Answers ranges of its pairs in key order, like a node, up to a limit in bytes."""

    def __init__(self, kvs: list[KeyValue], bytes_max: int = 64 * 2**20) -> None:
        self.kvs = kvs
        self.bytes_max = bytes_max
        self.revision = REVISION
        self.floor = 0
        self.asked: list[RangeOptions] = []
        self.largest = 0
        self.before: Callable[[], None] = lambda: None

    def fetch(self, start: bytes, options: RangeOptions) -> RangeResponse:
        self.before()
        self.asked.append(options)
        at = options.get("revision", 0) or self.revision
        if at < self.floor:
            raise compacted(self.floor)
        found = [kv for kv in self.kvs if kv.key >= start]
        limit = options.get("limit", 0) or len(found)
        size = sum(len(kv.value) for kv in found[:limit])
        if size > self.bytes_max:
            raise answer_too_large()
        self.largest = max(self.largest, size)
        return RangeResponse(Header(1, 2, Revision(at), 3), found[:limit], limit < len(found), len(found))


def test_pages_are_of_one_revision_and_of_some_megabytes() -> None:
    store = Store([pair(number, 1_000_000) for number in range(300)])

    def write() -> None:
        store.revision += 1

    store.before = write
    got = list(pages(Cursor.of("k", {"prefix": True}), store.fetch))
    assert [kv for page in got for kv in page.kvs] == store.kvs
    assert len({page.header.revision for page in got}) == 1
    sizes = [sum(len(kv.value) for kv in page.kvs) for page in got]
    assert max(sizes[1:]) <= PAGE_BYTES
    assert store.largest < 20_000_000
    assert [page.more for page in got] == [True] * (len(got) - 1) + [False]


def test_values_as_large_as_an_answer_come_one_by_one() -> None:
    store = Store([pair(number, 1000) for number in range(300)], bytes_max=1500)
    assert sum(len(page.kvs) for page in pages(Cursor.of("k", {"prefix": True}), store.fetch)) == 300
    store.bytes_max = 900
    with pytest.raises(ResourceExhausted):
        list(pages(Cursor.of("k", {"prefix": True}), store.fetch))


def test_a_command_asks_for_less_after_a_timeout_and_a_program_gets_the_error() -> None:
    store = Store([pair(number) for number in range(300)])
    late = []

    def fetch(start: bytes, options: RangeOptions, most: int = 20) -> RangeResponse:
        if options["limit"] > most:
            late.append(options["limit"])
            raise DeadlineExceeded("late")
        return store.fetch(start, options)

    def cursor() -> Cursor:
        return evolve(Cursor.of("k", {"prefix": True}), shrinks_on_timeout=True)

    assert [kv for page in pages(cursor(), fetch) for kv in page.kvs] == store.kvs
    with pytest.raises(DeadlineExceeded):
        list(pages(cursor(), partial(fetch, most=0)))
    with pytest.raises(DeadlineExceeded):
        list(pages(Cursor.of("k", {"prefix": True}), fetch))
    assert late == [250, 250, 1, 250]


def test_only_an_answer_that_is_too_large_shrinks_the_page() -> None:
    def refuse(start: bytes, options: RangeOptions) -> RangeResponse:
        raise too_many_requests()

    with pytest.raises(ResourceExhausted, match="too many requests"):
        read(read_all("k", {"prefix": True}), refuse)


@pytest.mark.parametrize("limit", [0, 1, 249, 250, 251, 300, 301])
def test_a_limit_is_that_of_all_pages(limit: int) -> None:
    store = Store([pair(number) for number in range(300)])
    got = list(pages(Cursor.of("k", {"prefix": True, "limit": limit}), store.fetch))
    assert [kv for page in got for kv in page.kvs] == store.kvs[: limit or None]
    assert got[-1].more is (0 < limit < 300)


def test_after_a_compaction_a_whole_range_restarts_and_pages_raise() -> None:
    store = Store([pair(number) for number in range(1000)])

    def compact() -> None:
        if len(store.asked) == 1:
            store.revision = store.floor = REVISION + 9

    store.before = compact
    response = read(read_all("k", {"prefix": True}), store.fetch)
    assert (response.header.revision, response.kvs) == (REVISION + 9, store.kvs)
    store.asked.clear()
    store.revision = REVISION + 20
    store.before = lambda: setattr(store, "floor", REVISION + 20 + len(store.asked))
    with pytest.raises(Compacted):
        list(pages(Cursor.of("k", {"prefix": True}), store.fetch))
    with pytest.raises(Compacted):
        read(read_all("k", {"prefix": True, "revision": REVISION}), store.fetch)


def a_machine(randomness: random.Random) -> StateMachine:
    machine = StateMachine(MemoryBackend())
    writes = [
        [0, int(Op.PUT), None, [b"k%03d" % randomness.randrange(300), b"%d" % randomness.randrange(50)]]
        for _ in range(600)
    ]
    frame = Frame(0, 0, "", NOTHING, encode(writes))
    machine.apply(1, 1, encode_writes(WritesHeader(0, 0, 128), [frame]))
    return machine


@pytest.mark.parametrize("seed", range(3))
def test_a_paged_range_equals_the_unpaged_answer(seed: int) -> None:
    """The pages together equal a node's single answer, for each order, limit and filter."""
    randomness = random.Random(seed)
    machine = a_machine(randomness)

    def fetch(start: bytes, options: RangeOptions) -> RangeResponse:
        records, more, count = run(machine.range(parse_range(range_arguments(start, options, 0))))
        kvs = [KeyValue._make(decode_record(record)) for record in records]
        return RangeResponse(Header(1, 2, Revision(machine.revision), 3), kvs, more, count)

    for _ in range(150):
        options: Any = {
            "range_end": b"l",
            "limit": randomness.choice((0, 0, 1, 100, 260, 299, 1000)),
            "sort_order": randomness.choice(list(SortOrder)),
            "sort_target": randomness.choice(list(SortTarget)),
            "keys_only": randomness.random() < 0.2,
            "min_mod_revision": randomness.choice((0, 0, 0, 300)),
            "max_create_revision": randomness.choice((0, 0, 0, 200)),
            "revision": randomness.choice((0, 0, 500)),
        }
        assert read(read_all(b"k", dict(options)), fetch) == fetch(b"k", options), options  # type: ignore[arg-type]


@pytest.mark.parametrize("printer", [SimplePrinter(), JsonLinesPrinter(), FieldsPrinter(), JsonPrinter()])
@pytest.mark.parametrize("count", [0, 1, 250, 251, 700])
@pytest.mark.parametrize("limit", [0, 251])
def test_paged_output_equals_unpaged_output(printer: Any, count: int, limit: int) -> None:
    store = Store([pair(number) for number in range(count)])
    at_once = printer.get(store.fetch(b"k", {"limit": limit}))
    in_pages = printer.get_pages(pages(Cursor.of("k", {"prefix": True, "limit": limit}), store.fetch))
    assert b"".join(in_pages) == at_once
