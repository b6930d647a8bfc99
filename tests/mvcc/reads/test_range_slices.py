"""A range of any size and order is read in steps of bounded work, and equals a plain sort of all its pairs."""

from __future__ import annotations

import random
from collections.abc import Sequence
from itertools import product
from typing import Any

import pytest

from coord.codec import decode
from coord.limits import KIB, RANGE_SLICE_BYTES
from coord.mvcc.backend import Position
from coord.mvcc.reads.ranges import RangeReader
from coord.protocol.ops import Op
from coord.protocol.ranges import RangeRequest
from coord.types import SortOrder, SortTarget
from tests.mvcc.rig import ALL, DELETE, Rig

FIELD = {SortTarget.KEY: 0, SortTarget.CREATE: 1, SortTarget.MOD: 2, SortTarget.VERSION: 3, SortTarget.VALUE: 5}


def sliced(rig: Rig, request: RangeRequest, revision: int) -> tuple[list[Any], int]:
    """Return the result of a range, and the most bytes that it read between two pauses."""
    read_bytes = most = 0

    def read(positions: Sequence[Position]) -> list[bytes]:
        nonlocal read_bytes
        records = rig.backend.read_many(positions)
        read_bytes += sum(map(len, records))
        return records

    slices = RangeReader(rig.machine.index, read, lambda: 0).slices(request, revision)
    pairs: list[Any] = []
    while True:
        try:
            batch = next(slices)
        except StopIteration as stop:
            return [pairs, *stop.value], max(most, read_bytes)
        pairs += map(decode, batch)
        if not batch:
            most = max(most, read_bytes)
            read_bytes = 0


def plainly(pairs: list[Any], request: RangeRequest) -> list[Any]:
    chosen = [pair for pair in pairs if pair[1] >= request.min_create_revision]
    if request.limit and not request.sort_order and not request.has_filter:
        chosen = chosen[: request.limit + 1]
    place = FIELD[SortTarget(request.sort_target)]
    chosen.sort(key=lambda pair: pair[place], reverse=request.sort_order == SortOrder.DESCEND)
    return [chosen[: request.limit or None], 0 < request.limit < len(chosen), len(pairs)]


@pytest.mark.parametrize("target", list(SortTarget))
def test_every_order_is_that_of_a_stable_sort(target: SortTarget, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ranges.RANGE_SLICE_KEYS", "sorting.RANGE_SLICE_KEYS"):
        monkeypatch.setattr(f"coord.mvcc.reads.{name}", 7)
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_BYTES", 70)
    monkeypatch.setattr("coord.mvcc.reads.sorting._PREFIX_BYTES", 2)
    rng = random.Random(1)
    rig = Rig()

    def change(count: int) -> None:
        for _ in range(count):
            key = b"%02d" % rng.randrange(60)
            if rng.random() < 0.1:
                rig.write(DELETE, key)
            else:
                rig.put(key, bytes(rng.choices(b"ab", k=rng.randrange(5))))

    change(150)
    revision = rig.machine.revision
    pairs = rig.range(*ALL)[0]
    change(40)
    for order, limit, least in product(SortOrder, (0, 1, 9, len(pairs), 99), (0, 40)):
        request = RangeRequest(*ALL, limit, 0, order, target, min_create_revision=least)
        assert sliced(rig, request, revision)[0] == plainly(pairs, request), request


@pytest.mark.parametrize(
    "options",
    [{}, {"keys_only": True}, {"min_create_revision": 1}, *({"sort_target": target} for target in SortTarget)],
    ids=str,
)
def test_a_step_reads_a_bounded_number_of_bytes(options: dict[str, Any]) -> None:
    """The values differ only at their ends, and the index has no create revisions for the older revision."""
    rig = Rig()
    for number in range(200):
        rig.put(b"%03d" % number, bytes(100 * KIB) + b"%d" % (number % 7))
    revision = rig.machine.revision
    pairs = rig.range(*ALL)[0]
    rig.write(DELETE, *ALL)
    request = RangeRequest(*ALL, sort_order=SortOrder.DESCEND if "sort_target" in options else 0, **options)
    result, most = sliced(rig, request, revision)
    assert [pair[0] for pair in result[0]] == [pair[0] for pair in plainly(pairs, request)[0]]
    assert most < 24 * RANGE_SLICE_BYTES


def test_keys_only_and_count_only_read_no_record_of_an_unchanged_key(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_KEYS", 7)
    monkeypatch.setattr("coord.mvcc.reads.ranges.RANGE_SLICE_BYTES", 9)
    rig = Rig()
    rig.write(Op.LEASE_GRANT, 60, 5)
    for number in range(50):
        rig.put(b"%02d" % (number * 7 % 30), b"value", 5 * (number % 2))
    rig.write(DELETE, b"11")
    revision = rig.machine.revision
    pairs = [[*pair[:5], b""] for pair in rig.range(*ALL)[0]]

    def most_bytes_read() -> int:
        most = 0
        for order, target, limit, least in product(SortOrder, set(SortTarget) - {SortTarget.VALUE}, (0, 9), (0, 9)):
            request = RangeRequest(*ALL, limit, 0, order, target, keys_only=True, min_create_revision=least)
            result, read_bytes = sliced(rig, request, revision)
            assert result == plainly(pairs, request), request
            most = max(most, read_bytes)
        assert sliced(rig, RangeRequest(*ALL, count_only=True), revision) == ([[], False, len(pairs)], 0)
        assert sliced(rig, RangeRequest(b"11", keys_only=True), revision) == ([[], False, 0], 0)
        return most

    assert not most_bytes_read()
    rig.put(b"11", b"again")
    rig.put(b"new", b"value")
    assert not most_bytes_read()
    rig.put(b"03", b"changed")
    rig.write(DELETE, b"20", b"25")
    assert most_bytes_read(), "only their records have the older states"
