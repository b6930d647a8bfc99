"""How workers follow their group: by a watch, and by reads only when that fails."""

from __future__ import annotations

from collections import Counter
from functools import partial
from random import Random

import pytest
import trio

from coord.client.client import connect
from coord.client.recipes.partitions import _Follower
from coord.codec import encode
from coord.errors import PermissionDenied, ResourceExhausted
from coord.protocol.ops import Method, Op
from tests.client.fake_node import Session
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network, run

NAMES = [str(number) for number in range(120)]


class MeteredNode(MachineNode):
    """Counts the bytes of its answers to reads, and can refuse them."""

    read_bytes = 0
    is_refusing = False

    def ask(self, method, arguments):
        if self.is_refusing and method == Method.RANGE and arguments[1:]:
            raise PermissionDenied("etcdserver: permission denied")
        answer = super().ask(method, arguments)
        self.read_bytes += len(encode(answer))
        return answer


class Group:
    def __init__(self, nursery):
        self.node = MeteredNode()
        self.network = Network(nursery, {"n1:1": self.node})
        self.nursery = nursery
        self.owners = {}
        self.errors = []

    async def join(self, number):
        """Start a worker, and return the size of each share once the group is at rest."""
        self.nursery.start_soon(self.worker, number)
        await trio.sleep(5)
        return sorted(Counter(self.owners.values()).values())

    async def worker(self, number):
        dial = self.network.dial
        async with connect("n1:1", random=Random(number), dial=dial, clock=trio.current_time) as client:
            try:
                async with client.session(600) as session:
                    await session.partitions("g", NAMES, partial(self.work, number))
            except PermissionDenied as error:
                self.errors.append(error)

    async def work(self, number, partition):
        assert self.owners.setdefault(partition.name, number) == number
        try:
            await trio.sleep_forever()
        finally:
            del self.owners[partition.name]


@pytest.mark.slow
def test_a_joining_worker_makes_the_others_read_its_list_and_nothing_else() -> None:
    async def test(nursery):
        group = Group(nursery)
        for number in range(9):
            await group.join(number)
        group.node.read_bytes = 0
        assert await group.join(9) == 10 * [12]
        lists_bytes, owners_bytes = 9 * 8 * len(NAMES), 50 * len(NAMES)
        assert group.node.read_bytes < lists_bytes + owners_bytes + 2500

    run(test)


def test_the_first_worker_begins_without_a_pause() -> None:
    async def test(nursery):
        group = Group(nursery)
        nursery.start_soon(group.worker, 0)
        await trio.sleep(0.04)
        assert len(group.owners) >= 64

    run(test)


@pytest.mark.parametrize("is_refused", [False, True])
def test_after_an_outage_a_worker_reads_again_and_raises_a_refusal(is_refused: bool) -> None:
    async def test(nursery):
        group = Group(nursery)
        assert await group.join(0) == [120]
        group.node.is_refusing = is_refused
        group.network.cut("n1:1")
        await trio.sleep(1)
        group.network.down.clear()
        await trio.sleep(5)
        assert (len(group.errors), len(group.owners)) == ((1, 0) if is_refused else (0, 120))
        if not is_refused:
            assert await group.join(1) == [60, 60]

    run(test)


def test_a_watch_that_a_compaction_has_ended_is_replaced_so_the_worker_does_not_poll() -> None:
    async def test(nursery):
        group = Group(nursery)
        await group.join(0)
        group.network.cut("n1:1")
        for _ in range(3):
            group.node.guarded(None, Op.PUT, [b"other", b"", 0])
        group.node.compact_revision = group.node.revision
        group.network.down.clear()
        await trio.sleep(5)
        group.node.read_bytes = 0
        await trio.sleep(5)
        assert (group.node.read_bytes, len(group.owners)) == (0, 120)

    run(test)


def test_a_worker_has_one_watch_on_its_group_and_none_after_it_has_left() -> None:
    async def test(nursery):
        group = Group(nursery)

        def watches():
            return [one[0] for session in group.node.sessions for one in session.watches.values() if one[1]]

        dial = group.network.dial
        async with (
            connect("n1:1", random=Random(1), dial=dial, clock=trio.current_time) as client,
            client.session(600) as session,
        ):
            async with trio.open_nursery() as working:
                working.start_soon(session.partitions, "g", ["a"], partial(group.work, 0))
                await trio.sleep(1)
                assert watches() == [b"g/partitions/owner/"]
                working.cancel_scope.cancel()
            await trio.sleep(1)
            assert watches() == []

    run(test)


def test_a_worker_at_its_limit_of_watches_polls_twice_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    create = Session.create
    refused = []

    def refuse_ranges(session, key, end, *rest):
        if end:
            refused.append(key)
            raise ResourceExhausted("coord: too many requests: user 'shop' is at its limit of watches")
        return create(session, key, end, *rest)

    monkeypatch.setattr(Session, "create", refuse_ranges)

    async def test(nursery):
        group = Group(nursery)
        assert await group.join(0) == [120]
        assert len(refused) <= 11
        assert await group.join(1) == [60, 60]

    run(test)


def test_a_worker_that_starts_on_some_partitions_goes_on_to_take_the_rest() -> None:
    """No event follows the one that shows both a gained partition and a free one."""

    async def test(nursery):
        group = Group(nursery)
        await group.join(0)
        (lease,) = group.node.leases_left
        for name in "01":
            group.node.guarded(None, Op.DELETE_RANGE, [b"g/partitions/owner/" + name.encode()])
        group.node.guarded(None, Op.PUT, [b"g/partitions/owner/0", b"", lease])
        await trio.sleep(5)
        assert len(group.owners) == 120

    run(test)


def test_a_burst_of_changes_makes_a_worker_look_at_its_group_once(monkeypatch) -> None:
    looks = []
    follow = _Follower.next

    async def counted(follower):
        await follow(follower)
        looks.append(follower)

    async def test(nursery):
        group = Group(nursery)
        await group.join(0)
        assert looks
        start, _ = looks[0]._worker.interval
        looks.clear()
        for number in range(4):
            group.node.guarded(None, Op.PUT, [start + b"unknown-%d" % number, b""])
            await trio.sleep(0.01)
        await trio.sleep(1)
        assert len(looks) == 1

    monkeypatch.setattr(_Follower, "next", counted)
    run(test)
