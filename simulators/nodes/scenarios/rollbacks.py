"""Short scenarios with disk rollbacks (S1, S31 to S35). Each one asserts that nothing is lost.

In most of them, one of three members is down while the others acknowledge writes. Then one of these, the victim, loses
them in a rollback. It must not form a quorum with the member that was down. This is tested before the third member
dies, while it restarts, and after its death.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from coord.codec import decode
from coord.errors import ApiError, ConnectionLost
from coord.protocol.ops import Method, PeerFrame
from coord.testing.cluster import Cluster
from coord.testing.memory_links import MemoryLink
from coord.testing.sim.node import SimHost
from simulators.nodes.operator import Operator

WRITES: Final = 5


async def a_follower_is_rolled_back_and_its_leader_dies(cluster: Cluster) -> None:
    """Only the leader knew of the writes. That evidence must survive its death, and a restart of the victim."""
    leader, victim, absent = await _others(cluster)
    await _lose_writes(cluster, victim, leader, absent)
    await cluster.start(victim)
    await cluster.advance(3.0)
    await cluster.kill(leader)
    await cluster.kill(victim, power=False)
    await _start_all(cluster, victim, absent)
    await _assert_no_leader(cluster, 10.0)
    await cluster.start(leader)
    await _assert_nothing_lost(cluster)


async def a_second_rollback_comes_while_the_leader_is_down(cluster: Cluster) -> None:
    """The victim has passed on what it learned. The member that was down during the writes reports it back."""
    leader, victim, absent = await _others(cluster)
    copy = await _lose_writes(cluster, victim, leader, absent)
    await cluster.start(victim)
    await cluster.advance(3.0)
    await cluster.kill(leader)
    await cluster.start(absent)
    await cluster.advance(3.0)
    await cluster.kill(victim)
    cluster.put_back(victim, copy)
    await cluster.start(victim)
    await _assert_no_leader(cluster, 10.0)
    await cluster.start(leader)
    await _assert_nothing_lost(cluster)


async def a_follower_is_rolled_back_while_its_leader_restarts(cluster: Cluster) -> None:
    """The leader sees the victim die, and restarts. What it knew must be on its disk, or be reported again."""
    leader, victim, absent = await _others(cluster)
    await _lose_writes(cluster, victim, leader, absent)
    await cluster.advance(1.0)
    await cluster.kill(leader)
    await _start_all(cluster, leader, victim, absent)
    await _assert_nothing_lost(cluster)


async def a_leader_is_rolled_back(cluster: Cluster) -> None:
    """Its followers have what it acknowledged. They may not know that it was committed, and are heard last."""
    leader, follower, absent = await _others(cluster)
    await _lose_writes(cluster, leader, leader, absent)
    for name in (leader, absent):
        cluster.slow(follower, name, 0.3)
    await _start_all(cluster, absent, leader)
    await _assert_nothing_lost(cluster)
    assert cluster.node(follower).rejoin.why == "", "the member that kept everything was taken for rolled back"


async def a_leader_is_rolled_back_and_its_follower_dies(cluster: Cluster) -> None:
    """The follower reported the commit index, but had no further effect: its disk is slow, and then it ends."""
    leader, follower, absent = await _others(cluster)
    await _lose_writes(cluster, leader, leader, absent)
    cluster.slow_disk(follower, 60.0, log_only=True)
    await cluster.start(leader)
    await cluster.advance(0.5)
    await cluster.kill(follower, power=False)
    await cluster.kill(leader)
    await _start_all(cluster, absent, leader)
    await _assert_no_leader(cluster, 10.0)
    await cluster.start(follower)
    await _assert_nothing_lost(cluster)


async def a_leader_is_rolled_back_to_before_its_term(cluster: Cluster) -> None:
    """Its follower has an entry of that term, which no member knows to be committed.

    No other member may lead in that term.
    """
    follower, victim, absent = await _others(cluster)
    await cluster.kill(absent)
    copy = cluster.members[victim].host.image()
    member = cluster.node(victim).member_id
    await cluster.connection(follower).request(Method.MOVE_LEADER, [member], timeout_s=10.0)
    while cluster.leader_now() != victim:
        await cluster.advance(0.0005)
    cluster.slow(follower, victim, 1.0)
    await cluster.advance(0.05)
    term = cluster.node(victim).raft.term
    await cluster.kill(victim)
    cluster.heal()
    cluster.put_back(victim, copy)
    await cluster.start(victim)
    await cluster.advance(0.1)
    await cluster.kill(follower)
    await cluster.start(absent)
    with trio.move_on_after(10.0):
        # There is no leader if the follower knew that the entry is committed.
        while (leader := cluster.leader_now()) is None:
            await cluster.advance(0.05)
        assert cluster.node(leader).raft.term > term, f"two members led in term {term}"


async def a_member_is_rolled_back_to_before_its_rejoin(cluster: Cluster) -> None:
    """The same copy is restored twice. The log names an incarnation of this member that its disk never had."""
    leader, victim, absent = await _others(cluster)
    copy = await _lose_writes(cluster, victim, leader, absent)
    await _start_all(cluster, victim, absent)
    await _assert_nothing_lost(cluster)
    await cluster.kill(victim)
    cluster.put_back(victim, copy)
    await cluster.start(victim)
    await _assert_nothing_lost(cluster)


async def a_member_is_rolled_back_under_a_leader_that_rejoined(cluster: Cluster) -> None:
    """The member knows the leader's old incarnation, and no other member can report the new one."""
    await cluster.leader()
    copies = {name: member.host.image() for name, member in cluster.members.items()}
    _, one, other = await _others(cluster)
    await cluster.kill(one)
    cluster.put_back(one, copies[one])
    await cluster.start(one)
    await cluster.connection(other).put(b"acknowledged/0", b"yes", timeout_s=10.0)
    await _wait_rejoined(cluster, one)
    await _transfer_leadership(cluster, one)
    await cluster.kill(other)
    cluster.put_back(other, copies[other])
    await cluster.start(other)
    await _wait_rejoined(cluster, other)
    assert cluster.leader_now() == one, "the leader has changed, which defeats this scenario"


async def a_leader_rejoined_twice_while_a_member_was_down(cluster: Cluster) -> None:
    """The leader's disk was replaced by the same copy twice.

    It cannot name the incarnation that the other member knows.
    """
    await cluster.advance(2.0)
    leader = await cluster.leader()
    twice, away = [name for name in cluster.names if name != leader][:2]
    copy = cluster.members[twice].host.image()
    for number in range(WRITES):
        await cluster.connection(leader).put(b"acknowledged/%d" % number, b"yes", timeout_s=10.0)
    for is_second in (False, True):
        if is_second:
            await cluster.kill(away)
        await cluster.kill(twice)
        cluster.put_back(twice, copy)
        await cluster.start(twice)
        await _wait_rejoined(cluster, twice)
        await cluster.advance(1.0)
    await _transfer_leadership(cluster, twice)
    await cluster.start(away)
    await _wait_rejoined(cluster, away)
    assert cluster.leader_now() == twice, "the leader has changed, which defeats this scenario"


async def a_rollback_restores_uncommitted_entries(cluster: Cluster) -> None:
    """S31: its log is longer than what the member has acknowledged since, but it is another log."""
    victim, one, other = await _others(cluster)
    cluster.partition([victim], [one, other])
    for _ in range(4 * WRITES):
        with trio.move_on_after(0.02):
            await cluster.connection(victim).put(b"acknowledged/0", b"never committed")
    copy = cluster.members[victim].host.image()
    await cluster.advance(3.0)
    cluster.heal()
    await _write(cluster, await cluster.leader())
    await _wait_rejoined(cluster, victim)
    await _roll_back(cluster, victim, copy)
    await cluster.start(victim)
    await _assert_nothing_lost(cluster)
    assert cluster.happened["node.past.lost"] == 1, "nobody has noticed"


async def a_hello_is_overtaken_and_its_sender_does_not_answer(cluster: Cluster) -> None:
    """S32: no disk is touched. The receiver learns of later acknowledgements while the hello is under way."""
    leader, slow, receiver = await _others(cluster)
    cluster.slow(slow, receiver, 0.3)
    cluster.reset(slow, receiver)
    await cluster.advance(0.05)
    await _write(cluster, leader)
    cluster.reset(leader, receiver)
    await cluster.advance(0.1)
    probe_s = cluster.node(receiver).options.peer_timeouts.probe_s
    cluster.slow(slow, receiver, probe_s + 0.1)
    await cluster.kill(leader)
    await cluster.advance(probe_s + 0.2)
    cluster.heal()
    await cluster.advance(5.0)
    assert not cluster.happened["node.past.lost"], "an intact disk was taken for rolled back"
    await cluster.leader()


async def the_answer_to_a_probe_is_overtaken_by_a_restart(cluster: Cluster) -> None:
    """S32: no disk is touched. The receiver meets the next start of a member while it waits for the answer."""
    _, restarted, receiver = await _others(cluster)
    late_s = 0.9 * cluster.node(receiver).options.peer_timeouts.probe_s
    delayed: list[MemoryLink] = []

    def delay_answers(link: MemoryLink, message: bytes) -> None:
        if (link.name, link.peer) == (restarted, receiver) and decode(message)[0] == PeerFrame.WELCOME:
            link.delay_s = late_s
            delayed.append(link)

    await cluster.kill(restarted, power=False)
    on_send, cluster.network.on_send = cluster.network.on_send, delay_answers
    await cluster.start(restarted)
    await cluster.advance(0.1)
    cluster.network.on_send = on_send
    # A simulated kill drops what is still under way on an open link. A real network delivers it.
    for link in delayed:
        link.close()
    await cluster.kill(restarted, power=False)
    await cluster.start(restarted)
    await cluster.advance(5.0)
    assert not cluster.members[receiver].host.directory.history.rolled_back, "an intact disk was taken for rolled back"
    await cluster.leader()


async def a_deposed_leader_reaches_a_member_that_lost_the_new_term(cluster: Cluster) -> None:
    """S33: the member that knows the new term is heard a moment later."""
    replaced, victim, knowing = await _others(cluster)
    copy = cluster.members[victim].host.image()
    cluster.pause(replaced)
    cluster.partition([replaced], [victim, knowing])
    await cluster.advance(3.0)
    await _write(cluster, knowing)
    await _roll_back(cluster, victim, copy)
    for name in (victim, knowing):
        cluster.reset(replaced, name)
    cluster.heal()
    cluster.partition([replaced, victim], [victim, knowing])
    cluster.slow(knowing, victim, 0.3)
    await cluster.start(victim)
    cluster.resume(replaced)
    for _ in range(10):
        with suppress(ApiError):
            found = await cluster.connection(replaced).get(b"acknowledged/0", timeout_s=0.1)
            assert found == b"yes", "a read misses an acknowledged write"
        await cluster.advance(0.02)
    cluster.heal()
    await _assert_nothing_lost(cluster)


async def the_intact_member_starts_a_moment_later(cluster: Cluster) -> None:
    """S33: its port refuses the first connection."""
    leader, victim, absent = await _others(cluster)
    await _lose_writes(cluster, victim, leader, absent)
    await cluster.kill(leader)
    await _start_all(cluster, victim, absent)
    await _assert_no_leader(cluster, 0.7)
    await cluster.start(leader)
    await _assert_nothing_lost(cluster)


async def a_member_is_rolled_back_to_a_single_voter(cluster: Cluster) -> None:
    """S34: it takes itself for a quorum, and knows no member to ask."""
    first = await cluster.leader()
    await cluster.connection(first).put(b"acknowledged/0", b"not yet")
    copy = cluster.members[first].host.image()
    operator = Operator(cluster, random.Random(1), gives_up=lambda: False)
    for _ in range(2):
        await operator.add(cluster.new_name())
    await _write(cluster, first)
    await _roll_back(cluster, first, copy)
    # By then the others dial it only once a second.
    await cluster.advance(5.0)
    await cluster.start(first)
    await _assert_nothing_lost(cluster)


async def two_rollbacks_are_detected_by_different_members(cluster: Cluster) -> None:
    """S35: each member that detects one can do without that member, but the cluster cannot do without both."""
    await _roll_back_two(cluster, has_removal=False)


async def two_members_are_rolled_back_to_before_a_removal(cluster: Cluster) -> None:
    """S35: both count again once every voter answers, although their disks list a voter that never will."""
    await _roll_back_two(cluster, has_removal=True)


async def two_members_are_rolled_back_to_before_a_move(cluster: Cluster) -> None:
    """S35: both know only the old address of a voter, which they must hear from before they count again."""
    intact, one, other = await _others(cluster)
    operator = Operator(cluster, random.Random(1), gives_up=lambda: False)
    later = cluster.new_name()
    await operator.add(later)
    await cluster.advance(2.0)
    copies = {name: await _copy_disk(cluster, name) for name in (one, other)}
    await _move(cluster, operator, later)
    await _write(cluster, intact)
    await cluster.advance(0.5)
    for name in (intact, later):
        await cluster.kill(name)
    await _start_rolled_back(cluster, copies)
    cluster.pause(one)
    await cluster.start(intact)
    await cluster.advance(2.0)
    cluster.resume(one)
    await cluster.start(later)
    await _assert_nothing_lost(cluster)
    assert cluster.happened["node.past.lost"] == len(copies), "the scenario has not happened"


async def a_member_returns_to_the_address_on_two_rolled_back_disks(cluster: Cluster) -> None:
    """S35: its own log, which is the newest, still lists the address that it has left again.

    The two disks are from just after the founding, so they do not even show that their members have joined.
    """
    intact, one, other = await _others(cluster)
    copies = {name: await _copy_disk(cluster, name) for name in (one, other)}
    await _move(cluster, Operator(cluster, random.Random(1), gives_up=lambda: False), intact)
    await _write(cluster, intact)
    await cluster.advance(0.5)
    await cluster.kill(intact)
    await _start_rolled_back(cluster, copies)
    cluster.pause(one)
    settings = cluster.members[intact].host.settings
    listed, settings.moved_to = settings.moved_to, ""
    await cluster.start(intact)
    await cluster.advance(2.0)
    cluster.resume(one)
    elections = cluster.happened["raft.election.won"]
    await cluster.advance(10.0)
    assert cluster.happened["raft.election.won"] > elections, "all members reach each other, but elect no leader"
    # Without a host key, a member cannot put its address into the log by itself.
    await cluster.kill(intact)
    settings.moved_to = listed
    await cluster.start(intact)
    await _assert_nothing_lost(cluster)


async def only_a_rolled_back_member_has_the_writes(cluster: Cluster) -> None:
    """S35: the other two are a majority, but must not go on without it."""
    suspect, victim, absent = await _others(cluster)
    await _lose_writes(cluster, victim, suspect, absent)
    await cluster.kill(suspect)
    copy = cluster.members[suspect].host.image()
    # The member that lacks the writes sees one more start of it, and nothing else.
    await _start_all(cluster, suspect, absent)
    await cluster.advance(0.5)
    await _roll_back(cluster, suspect, copy)
    await _start_all(cluster, suspect, victim)
    await _assert_nothing_lost(cluster)


async def _roll_back_two(cluster: Cluster, *, has_removal: bool) -> None:
    intact, one, other = await _others(cluster)
    operator = Operator(cluster, random.Random(1), gives_up=lambda: False)
    removed = [cluster.new_name()] if has_removal else []
    for name in removed:
        await operator.add(name)
        await cluster.advance(2.0)
    copies = {name: await _copy_disk(cluster, name) for name in (other, one)}
    for name in removed:
        await operator.remove(name, must=True)
    await _write(cluster, intact)
    await cluster.kill(intact)
    for name, copy in copies.items():
        await _roll_back(cluster, name, copy)
    await _start_all(cluster, one, other)
    await cluster.advance(2.0)
    cluster.pause(other)
    await cluster.start(intact)
    await cluster.advance(2.0)
    cluster.resume(other)
    await _assert_nothing_lost(cluster)
    assert cluster.happened["node.past.lost"] == len(copies), "the scenario has not happened"


async def _copy_disk(cluster: Cluster, name: str) -> SimHost:
    """Restart a member, and return its disk as it was in between."""
    await cluster.kill(name)
    copy = cluster.members[name].host.image()
    await cluster.start(name)
    await cluster.advance(2.0)
    return copy


async def _write(cluster: Cluster, name: str) -> None:
    for number in range(WRITES):
        await cluster.connection(name).put(b"acknowledged/%d" % number, b"yes", timeout_s=10.0)


async def _roll_back(cluster: Cluster, name: str, copy: SimHost) -> None:
    await cluster.kill(name)
    cluster.put_back(name, copy)


async def _others(cluster: Cluster) -> tuple[str, str, str]:
    await cluster.advance(2.0)
    leader = await cluster.leader()
    one, other = (name for name in cluster.names if name != leader)
    return leader, one, other


async def _lose_writes(cluster: Cluster, victim: str, leader: str, absent: str) -> SimHost:
    """Have writes acknowledged while `absent` is down, and then roll back the disk of `victim`.

    Return the older copy of that disk.
    """
    await cluster.kill(absent)
    copy = cluster.members[victim].host.image()
    await _write(cluster, leader)
    # The others learn of the last commit with the next tick.
    await cluster.advance(0.1)
    await _roll_back(cluster, victim, copy)
    return copy


async def _transfer_leadership(cluster: Cluster, name: str) -> None:
    """Transfer the leadership to a member."""
    member = cluster.node(name).member_id
    while cluster.leader_now() != name:
        await cluster.connection(await cluster.leader()).request(Method.MOVE_LEADER, [member], timeout_s=10.0)


async def _start_rolled_back(cluster: Cluster, copies: dict[str, SimHost]) -> None:
    """Put these disks back, and let their members run for long enough to meet each other."""
    for name, copy in copies.items():
        await _roll_back(cluster, name, copy)
    await _start_all(cluster, *copies)
    await cluster.advance(3.0)


async def _move(cluster: Cluster, operator: Operator, name: str) -> None:
    url = f"http://{name}:8380"
    while await operator.request(Method.MEMBER_UPDATE, cluster.members[name].member_id, [url]) is None:
        await cluster.advance(0.3)
    await cluster.advance(0.5)
    await cluster.kill(name)
    cluster.members[name].host.settings.moved_to = url
    await cluster.start(name)
    await cluster.advance(3.0)


async def _wait_rejoined(cluster: Cluster, name: str) -> None:
    """Wait until a member has everything that the leader knows to be committed."""
    with trio.fail_after(30.0):
        while (leader := cluster.leader_now()) is None or not _has_rejoined(cluster, name, leader):
            await cluster.advance(0.05)


def _has_rejoined(cluster: Cluster, name: str, leader: str) -> bool:
    node = cluster.node(name)
    return not node.rejoin.is_rejoining and node.machine.applied_index >= cluster.node(leader).raft.log.committed


async def _start_all(cluster: Cluster, *names: str) -> None:
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(cluster.start, name)


async def _assert_no_leader(cluster: Cluster, seconds: float) -> None:
    ends = trio.current_time() + seconds
    while trio.current_time() < ends:
        assert cluster.leader_now() is None, "members that lack what was acknowledged have a leader"
        await cluster.advance(0.05)


async def _assert_nothing_lost(cluster: Cluster) -> None:
    """All members return, and each has everything that was acknowledged."""
    for name in cluster.names:
        for number in range(WRITES):
            found = await _get(cluster, name, b"acknowledged/%d" % number)
            assert found == b"yes", f"what was acknowledged is {found!r} for {name} now"
    for name in cluster.names:
        node = cluster.node(name)
        assert not node.rejoin.is_rejoining, f"{name} did not rejoin"
        assert not node.removed.is_set(), f"{name} takes itself for removed"


async def _get(cluster: Cluster, name: str, key: bytes) -> bytes | None:
    with trio.fail_after(30.0):
        while True:
            try:
                return await cluster.connection(name).get(key, timeout_s=5.0)
            except ApiError, ConnectionLost:
                await cluster.advance(0.1)


ROLLBACK_SCENARIOS: Final[dict[str, Callable[[Cluster], Awaitable[None]]]] = {
    scenario.__name__: scenario
    for scenario in (
        a_follower_is_rolled_back_and_its_leader_dies,
        a_second_rollback_comes_while_the_leader_is_down,
        a_follower_is_rolled_back_while_its_leader_restarts,
        a_leader_is_rolled_back,
        a_leader_is_rolled_back_and_its_follower_dies,
        a_leader_is_rolled_back_to_before_its_term,
        a_member_is_rolled_back_to_before_its_rejoin,
        a_member_is_rolled_back_under_a_leader_that_rejoined,
        a_leader_rejoined_twice_while_a_member_was_down,
        a_rollback_restores_uncommitted_entries,
        a_hello_is_overtaken_and_its_sender_does_not_answer,
        the_answer_to_a_probe_is_overtaken_by_a_restart,
        a_deposed_leader_reaches_a_member_that_lost_the_new_term,
        the_intact_member_starts_a_moment_later,
        a_member_is_rolled_back_to_a_single_voter,
        two_rollbacks_are_detected_by_different_members,
        two_members_are_rolled_back_to_before_a_removal,
        two_members_are_rolled_back_to_before_a_move,
        a_member_returns_to_the_address_on_two_rolled_back_disks,
        only_a_rolled_back_member_has_the_writes,
    )
}
