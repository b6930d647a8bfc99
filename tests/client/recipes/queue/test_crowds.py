"""An item costs about the same however many workers want it, and no claim is left waiting beside a free item."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest
import trio

from coord.client import op
from coord.client.client import Client
from coord.client.recipes.queue import shared_search
from coord.client.recipes.queue.head import Head, Stored, read_head
from coord.client.recipes.queue.item import Item
from coord.client.recipes.queue.offer import CANDIDATES_MAX, Candidates
from coord.client.recipes.queue.get import Getter
from coord.client.recipes.queue.shared_search import SharedSearch, search_of
from coord.client.recipes.runner import run
from coord.client.recipes.session import Session
from coord.client.steps import AwaitChange, AwaitWake, Pause, Reply, Steps, ask_once
from coord.client.work_keys.queue_keys import record_of
from coord.codec import encode
from coord.errors import (
    InvalidArgument,
    LockLost,
    PermissionDenied,
    answer_too_large,
    duplicate_key,
    no_leader,
    no_space,
    too_many_ops,
)
from coord.protocol.ops import Method, Op
from coord.types import KeyValue
from tests.client.recipes.async_rig import run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run_until_idle

ROUND_TRIP_S = 0.02


def fill(node: MachineNode, count: int, size: int = 0, name: bytes = b"q") -> list[bytes]:
    values = [(b"%d" % number).ljust(size) for number in range(count)]
    for value in values:
        node.guarded(None, Op.PUT, [b"%s/%016x" % (name, node.revision), value])
    return values


async def slow_down(network: Network, opened: list[Client]) -> None:
    for client in opened:
        await client.queue("other").put(b"")
    for _, wire in network.wires:
        wire.client.delay_s = wire.server.delay_s = ROUND_TRIP_S / 2


class Traffic:
    """Counts the transactions that a node gets from now on. `before_read` may refuse a read."""

    def __init__(self, node: MachineNode) -> None:
        self.writes = 0
        self.read_bytes: list[int] = []
        self.before_read: Callable[[], object] = bool
        ask = node.ask
        guarded = node.guarded

        def counted_ask(method: int, arguments: list[Any]) -> Any:
            if method != Method.TXN:
                return ask(method, arguments)
            self.before_read()
            answer = ask(method, arguments)
            self.read_bytes.append(len(encode(answer)))
            return answer

        def counted_write(guard: Any, op: int, arguments: Any) -> Any:
            self.writes += op == Op.TXN
            return guarded(guard, op, arguments)

        node.ask = counted_ask  # type: ignore[method-assign]
        node.guarded = counted_write  # type: ignore[method-assign]

    @property
    def total(self) -> int:
        return self.writes + len(self.read_bytes)


async def until(condition: Callable[[], object], within_s: float = 5) -> None:
    with trio.fail_after(within_s):
        while not condition():  # noqa: ASYNC110
            await trio.sleep(ROUND_TRIP_S)


async def keep_getting(client: Client, got: list[bytes]) -> None:
    queue = client.queue("q")
    while True:
        got.append(await queue.get())


async def hold(client: Client, session: Session, held: list[Item], **options: Any) -> None:
    async with client.queue("q").claim(session, **options) as item:
        held.append(item)
        await trio.sleep_forever()


def with_a_session(scenario: Callable[..., Awaitable[None]]) -> None:
    """Run `scenario(node, client, session, nursery)` on a slow link."""

    async def main(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await slow_down(network, opened)
        async with opened[0].session(600) as session, trio.open_nursery() as nursery:
            await scenario(node, opened[0], session, nursery)
            nursery.cancel_scope.cancel()

    run_scenario(main)


# -- get


@pytest.mark.slow
def test_forty_workers_get_a_backlog_with_few_requests() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await slow_down(network, opened)
        values = fill(node, 240)
        traffic = Traffic(node)
        got: list[bytes] = []
        async with trio.open_nursery() as nursery:
            for client in opened:
                nursery.start_soon(keep_getting, client, got)
            await until(lambda: len(got) >= len(values))
            nursery.cancel_scope.cancel()
        assert sorted(got) == sorted(values)
        assert traffic.total < 6 * len(values)

    run_scenario(scenario, 40)


def test_a_lone_get_downloads_only_its_item_even_after_a_race_for_another_queue() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await slow_down(network, opened)
        fill(node, 20)
        large = fill(node, 4, 100_000, b"large")
        async with trio.open_nursery() as nursery:
            for client in opened:
                nursery.start_soon(client.queue("q").get)
        traffic = Traffic(node)
        assert [await client.queue("large").get() for client in opened] == large
        assert sum(traffic.read_bytes) < 1.01 * 400_000

    run_scenario(scenario, 4)


def test_a_client_remembers_the_races_of_many_queues_but_not_of_all() -> None:
    candidates = Candidates()
    counts = []
    for number in range(2000):
        candidates.note_answer(b"%d/" % number, 1, None)
        counts.append(candidates.count(b"0/"))
    assert counts[1023:1025] == [4, 1]


@pytest.mark.parametrize("delay_s", [0, 1])
def test_a_get_that_is_cancelled_as_it_finds_an_item_leaves_it_and_has_read_no_other(delay_s: float) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        queue = opened[0].queue("q")
        for _ in range(3):
            await queue.put(bytes(10_000), delay=delay_s)
        await trio.sleep(2)
        traffic = Traffic(node)
        find = Getter.find

        def cancelling(getter: Getter) -> Steps[list[KeyValue]]:
            items = yield from find(getter)
            scope.cancel()
            return items

        with pytest.MonkeyPatch.context() as patch, trio.CancelScope() as scope:
            patch.setattr(Getter, "find", cancelling)
            await queue.get()
        assert (traffic.writes, sum(traffic.read_bytes) // 10_000) == (0, 1)

    run_scenario(scenario)


def test_a_get_that_has_lost_its_rivals_reads_less_and_less() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        queue = opened[0].queue("q")
        values = fill(node, 8, 10_000)
        queue._state.candidates.note_answer(b"q/", 1, None)
        traffic = Traffic(node)
        assert [await queue.get() for _ in range(5)] == values[:5]
        assert [size // 10_000 for size in traffic.read_bytes] == [4, 3, 2, 1, 1]

    run_scenario(scenario)


@pytest.mark.slow
def test_idle_workers_that_keep_losing_stop_writing_and_still_get_a_lone_item_soon() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await slow_down(network, opened[1:])
        got: list[bytes] = []
        async with trio.open_nursery() as nursery:
            for client in opened[1:]:
                nursery.start_soon(keep_getting, client, got)

            async def put(count: int) -> None:
                for _ in range(count):
                    await trio.sleep(1)
                    fill(node, 1)
                    before = len(got)
                    await until(lambda: len(got) > before, 0.2)  # noqa: B023

            await put(6)
            traffic = Traffic(node)
            await put(10)
            nursery.cancel_scope.cancel()
        assert traffic.writes < 10 * 5

    run_scenario(scenario, 11)


@pytest.mark.slow
def test_idle_workers_make_no_requests_for_items_that_a_quicker_one_takes() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await slow_down(network, opened)
        got: list[bytes] = []
        async with trio.open_nursery() as nursery:
            for client in opened:
                nursery.start_soon(keep_getting, client, got)
            for number in range(30):
                if number == 20:
                    traffic = Traffic(node)
                await trio.sleep(1)
                fill(node, 1)
            await until(lambda: len(got) == 30)
            nursery.cancel_scope.cancel()
        assert traffic.total < 10 * 10, "each of the 20 workers would otherwise read for each of the 10 items"

    run_scenario(scenario, 20)


def test_a_get_that_wakes_in_vain_leaves_the_next_item_to_others_unless_a_timer_woke_it() -> None:
    def lasting_of_waits(timeout_s: float) -> list[float]:
        def read(*_: object) -> Steps[Head]:
            yield from ()
            return Head([], [], AwaitChange(b"q/", 1, timeout_s=timeout_s))

        ticks = iter(range(100))
        state = Mock(clock=lambda: next(ticks) / 100, random=Mock(uniform=max), declare=lambda *_: ())
        with patch("coord.client.recipes.queue.get.read_head", read):
            return [step.lasting_s for step in islice(Getter(state, b"q/").find(), 4)]

    assert lasting_of_waits(math.inf) == pytest.approx([0, 0.04, 0.1, 0.1])
    assert lasting_of_waits(5) == [0, 0, 0, 0]


def test_a_get_offers_fewer_items_if_the_node_allows_few_operations() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        queue = opened[0].queue("q")
        values = fill(node, 4)
        await queue.put(b"last")
        refusals = [too_many_ops()]
        guarded = node.guarded

        def refusing(*write: Any) -> Any:
            if refusals:
                raise refusals.pop()
            return guarded(*write)

        node.guarded = refusing  # type: ignore[assignment]
        queue._state.candidates.note_answer(b"q/", 1, None)
        assert await queue.get() == values[0]
        assert queue._state.candidates.count(b"q/") == 1
        refusals.append(too_many_ops())
        with pytest.raises(InvalidArgument):
            await queue.get()

    run_scenario(scenario)


@pytest.mark.parametrize("refusal", [answer_too_large, too_many_ops])
def test_items_that_do_not_fit_into_one_read_are_read_one_by_one(refusal: Callable[[], Exception]) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        queue = opened[0].queue("q")
        values = fill(node, 4, 1000)
        queue._state.candidates.note_answer(b"q/", 1, None)
        traffic = Traffic(node)
        refusals = [refusal()]

        def refuse() -> None:
            if refusals:
                raise refusals.pop()

        traffic.before_read = refuse
        assert await queue.get() == values[0]
        assert [size // 1000 for size in traffic.read_bytes] == [1]
        refusals.append(refusal())
        with pytest.raises(type(refusals[0])):
            await queue.get()
        queue._state.candidates.note_answer(b"q/", 1, None)
        refusals.append(duplicate_key())
        with pytest.raises(InvalidArgument):
            await queue.get()

    run_scenario(scenario)


def test_only_a_refusal_for_its_size_shrinks_an_offer_and_none_outgrows_the_limit() -> None:
    candidates = Candidates()
    candidates.note_answer(b"q/", CANDIDATES_MAX, None)
    assert candidates.count(b"q/") == CANDIDATES_MAX
    assert not candidates.shrinks_after(b"q/", 2, duplicate_key())


@pytest.mark.parametrize(
    ("offered", "wanted", "is_taken", "pauses_s"),
    [
        (1, 4, False, [0.04, 0.1]),
        (CANDIDATES_MAX, CANDIDATES_MAX, False, [0.04, 0.1]),
        (4, 4, False, [0, 0.04]),
        (1, 4, True, [0, 0]),
    ],
)
def test_a_get_pauses_only_after_a_miss_that_no_longer_offer_can_cure(
    offered: int, wanted: int, is_taken: bool, pauses_s: list[float]
) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await opened[0].queue("q").put(b"")
        await trio.sleep(1)
        items = [kv async for kv in opened[0].range("q/", prefix=True)] * offered
        state = opened[0].queue("q")._state
        state.random = SimpleNamespace(uniform=max)  # type: ignore[assignment]
        state.candidates.note_answer(b"q/", wanted // 4, None)
        getter = Getter(state, b"q/")
        for pause_s in pauses_s:
            next(take := getter.take(items))
            await trio.sleep(0.01)
            with pytest.raises(StopIteration):
                take.send(Reply(SimpleNamespace(succeeded=is_taken, responses=[]), True))
            step = next(getter.find())
            assert step == Pause(pytest.approx(pause_s)) if pause_s else not isinstance(step, Pause)  # type: ignore[arg-type]
            assert not isinstance(next(getter.find(tries_once=True)), Pause)

    run_scenario(scenario)


def test_a_get_that_cannot_remove_its_item_raises_only_if_it_is_late_or_no_retry_helps() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        def after(error: Exception, *, is_late: bool) -> object:
            getter = Getter(opened[0].queue("q")._state, b"q/")
            next(take := getter.take([KeyValue(b"q/1", 1, 1, 1, 0, b"")], lambda: is_late))
            try:
                return type(take.throw(error))
            except Exception as raised:
                return type(raised)

        for error, early in ((no_leader(), StopIteration), (no_space(), Pause)):
            assert (after(error, is_late=False), after(error, is_late=True)) == (early, type(error))
        assert after(answer_too_large(), is_late=False) is type(answer_too_large())

    run_scenario(scenario)


def test_a_get_lists_its_queue_in_the_catalog() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        fill(node, 1)
        await opened[0].queue("q").get()
        assert node.keys_below(b"q") == [b"q~coord-queue"]

    run_scenario(scenario)


def test_many_delayed_items_that_are_due_are_read_with_few_operations() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        queue = opened[0].queue("q")
        for _ in range(70):
            await queue.put(b"", delay=1)
        await trio.sleep(2)
        sizes = []

        def ask(request: Any) -> Steps[Any]:
            if request.code == Method.TXN:
                sizes.append(len(request.arguments[1]))
            return ask_once(request)

        await run(queue._driver, read_head(queue._state, b"q/", ask, 64))
        assert max(sizes) == 48

    run_scenario(scenario)


# -- claims


def test_a_single_try_reads_again_after_it_has_removed_a_stale_key() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        await client.put("q/held/owner-1", b"")
        traffic = Traffic(node)

        def put_after_repair() -> None:
            if not node.keys_below(b"q/held/"):
                fill(node, 1)

        traffic.before_read = put_after_repair
        async with client.queue("q").claim(session, wait=0) as item:
            assert item.value == b"0"

    with_a_session(scenario)


def supervise(supervisors: int, concurrency: int, items: int) -> tuple[float, float]:
    """Return the transactions per item, and the virtual seconds for all items."""
    costs = []

    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        await slow_down(network, opened)
        values = fill(node, items)
        done: list[bytes] = []

        async def work(item: Item) -> None:
            await trio.sleep(0.05)
            done.append(item.value)

        traffic = Traffic(node)
        began = trio.current_time()
        async with trio.open_nursery() as nursery:
            for client in opened:
                supervisor = client.supervisor(ttl=600)
                supervisor.queue("q", work, concurrency=concurrency)
                nursery.start_soon(supervisor.run)
            await until(lambda: len(done) >= items)
            costs.append((traffic.total / items, trio.current_time() - began))
            nursery.cancel_scope.cancel()
        assert sorted(done) == sorted(values)

    run_scenario(scenario, supervisors)
    return costs[0]


@pytest.mark.slow
def test_more_concurrency_costs_no_more_and_is_faster_on_a_slow_link() -> None:
    few, few_s = supervise(1, 30, 200)
    many, many_s = supervise(1, 1000, 200)
    assert max(few, many) < 2.3
    assert many_s < few_s / 2


@pytest.mark.slow
def test_several_supervisors_waste_few_writes() -> None:
    assert supervise(4, 100, 300)[0] < 4.5


def test_claims_that_begin_at_once_get_the_items_in_order_and_waste_no_write() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        values = fill(node, 101)
        held: list[Item] = []
        await nursery.start(started_holding, client, session, held)
        traffic = Traffic(node)
        for _ in range(100):
            nursery.start_soon(hold, client, session, held)
        await until(lambda: len(held) == 101)
        assert [item.value for item in sorted(held, key=lambda item: item.fence)] == values
        assert traffic.writes == 100
        assert len(traffic.read_bytes) < 10

    with_a_session(scenario)


@pytest.mark.parametrize("taken", [[0], [1], [0, 2], [0, 3, 6]])
def test_claims_overtake_no_item_when_a_rival_takes_some_of_theirs(taken: list[int]) -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        await client.queue("q").put(b"")
        await client.queue("q").get()
        held: list[Item] = []
        # The first claim becomes the watcher, and sleeps behind this worker. The other three are dealt their items.
        node.guarded(None, Op.LEASE_GRANT, [600, 7])
        node.guarded(None, Op.PUT, [b"q/waiting/worker-7-1", b"", 7, False, False, False])
        for _ in range(3):
            nursery.start_soon(hold, client, session, held)
        await trio.sleep(1)
        values = fill(node, 20)
        keys = node.keys_below(b"q/0")
        client.queue("q")._state.candidates.note_answer(b"q/", 1, None)
        traffic = Traffic(node)
        nursery.start_soon(hold, client, session, held)
        await trio.sleep(ROUND_TRIP_S)
        for place in taken:
            node.guarded(None, Op.DELETE_RANGE, [keys[place], b"", False])
        await until(lambda: len(held) == 3)
        left = [value for place, value in enumerate(values) if place not in taken]
        assert [item.value for item in sorted(held, key=lambda item: item.fence)] == left[:3]
        assert (len(traffic.read_bytes), traffic.writes) == (1, 3)
        assert client.queue("q")._state.candidates.count(b"q/") != 4

    with_a_session(scenario)


class Searchers:
    """Claims that are played by hand, on a queue that holds `items`. Each read takes one step."""

    def __init__(self, candidates: int = 1) -> None:
        self.search = SharedSearch()
        self.items: list[Stored] = []
        self.counts: list[int] = []
        self.heads: dict[int, Head] = {}
        self.ready: list[int] = []
        self._candidates = candidates
        self._finds: dict[int, Steps[Head]] = {}

    def _read(self, count: int) -> Steps[Head]:
        self.counts.append(count)
        yield Pause(0)
        return Head(self.items[:count], [op.delete("stale")], AwaitChange(b"", 0))

    def arrive(self, *claims: int) -> None:
        for claim in claims:
            self._finds[claim] = self.search.find(claim, self._read, lambda: self._candidates)
            self.ready.append(claim)
        self.run()

    def run(self) -> None:
        while self.ready:
            try:
                step = next(self._finds[claim := self.ready.pop(0)])
            except StopIteration as end:
                self.heads[claim] = end.value
                continue
            if isinstance(step, AwaitWake):
                step.wake = partial(self._wake, claim, step)
            else:
                self.ready.append(claim)

    def _wake(self, claim: int, step: AwaitWake) -> None:
        step.wake = bool
        self.ready.append(claim)


@pytest.mark.parametrize(("candidates", "count", "served"), [(1, 64, 64), (4, 12, 9), (CANDIDATES_MAX, 17, 2)])
def test_a_read_serves_the_oldest_claims_and_fewer_while_clients_compete(
    candidates: int, count: int, served: int
) -> None:
    claims = Searchers(candidates)
    claims.arrive(*range(100))
    del claims.heads[0]  # the watcher
    claims.items = [Stored(KeyValue(b"%d" % one, 1, 1, 1, 0, b""), record_of(b"")) for one in range(200)]
    claims.arrive(100)
    assert claims.counts[2:] == [count]
    assert list(claims.heads) == list(range(1, 1 + served))
    offers = [claims.items[place : place + candidates] for place in range(served)]
    assert [head.items for head in claims.heads.values()] == offers
    assert [len(head.repairs) for head in claims.heads.values()] == [1] + [0] * (served - 1)
    # The next read goes past the items that are being tried, but only up to the limit.
    claims.search.finish(1)
    claims.run()
    assert claims.counts[3:] == [min(served - 1 + count, 64)]


def test_another_claim_becomes_the_watcher_only_when_the_watcher_leaves() -> None:
    claims = Searchers()
    claims.arrive(0, 1, 2)
    assert (list(claims.heads), len(claims.counts)) == ([0], 2)
    claims.search.finish(0)
    claims.search.finish(2)
    claims.search.leave(2)
    assert not claims.ready
    claims.search.leave(0)
    claims.run()
    assert (list(claims.heads), claims.search.watcher) == ([0, 1], 1)


async def started_holding(client: Client, session: Session, held: list[Item], task_status: Any) -> None:
    async with client.queue("q").claim(session) as item:
        held.append(item)
        task_status.started()
        await trio.sleep_forever()


def test_items_that_were_handed_back_are_found_many_at_a_time() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        fill(node, 60)
        for _ in range(2):
            held: list[Item] = []
            traffic = Traffic(node)
            async with trio.open_nursery() as holders:
                for _ in range(60):
                    holders.start_soon(hold, client, session, held)
                await until(lambda: len(held) == 60)  # noqa: B023
                holders.cancel_scope.cancel()
        assert len(traffic.read_bytes) < 30
        assert {item.attempt for item in held} == {1}

    with_a_session(scenario)


def test_a_shared_read_takes_fewer_items_if_they_are_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shared_search, "_READ_BYTES", 35_000)

    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        fill(node, 21, 10_000)
        held: list[Item] = []
        await nursery.start(started_holding, client, session, held)
        traffic = Traffic(node)
        for _ in range(20):
            nursery.start_soon(hold, client, session, held)
        await until(lambda: len(held) == 21)
        assert max(traffic.read_bytes) // 10_000 == 4

    with_a_session(scenario)


def test_the_idle_claims_of_a_client_take_one_place_in_line_and_all_wake_for_a_burst() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        held: list[Item] = []
        for _ in range(41):
            nursery.start_soon(hold, client, session, held)
        await trio.sleep(1)
        traffic = Traffic(node)
        await trio.sleep(30)
        assert (traffic.total, len(node.keys_below(b"q/waiting/"))) == (0, 1)
        fill(node, 40)
        await until(lambda: len(held) == 40, 10 * ROUND_TRIP_S)
        await trio.sleep(1)
        fill(node, 1)
        await until(lambda: len(held) == 41)

    with_a_session(scenario)


def test_a_dead_worker_in_the_line_delays_no_new_claim() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        node.guarded(None, Op.LEASE_GRANT, [600, 7])
        node.guarded(None, Op.PUT, [b"q/waiting/worker-7-1", b"", 7, False, False, False])
        held: list[Item] = []
        nursery.start_soon(hold, client, session, held)
        await trio.sleep(1)
        fill(node, 1)
        nursery.start_soon(hold, client, session, held)
        await until(lambda: held, 0.1)

    with_a_session(scenario)


def test_a_single_try_waits_for_no_other_search() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        queue = client.queue("q")
        await queue.put(b"a")
        held: list[Item] = []
        search = search_of(queue._state, b"q/")
        stuck = search.find(object(), lambda _: (yield), lambda: 1)  # type: ignore[arg-type, misc]
        next(stuck)
        nursery.start_soon(hold, client, session, held)
        await trio.sleep(1)
        assert not held
        began = trio.current_time()
        async with queue.claim(session, wait=0) as item:
            assert (item.value, trio.current_time() - began) == (b"a", pytest.approx(2 * ROUND_TRIP_S))

    with_a_session(scenario)


@pytest.mark.parametrize("has_backlog", [True, False])
@pytest.mark.parametrize("cancelled", [1, 2])
@pytest.mark.parametrize("trips", [0.5, 1.5, 2.5, 3.5, 20])
def test_claims_that_are_cancelled_leave_the_search_to_the_others(
    trips: float, cancelled: int, has_backlog: bool
) -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        await client.queue("q").put(b"")
        await client.queue("q").get()
        fill(node, 2 * has_backlog)
        held: list[Item] = []
        async with trio.open_nursery() as first:
            for _ in range(cancelled):
                first.start_soon(hold, client, session, [])
            await run_until_idle()
            for _ in range(2):
                nursery.start_soon(hold, client, session, held)
            await trio.sleep(trips * ROUND_TRIP_S)
            first.cancel_scope.cancel()
        await trio.sleep(1)
        fill(node, 2 * (not has_backlog))
        await until(lambda: len(held) == 2, 1)

    with_a_session(scenario)


def test_a_claim_that_is_cancelled_as_it_wakes_leaves_its_item_to_the_next() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        queue = client.queue("q")
        held: list[Item] = []
        nursery.start_soon(hold, client, session, held)
        await trio.sleep(1)
        nursery.start_soon(hold, client, session, held)
        await trio.sleep(1)
        # This search stands for a claim whose task is woken, and then cancelled before it runs.
        search = search_of(queue._state, b"q/")
        search._waiting[claim := object()] = AwaitWake()
        nursery.start_soon(hold, client, session, held)
        await trio.sleep(1)
        values = fill(node, 3)
        await trio.sleep(1)
        assert len(held) == 2
        search.finish(claim)
        await until(lambda: len(held) == 3)
        assert [item.value for item in held] == values

    with_a_session(scenario)


def test_each_claim_gets_the_error_of_a_search_that_is_refused() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        def refuse() -> None:
            raise PermissionDenied("etcdserver: permission denied")

        async def claim() -> None:
            with pytest.raises(PermissionDenied):
                await hold(client, session, [])

        await client.queue("q").put(b"")
        Traffic(node).before_read = refuse
        async with trio.open_nursery() as claims:
            for _ in range(3):
                claims.start_soon(claim)

    with_a_session(scenario)


def test_a_claim_that_began_by_waiting_for_another_is_cancelled_when_it_is_lost() -> None:
    async def scenario(node: MachineNode, client: Client, session: Session, nursery: trio.Nursery) -> None:
        for _ in range(2):
            await client.queue("q").put(b"")
        held: list[Item] = []

        async def lose() -> None:
            with suppress(LockLost):
                await hold(client, session, held)

        with trio.fail_after(5):
            async with trio.open_nursery() as claims:
                claims.start_soon(lose)
                claims.start_soon(lose)
                await until(lambda: len(held) == 2)
                await client.delete("q/held/owner-", prefix=True)

    with_a_session(scenario)


def test_a_forked_child_has_a_search_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        state = opened[0].queue("q")._state
        search = search_of(state, b"q/")
        assert search_of(state, b"q/") is search is not search_of(state, b"other/")
        with monkeypatch.context() as patch:
            patch.setattr("coord.system.forks.count", lambda: 7)
            assert search_of(state, b"q/") is not search

    run_scenario(scenario)
