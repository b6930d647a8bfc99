"""Disk usage and lists of keys agree with the stored records, for any keys and permissions."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from coord.mvcc import slicing
from coord.mvcc.reads import key_list
from coord.mvcc.reads.key_list import KeyPage
from coord.mvcc.reads.usage import NAME_BYTES_MAX, Usages, sum_usage
from coord.mvcc.records import decode_record
from coord.protocol.intervals import IntervalSet, prefix_interval
from tests.mvcc.rig import COMPACT, DELETE, PUT, Rig, run

ALL = IntervalSet([b""], [None])


def counting(rig: Rig, rows: Usages, readable: IntervalSet = ALL) -> Any:
    machine = rig.machine
    intervals = readable.within(*prefix_interval(rows.prefix))
    return sum_usage(machine.index, rig.backend, intervals, machine.compact_revision, machine.revision, rows)


def usage(rig: Rig, prefix: bytes = b"", depth: int = 1, limit: int = 999, readable: IntervalSet = ALL) -> Usages:
    rows = Usages(prefix, depth, limit)
    run(counting(rig, rows, readable))
    return rows


def some_key(random: Random) -> bytes:
    return bytes(random.choices(b"aB1/:\xff", k=random.randint(1, 4)))


def churn(rig: Rig, random: Random, count: int) -> None:
    for _ in range(count):
        key = random.choice([b"hot", some_key(random), some_key(random)])
        rig.write(*((DELETE, key) if random.random() < 0.2 else (PUT, key, bytes(random.randrange(40)))))


def some_permissions(random: Random) -> IntervalSet:
    readable = IntervalSet()
    for _ in range(4):
        readable.add(*prefix_interval(some_key(random)[:2]))
    return readable


def test_rows_are_folders_or_what_names_have_in_common() -> None:
    rig = Rig()
    long = b"x" * 2 * NAME_BYTES_MAX
    for key in (*b"/k8s/a /k8s/b/c user:1 user:2/x user:3 job1 job2 one-off 7".split(), long):
        rig.write(PUT, key, b"")
    shown = {(row.name, row.kind): row.keys for row in usage(rig).largest}
    folders = {(b"/k8s/", 1): 2, (b"user:2/", 1): 1}
    groups = {(b"user:", 2): 2, (b"job", 2): 2, (long[:NAME_BYTES_MAX], 2): 1}
    assert shown == {**folders, **groups, (b"one-off", 0): 1, (b"7", 0): 1}
    assert [row.name for row in usage(rig, b"/", depth=2).largest] == [b"/k8s/b/", b"/k8s/a"]


@pytest.mark.parametrize("seed", range(5))
def test_sums_are_those_of_the_readable_records_at_the_start(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 7)
    rig = Rig()
    random = Random(seed)
    churn(rig, random, 300)
    rig.write(COMPACT, 150)
    readable = some_permissions(random) if seed % 2 else ALL
    before_removal = usage(rig, readable=readable)
    for positions in rig.machine.compaction_steps():
        rig.backend.remove(positions)
    stored = [(decode_record(record)[0], record) for record in rig.backend.records.values()]
    stored = [(key, record) for key, record in stored if key in readable]
    living = [len(record) for key, record in stored if rig.machine.get(key) == record]
    history = len(stored) - len(living), sum(len(record) for _, record in stored) - sum(living)
    rows = Usages(b"", 1, 3)
    for _ in counting(rig, rows, readable):
        churn(rig, random, 10)
    assert rows.total.to_wire()[2:] == [len(living), sum(living), *history]
    assert [row.to_wire() for row in rows.largest] == [row.to_wire() for row in before_removal.largest[:3]]
    assert rows.count == len({(row.name, row.kind) for row in before_removal.largest})


def paged(rig: Rig, readable: IntervalSet, prefix: bytes, text: bytes) -> list[Any]:
    items = list[Any]()
    start = b""
    while True:
        page = KeyPage(rig.machine.index, rig.backend, readable, prefix, 3)
        run(page.search(start, text) if text else page.list_level(start))
        items += [(name, count) for name, _, count, *_ in page.items]
        if not (start := page.next):
            return items
        assert start in readable


@pytest.mark.parametrize("seed", range(4))
def test_pages_have_all_readable_keys_and_no_other(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 7)
    monkeypatch.setattr(key_list, "SEARCHED_KEYS_MAX", 10)
    rig = Rig()
    random = Random(seed)
    churn(rig, random, 400)
    readable = some_permissions(random) if seed % 2 else ALL
    for prefix in (b"", b"a", b"/", b"\xff"):
        keys = [key for key in rig.machine.index.keys.slice(*prefix_interval(prefix), 999) if key in readable]
        names = [key[: key.find(b"/", len(prefix)) + 1] or key for key in keys]
        assert paged(rig, readable, prefix, b"") == [(name, names.count(name)) for name in dict.fromkeys(names)]
        assert paged(rig, readable, prefix, b"Ab") == [(key, 1) for key in keys if b"aB" in key]


def test_a_level_skips_the_keys_of_its_folders_and_a_long_history_is_sliced(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slicing, "SLICE_WORK", 100)
    rig = Rig()
    rig.entry(*([0, PUT, None, [key, b""]] for number in range(640) for key in (b"a/%d" % number, b"hot")))
    assert len(list(KeyPage(rig.machine.index, rig.backend, ALL, b"", 9).list_level(b""))) == 0
    assert len(list(counting(rig, Usages(b"hot", 1, 9)))) >= 20


def test_markers_are_found_without_a_look_at_other_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_list, "SEARCHED_KEYS_MAX", 10)
    rig = Rig()
    markers = [b"a~coord-queue", b"z/once/~coord-job"]
    for key in (*markers, b"gone~coord-queue", b"back~coord-queue", *(b"m~%d" % number for number in range(2000))):
        rig.put(key)
    rig.write(DELETE, b"b", b"h")
    rig.put(b"back~coord-queue")
    for _ in range(2):
        page = KeyPage(rig.machine.index, rig.backend, ALL, b"", 9)
        run(page.search(b"", b"~coord-"))
        assert ([name for name, *_ in page.items], page.next) == (sorted([*markers, b"back~coord-queue"]), b"")
        rig.reload()
