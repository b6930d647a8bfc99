"""A leader sends a lagging follower its entries slowly, beside other work, unless commits need that follower."""

from __future__ import annotations

from attrs import evolve

from coord.protocol.peer.messages import Append
from coord.raft.options import RaftOptions
from tests.raft.rig import OPTIONS, Rig

SLOW = evolve(OPTIONS, append_bytes_max=5, catch_up_bytes=10)
MISSED = 40


def leader_with_lagging_follower(options: RaftOptions = SLOW) -> Rig:
    """Return a leader whose whole log is on member 2, while member 3 has only the first entry."""
    rig = Rig.make(options=options).lead(2)
    put(rig, MISSED)
    rig.tick(2)
    put(rig, 1)
    rig.tick(2)
    rig.take(Append)
    return rig


def put(rig: Rig, count: int, *, acknowledging: tuple[int, ...] = (2,)) -> None:
    for _ in range(count):
        rig.raft.propose(b"12345")
    rig.sync()
    for member in acknowledging:
        rig.ack(member)


def sent(rig: Rig, member: int) -> list[int]:
    """Return the indices of the entries that `member` was sent since the last call."""
    return [entry[0] for append in rig.take(Append) if append.to == member for entry in append.entries]


def test_a_lagging_follower_is_throttled_while_clients_write() -> None:
    rig = leader_with_lagging_follower()
    rig.ack(3, 1)
    assert sent(rig, 3) == [2, 3], "ten bytes"
    rig.ack(3, 3)
    assert not sent(rig, 3), "not before the next tick"
    rig.tick()
    assert sent(rig, 3) == [4, 5]


def test_an_append_above_the_allowance_counts_in_the_next_ticks() -> None:
    rig = leader_with_lagging_follower(evolve(SLOW, append_bytes_max=30))
    rig.ack(3, 1)
    assert sent(rig, 3) == [2, 3, 4, 5, 6, 7], "thirty bytes are for three ticks"
    rig.ack(3, 7)
    put(rig, 1)
    for _ in range(2):
        rig.tick()
        assert not sent(rig, 3)
    rig.tick()
    assert sent(rig, 3)


def test_a_follower_that_keeps_up_is_not_throttled() -> None:
    rig = leader_with_lagging_follower()
    rig.ack(3, 1)
    rig.take(Append)
    for _ in range(9):
        rig.raft.propose(b"12345")
    end = rig.raft.log.last_index
    assert sent(rig, 2) == list(range(end - 8, end + 1))


def test_a_lagging_follower_gains_at_any_write_rate() -> None:
    """It gets entries faster than new ones are written. Once it has caught up, it gets all entries at once again."""
    rig = leader_with_lagging_follower()
    rig.ack(3, 1)
    behind = [MISSED]
    while behind[-1] > 0:
        reached = sent(rig, 3)
        if reached:
            rig.ack(3, reached[-1])
        put(rig, 1)
        behind.append(rig.raft.log.last_index - rig.raft.match_of(3) - 1)
        rig.tick()
        assert len(behind) < 40, behind
    assert len(behind) > 8, "it took a while"


def test_nothing_is_throttled_while_nobody_writes() -> None:
    rig = leader_with_lagging_follower()
    rig.tick(2)
    rig.ack(3, 1)
    assert sent(rig, 3) == list(range(2, rig.raft.log.last_index + 1))


def test_nothing_is_throttled_while_commits_need_the_follower() -> None:
    rig = leader_with_lagging_follower()
    put(rig, 4, acknowledging=())
    rig.tick(2)
    put(rig, 4, acknowledging=())
    rig.tick(2)
    rig.ack(3, 1)
    assert sent(rig, 3) == list(range(2, rig.raft.log.last_index + 1))
