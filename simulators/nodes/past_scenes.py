"""Short scenes with disks that are replaced by an older copy (S1, S31 to S35). Each one asserts that nothing is lost.

In most of them, one of three members is down while the others acknowledge writes. Then one of these forgets them. It
must not form a quorum with the member that was down. This is tested before the third member dies, while it restarts,
and after its death.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import trio

from coord.errors import ApiError
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster
from coord.testing.sim.connection import ConnectionLost
from coord.testing.sim.node import SimHost
from simulators.nodes.operator import Operator

WRITES: Final = 5


async def a_member_forgets_and_its_leader_dies(cluster: Cluster) -> None:
    """Only the leader knew. Its information must survive its end, and a restart of the member."""
    leader, forgetful, absent = await _others(cluster)
    await _forget(cluster, forgetful, leader, absent)
    await cluster.start(forgetful)
    await cluster.advance(3.0)
    await cluster.kill(leader)
    await cluster.kill(forgetful, power=False)
    await _start_all(cluster, forgetful, absent)
    await _must_have_no_leader(cluster, 10.0)
    await cluster.start(leader)
    await _must_be_whole(cluster)


async def a_member_forgets_again_when_nobody_else_knows(cluster: Cluster) -> None:
    """The member has passed on what it was told. The one that was down during the writes tells it again."""
    leader, forgetful, absent = await _others(cluster)
    copy = await _forget(cluster, forgetful, leader, absent)
    await cluster.start(forgetful)
    await cluster.advance(3.0)
    await cluster.kill(leader)
    await cluster.start(absent)
    await cluster.advance(3.0)
    await cluster.kill(forgetful)
    cluster.put_back(forgetful, copy)
    await cluster.start(forgetful)
    await _must_have_no_leader(cluster, 10.0)
    await cluster.start(leader)
    await _must_be_whole(cluster)


async def a_member_forgets_while_its_leader_restarts(cluster: Cluster) -> None:
    """The leader sees the member's end, and restarts. What it knew must be on its disk, or be told again."""
    leader, forgetful, absent = await _others(cluster)
    await _forget(cluster, forgetful, leader, absent)
    await cluster.advance(1.0)
    await cluster.kill(leader)
    await _start_all(cluster, leader, forgetful, absent)
    await _must_be_whole(cluster)


async def a_leader_forgets(cluster: Cluster) -> None:
    """Its followers have what it acknowledged. They may not know that it was committed, and are heard last."""
    leader, follower, absent = await _others(cluster)
    await _forget(cluster, leader, leader, absent)
    for name in (leader, absent):
        cluster.slow(follower, name, 0.3)
    await _start_all(cluster, absent, leader)
    await _must_be_whole(cluster)
    assert cluster.node(follower).rejoin.why == "", "the member that kept everything was taken for another"


async def a_leader_forgets_and_its_follower_dies(cluster: Cluster) -> None:
    """The follower said what is committed, but had no further effect: its disk is slow, and then it ends."""
    leader, follower, absent = await _others(cluster)
    await _forget(cluster, leader, leader, absent)
    cluster.slow_disk(follower, 60.0, log_only=True)
    await cluster.start(leader)
    await cluster.advance(0.5)
    await cluster.kill(follower, power=False)
    await cluster.kill(leader)
    await _start_all(cluster, absent, leader)
    await _must_have_no_leader(cluster, 10.0)
    await cluster.start(follower)
    await _must_be_whole(cluster)


async def a_leader_forgets_its_term(cluster: Cluster) -> None:
    """Its follower has an entry of that term, which nobody knows to be committed.

    No other member may lead in that term.
    """
    follower, forgetful, absent = await _others(cluster)
    await cluster.kill(absent)
    copy = cluster.members[forgetful].host.image()
    member = cluster.node(forgetful).member_id
    await cluster.connection(follower).request(Method.MOVE_LEADER, [member], timeout_s=10.0)
    while cluster.leader_now() != forgetful:
        await cluster.advance(0.0005)
    cluster.slow(follower, forgetful, 1.0)
    await cluster.advance(0.05)
    term = cluster.node(forgetful).raft.term
    await cluster.kill(forgetful)
    cluster.heal()
    cluster.put_back(forgetful, copy)
    await cluster.start(forgetful)
    await cluster.advance(0.1)
    await cluster.kill(follower)
    await cluster.start(absent)
    with trio.move_on_after(10.0):
        # There is no leader if the follower knew that the entry is committed.
        while (leader := cluster.leader_now()) is None:
            await cluster.advance(0.05)
        assert cluster.node(leader).raft.term > term, f"two members led in term {term}"


async def a_member_forgets_that_it_came_back(cluster: Cluster) -> None:
    """The same copy is restored twice. The log names an incarnation of this member that its disk never had."""
    leader, forgetful, absent = await _others(cluster)
    copy = await _forget(cluster, forgetful, leader, absent)
    await _start_all(cluster, forgetful, absent)
    await _must_be_whole(cluster)
    await cluster.kill(forgetful)
    cluster.put_back(forgetful, copy)
    await cluster.start(forgetful)
    await _must_be_whole(cluster)


async def a_member_forgets_its_cluster_while_one_leads_that_came_back(cluster: Cluster) -> None:
    """The member knows the leader's old incarnation, and nobody else can tell it the new one."""
    await cluster.leader()
    copies = {name: member.host.image() for name, member in cluster.members.items()}
    _, one, other = await _others(cluster)
    await cluster.kill(one)
    cluster.put_back(one, copies[one])
    await cluster.start(one)
    await cluster.connection(other).put(b"acknowledged/0", b"yes", timeout_s=10.0)
    await _until_back(cluster, one)
    await _lead(cluster, one)
    await cluster.kill(other)
    cluster.put_back(other, copies[other])
    await cluster.start(other)
    await _until_back(cluster, other)
    assert cluster.leader_now() == one, "the lead has changed, which hides what this story is about"


async def one_leads_that_came_back_while_another_was_away(cluster: Cluster) -> None:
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
        await _until_back(cluster, twice)
        await cluster.advance(1.0)
    await _lead(cluster, twice)
    await cluster.start(away)
    await _until_back(cluster, away)
    assert cluster.leader_now() == twice, "the lead has changed, which hides what this story is about"


async def a_copy_ends_with_entries_that_were_never_committed(cluster: Cluster) -> None:
    """S31: its log is longer than what the member has acknowledged since, but it is another log."""
    forgetful, one, other = await _others(cluster)
    cluster.partition([forgetful], [one, other])
    for _ in range(4 * WRITES):
        with trio.move_on_after(0.02):
            await cluster.connection(forgetful).put(b"acknowledged/0", b"never committed")
    copy = cluster.members[forgetful].host.image()
    await cluster.advance(3.0)
    cluster.heal()
    await _write(cluster, await cluster.leader())
    await _until_back(cluster, forgetful)
    await _put_back(cluster, forgetful, copy)
    await cluster.start(forgetful)
    await _must_be_whole(cluster)
    assert cluster.happened["node.past.lost"] == 1, "nobody has noticed"


async def a_hello_is_overtaken_and_its_sender_does_not_answer(cluster: Cluster) -> None:
    """S32: no disk is touched. The receiver learns of later acknowledgements while the hello is under way."""
    leader, slow, judge = await _others(cluster)
    cluster.slow(slow, judge, 0.3)
    cluster.reset(slow, judge)
    await cluster.advance(0.05)
    await _write(cluster, leader)
    cluster.reset(leader, judge)
    await cluster.advance(0.1)
    cluster.slow(slow, judge, 1.1)
    await cluster.kill(leader)
    await cluster.advance(1.2)
    cluster.heal()
    await cluster.advance(5.0)
    assert not cluster.happened["node.past.lost"], "a member with an intact disk was convicted"
    await cluster.leader()


async def a_replaced_leader_reaches_a_member_that_forgot_the_election(cluster: Cluster) -> None:
    """S33: the member that knows better is heard a moment later."""
    replaced, forgetful, knowing = await _others(cluster)
    copy = cluster.members[forgetful].host.image()
    cluster.pause(replaced)
    cluster.partition([replaced], [forgetful, knowing])
    await cluster.advance(3.0)
    await _write(cluster, knowing)
    await _put_back(cluster, forgetful, copy)
    for name in (forgetful, knowing):
        cluster.reset(replaced, name)
    cluster.heal()
    cluster.partition([replaced, forgetful], [forgetful, knowing])
    cluster.slow(knowing, forgetful, 0.3)
    await cluster.start(forgetful)
    cluster.resume(replaced)
    for _ in range(10):
        with suppress(ApiError):
            found = await cluster.connection(replaced).get(b"acknowledged/0", timeout_s=0.1)
            assert found == b"yes", "a read misses an acknowledged write"
        await cluster.advance(0.02)
    cluster.heal()
    await _must_be_whole(cluster)


async def the_member_that_knows_starts_a_moment_later(cluster: Cluster) -> None:
    """S33: its port refuses the first question."""
    leader, forgetful, absent = await _others(cluster)
    await _forget(cluster, forgetful, leader, absent)
    await cluster.kill(leader)
    await _start_all(cluster, forgetful, absent)
    await _must_have_no_leader(cluster, 0.7)
    await cluster.start(leader)
    await _must_be_whole(cluster)


async def a_copy_is_from_when_the_member_was_alone(cluster: Cluster) -> None:
    """S34: it takes itself for a quorum, and knows nobody to ask."""
    first = await cluster.leader()
    await cluster.connection(first).put(b"acknowledged/0", b"not yet")
    copy = cluster.members[first].host.image()
    operator = Operator(cluster, random.Random(1), gives_up=lambda: False)
    for _ in range(2):
        await operator.add(cluster.new_name())
    await _write(cluster, first)
    await _put_back(cluster, first, copy)
    # By then the others dial it only once a second.
    await cluster.advance(5.0)
    await cluster.start(first)
    await _must_be_whole(cluster)


async def two_members_are_convicted_by_different_judges(cluster: Cluster) -> None:
    """S35: each judge can do without one member, but the cluster cannot do without both."""
    intact, one, other = await _others(cluster)
    copies = {}
    for name in (other, one):
        await cluster.kill(name)
        copies[name] = cluster.members[name].host.image()
        await cluster.start(name)
        await cluster.advance(2.0)
    await _write(cluster, intact)
    await cluster.kill(intact)
    for name, copy in copies.items():
        await _put_back(cluster, name, copy)
    await _start_all(cluster, one, other)
    await cluster.advance(2.0)
    cluster.pause(other)
    await cluster.start(intact)
    await cluster.advance(2.0)
    cluster.resume(other)
    await _must_be_whole(cluster)
    assert cluster.happened["node.past.lost"] == len(copies), "the scene has not happened"


async def only_a_convicted_member_has_the_writes(cluster: Cluster) -> None:
    """S35: the other two are a majority, but must not go on without it."""
    convicted, forgetful, absent = await _others(cluster)
    await _forget(cluster, forgetful, convicted, absent)
    await cluster.kill(convicted)
    copy = cluster.members[convicted].host.image()
    # The member that lacks the writes sees one more start of it, and nothing else.
    await _start_all(cluster, convicted, absent)
    await cluster.advance(0.5)
    await _put_back(cluster, convicted, copy)
    await _start_all(cluster, convicted, forgetful)
    await _must_be_whole(cluster)


async def _write(cluster: Cluster, name: str) -> None:
    for number in range(WRITES):
        await cluster.connection(name).put(b"acknowledged/%d" % number, b"yes", timeout_s=10.0)


async def _put_back(cluster: Cluster, name: str, copy: SimHost) -> None:
    await cluster.kill(name)
    cluster.put_back(name, copy)


async def _others(cluster: Cluster) -> tuple[str, str, str]:
    await cluster.advance(2.0)
    leader = await cluster.leader()
    one, other = (name for name in cluster.names if name != leader)
    return leader, one, other


async def _forget(cluster: Cluster, forgetful: str, leader: str, absent: str) -> SimHost:
    """Have writes acknowledged without one member, and then forgotten by another.

    Return the copy of that one's disk.
    """
    await cluster.kill(absent)
    copy = cluster.members[forgetful].host.image()
    await _write(cluster, leader)
    # The others learn of the last commit with the next tick.
    await cluster.advance(0.1)
    await _put_back(cluster, forgetful, copy)
    return copy


async def _lead(cluster: Cluster, name: str) -> None:
    """Transfer the leadership to a member."""
    member = cluster.node(name).member_id
    while cluster.leader_now() != name:
        await cluster.connection(await cluster.leader()).request(Method.MOVE_LEADER, [member], timeout_s=10.0)


async def _until_back(cluster: Cluster, name: str) -> None:
    """Wait until a member has everything that the leader knows to be committed."""
    with trio.fail_after(30.0):
        while (leader := cluster.leader_now()) is None or not _is_back(cluster, name, leader):
            await cluster.advance(0.05)


def _is_back(cluster: Cluster, name: str, leader: str) -> bool:
    node = cluster.node(name)
    return not node.rejoin.is_rejoining and node.machine.applied_index >= cluster.node(leader).raft.log.committed


async def _start_all(cluster: Cluster, *names: str) -> None:
    async with trio.open_nursery() as nursery:
        for name in names:
            nursery.start_soon(cluster.start, name)


async def _must_have_no_leader(cluster: Cluster, seconds: float) -> None:
    ends = trio.current_time() + seconds
    while trio.current_time() < ends:
        assert cluster.leader_now() is None, "members that lack what was acknowledged have a leader"
        await cluster.advance(0.05)


async def _must_be_whole(cluster: Cluster) -> None:
    """All members return, and each has everything that was acknowledged."""
    for name in cluster.names:
        for number in range(WRITES):
            found = await _get(cluster, name, b"acknowledged/%d" % number)
            assert found == b"yes", f"what was acknowledged is {found!r} for {name} now"
    for name in cluster.names:
        node = cluster.node(name)
        assert not node.rejoin.is_rejoining, f"{name} did not come back"
        assert not node.removed.is_set(), f"{name} takes itself for removed"


async def _get(cluster: Cluster, name: str, key: bytes) -> bytes | None:
    with trio.fail_after(30.0):
        while True:
            try:
                return await cluster.connection(name).get(key, timeout_s=5.0)
            except (ApiError, ConnectionLost):
                await cluster.advance(0.1)


PAST_SCENES: Final[dict[str, Callable[[Cluster], Awaitable[None]]]] = {
    scene.__name__: scene
    for scene in (
        a_member_forgets_and_its_leader_dies,
        a_member_forgets_again_when_nobody_else_knows,
        a_member_forgets_while_its_leader_restarts,
        a_leader_forgets,
        a_leader_forgets_and_its_follower_dies,
        a_leader_forgets_its_term,
        a_member_forgets_that_it_came_back,
        a_member_forgets_its_cluster_while_one_leads_that_came_back,
        one_leads_that_came_back_while_another_was_away,
        a_copy_ends_with_entries_that_were_never_committed,
        a_hello_is_overtaken_and_its_sender_does_not_answer,
        a_replaced_leader_reaches_a_member_that_forgot_the_election,
        the_member_that_knows_starts_a_moment_later,
        a_copy_is_from_when_the_member_was_alone,
        two_members_are_convicted_by_different_judges,
        only_a_convicted_member_has_the_writes,
    )
}
