"""The durability checker reads the disks. It knows exactly what is durable, and no member may claim more."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest
from attrs import define, field

from coord.errors import NotDurable
from coord.loops.on_trio import TRIO
from coord.protocol.ops import PEER_SUBPROTOCOL
from coord.protocol.peer.frames import encode_frame
from coord.protocol.peer.messages import AppendReply, PeerMessage, VoteReply
from coord.raft.types import Configuration, HardState
from coord.testing.checks.durability import DurabilityChecker, DurableLog
from coord.testing.cluster import Cluster
from coord.testing.memory_links import MemoryWire
from coord.testing.sim.disk import SimDisk
from simulators.nodes.scenarios.safety import others, play
from tests.wal.rig import Rig, random_step


@define(eq=False)
class Machine:
    """A member's machine, with its own log."""

    member_id: int
    is_wiped: bool = False
    disks_before_rollback: tuple[SimDisk, ...] = ()
    rig: Rig = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.rig = Rig(member=self.member_id)
        self.rig.recover()

    @property
    def name(self) -> str:
        return f"n{self.member_id}"

    @property
    def disk(self) -> SimDisk:
        return self.rig.disk


@pytest.mark.parametrize("seed", range(8))
def test_the_durable_log_is_what_a_recovery_finds(seed: int) -> None:
    randomness = random.Random(seed)
    rig = Rig(disk=SimDisk(seed))
    rig.recover()
    log = DurableLog(rig.disk)
    for _ in range(60):
        random_step(rig, randomness)
        if randomness.random() < 0.1:
            rig.disk.crash()
            rig.recover()
        # Sometimes it looks so rarely that segments are removed in between.
        if randomness.random() < 0.5:
            log.catch_up()
    log.catch_up()
    _, found = rig.recover_on(rig.disk.image())
    assert log.last_index == found.last_index
    assert (log.hard_state.term, log.hard_state.vote) == (found.hard_state.term, found.hard_state.vote)
    for index, term, _ in found.entries:
        assert log.holds(index, term), index
        assert log.holds(index, term + 1) <= (index <= found.start_index), index
    assert not log.holds(found.last_index + 1, found.hard_state.term)


def test_the_durable_log_lacks_unsynced_entries() -> None:
    disk = SimDisk()
    rig = Rig(disk=disk)
    rig.recover()
    log = DurableLog(disk)
    seen: list[tuple[str, int]] = []

    def observe(operation: str) -> None:
        log.catch_up()
        seen.append((operation.partition(" ")[0], log.last_index))

    disk.observer = observe
    rig.write([(1, 1, b"v")])
    log.catch_up()
    assert seen == [("write", 0)]
    assert log.last_index == 1


def say(checker: DurabilityChecker, machine: Machine, message: PeerMessage) -> None:
    wire = MemoryWire(subprotocol=PEER_SUBPROTOCOL, loop=TRIO)
    checker.sent(machine, wire.client, encode_frame([message]))


@pytest.mark.parametrize(
    ("message", "is_founded"),
    [
        (AppendReply(1, 2, 3, 2), True),
        (AppendReply(1, 2, 3, 3), False),
        (AppendReply(1, 2, 4, 2), False),
        (AppendReply(1, 2, 4, 9, is_rejected=True), True),
        (VoteReply(1, 5, 3, is_pre=False), True),
        (VoteReply(1, 6, 3, is_pre=False), False),
        (VoteReply(1, 5, 4, is_pre=False), False),
        (VoteReply(1, 6, 2, is_pre=False), True),
        (VoteReply(1, 6, 4, is_pre=True), True),
        (VoteReply(1, 6, 4, is_pre=False, refusal="no"), True),
    ],
)
def test_votes_and_acknowledgements_are_checked_against_the_disk(message: PeerMessage, is_founded: bool) -> None:
    machine = Machine(1)
    checker = DurabilityChecker()
    machine.rig.write([(1, 1, b"a"), (2, 3, b"b")], HardState(3, 5, 0))
    if is_founded:
        say(checker, machine, message)
    else:
        with pytest.raises(NotDurable, match="n1"):
            say(checker, machine, message)


def committed(holders: int, change: Callable[[list[Machine]], None] = lambda machines: None, **roles: object) -> bool:
    """Return whether entry 1 may be committed if this many of three disks have it."""
    machines = [Machine(number) for number in (1, 2, 3)]
    for machine in machines[:holders]:
        machine.rig.write([(1, 1, b"v")])
    for machine in machines[holders:]:
        machine.rig.write([(1, 2, b"other")])
    change(machines)
    configuration = Configuration(**{"voters": frozenset((1, 2, 3)), **roles})  # type: ignore[arg-type]
    try:
        DurabilityChecker().committed(machines, configuration, 1, 1)
    except NotDurable:
        return False
    return True


def test_a_commit_is_checked_against_the_disks_of_a_quorum() -> None:
    assert [committed(holders) for holders in range(4)] == [False, False, True, True]
    # S1: a blank member counts for the quorum's size, but never towards a quorum.
    assert not committed(2, blank=frozenset((2,)))
    assert not committed(2, voters=frozenset((1, 2, 3)), outgoing=frozenset((3,)))


def test_a_wiped_disk_is_not_checked() -> None:
    def wipe(machines: list[Machine]) -> None:
        machines[2].is_wiped = True

    def retire(machines: list[Machine]) -> None:
        del machines[2]

    assert committed(1, wipe)
    assert committed(1, retire)


def test_every_simulated_cluster_checks_durability() -> None:
    async def scenario(cluster: Cluster) -> None:
        leader, *_ = await others(cluster)
        before = cluster.durability.checked
        for number in range(10):
            await cluster.connection(leader).put(b"%d" % number, b"v")
        # At least three disks are checked for a commit, and two acknowledgements come before or after it.
        assert cluster.durability.checked >= before + 40

    play(scenario)
