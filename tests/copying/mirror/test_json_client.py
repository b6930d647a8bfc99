"""A mirror misses no change of an old etcd, and reads in pages of a bounded size."""

from __future__ import annotations

import io
import random
from http.client import HTTPResponse, IncompleteRead
from types import SimpleNamespace
from typing import Any, cast

import pytest

from coord.copying.mirror.json_client import PAGE_KEYS_MAX, MirrorError, PageSize, _body
from coord.errors import ResourceExhausted
from coord.limits import MIB
from simulators.fuzz.mirror import InMemory, try_compactions, try_damage, try_leases, try_other_writers, try_pages


@pytest.mark.slow
def test_no_compaction_hides_a_delete() -> None:
    for seed in range(100):
        try_compactions(random.Random(seed))


@pytest.mark.slow
def test_no_value_of_another_writer_is_overwritten() -> None:
    for seed in range(60):
        try_other_writers(random.Random(seed))


@pytest.mark.slow
def test_only_copies_of_keys_with_a_lease_are_deleted_after_a_compaction() -> None:
    for seed in range(40):
        try_leases(random.Random(seed))


@pytest.mark.slow
def test_no_mirror_runs_on_with_a_damaged_target() -> None:
    for seed in range(60):
        try_damage(random.Random(seed))


@pytest.mark.slow
def test_pages_stay_small_and_shrink_after_a_timeout() -> None:
    for seed in range(6):
        try_pages(random.Random(seed))


def test_pages_of_small_values_reach_their_full_size_soon() -> None:
    size = PageSize()
    for _ in range(50):
        size.adapt(100 * size.keys)
    assert size.keys == PAGE_KEYS_MAX


def test_a_cluster_that_is_down_is_not_asked_for_each_smaller_page() -> None:
    source = InMemory.new("source")
    calls = []

    def fail() -> None:
        calls.append(None)
        raise MirrorError("down", is_transient=True)

    source.before = fail
    with pytest.raises(MirrorError, match="down"):
        list(source.pairs(b""))
    assert len(calls) == 2


def answer(length: int, body: io.BytesIO) -> HTTPResponse:
    content = body.getvalue()
    body.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (length, content))
    body.seek(0)
    response = HTTPResponse(cast(Any, SimpleNamespace(makefile=lambda _: body)))
    response.begin()
    return response


def test_an_answer_is_read_only_up_to_its_limit_and_only_whole() -> None:
    body = io.BytesIO(bytes(9 * MIB))
    with answer(9 * MIB, body) as response:
        with pytest.raises(ResourceExhausted, match="larger than 2 MiB"):
            _body(response, 2 * MIB)
        assert body.tell() < 4 * MIB
    with answer(3, io.BytesIO(b"{}")) as response, pytest.raises(IncompleteRead):
        _body(response, MIB)
