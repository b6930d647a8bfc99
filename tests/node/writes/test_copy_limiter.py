"""Puts with `ignore_value` are a few bytes long and store whole values. No entry copies without a bound (S39)."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.errors import ApiError, ResourceExhausted
from coord.limits import MAX_TXN_OPS_DEFAULT
from coord.mvcc.apply_result import ApplyResult
from coord.node import effects
from coord.node.node import Node
from coord.protocol.ops import Op
from coord.testing.sim.node import SimClient, SimHost
from tests.node.conftest import play

PUT = int(Op.PUT)


def copy_of(key: bytes) -> list[Any]:
    return [key, b"", 0, False, True]


def changes_by_entry(node: Node) -> list[int]:
    counts: list[int] = []

    def on_applied(applied: ApplyResult) -> None:
        counts.append(len(applied.changes))
        effects.on_applied(node, applied)

    node.applier.on_applied = on_applied
    return counts


def test_a_frame_is_spread_over_entries_and_keeps_its_order_and_its_refusals() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        client.client = await client.write(Op.REGISTER, [])
        client.low = 1
        counts = changes_by_entry(node)
        replies = []
        client.answered = replies.append
        # The value is not there yet when the frame is checked, so only the number of puts can bound it.
        puts = [[b"k", b"v"], *[copy_of(b"k")] * 300, [b"", b"refused"]]
        writes = [[number, PUT, None, put] for number, put in enumerate(puts, 1)]
        writes.append([len(writes) + 1, int(Op.LEASE_GRANT), None, [60]])
        for _ in range(2):
            with pytest.raises(ApiError, match="key is not provided"):
                await client.write_many(writes)
        assert [count for count in counts if count] == [1 + MAX_TXN_OPS_DEFAULT, MAX_TXN_OPS_DEFAULT, 44]
        assert [reply[1] for reply in replies[:301]] == list(range(2, 303))
        assert [len(reply) for reply in replies[301:303]] == [4, 3]
        assert [reply[1:] for reply in replies[:303]] == [reply[1:] for reply in replies[303:]], "S18"

    play(scenario)


def test_the_frames_of_many_clients_are_not_merged_beyond_the_bound() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        await SimClient(node).put(b"k", b"v")
        counts = changes_by_entry(node)
        async with trio.open_nursery() as nursery:
            for _ in range(250):
                nursery.start_soon(SimClient(node).write, Op.PUT, copy_of(b"k"))
        assert sum(counts) == 250
        assert max(counts) == MAX_TXN_OPS_DEFAULT

    play(scenario)


def test_a_transaction_that_would_copy_too_much_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.writes.copy_limiter.ENTRY_COPIED_BYTES_MAX", 3 * 1_100)

    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        keys = [b"a", b"b", b"c", b"d"]
        for key in keys:
            await client.put(key, bytes(1_000))
        nested = [[int(Op.TXN), [[], [[PUT, copy_of(key)]], []]] for key in keys]
        with pytest.raises(ResourceExhausted, match=r"ignore_value .* split the transaction"):
            await client.write(Op.TXN, [[], nested, []])
        assert node.revision == 5
        await client.write(Op.TXN, [[], nested[:3], []])

    play(scenario)


def test_copies_count_against_the_quota_before_they_are_applied() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        await SimClient(node).put(b"k", bytes(10_000))
        await trio.sleep(1)
        node.quota.quota_bytes = node.quota.in_use_bytes + 55_000
        node.applier.is_held = True
        outcomes: list[str] = []

        async def copy() -> None:
            try:
                await SimClient(node).write(Op.PUT, copy_of(b"k"))
                outcomes.append("done")
            except ApiError as error:
                outcomes.append(error.text)

        async with trio.open_nursery() as nursery:
            for _ in range(10):
                nursery.start_soon(copy)
                await trio.sleep(0.01)
            node.applier.is_held = False
            node.loop.wake()
        assert outcomes.count("done") == 5
        assert sum("database space exceeded" in outcome for outcome in outcomes) == 5

    play(scenario)
