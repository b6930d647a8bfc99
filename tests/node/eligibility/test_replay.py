"""When a replay begins and ends, and what happens to requests meanwhile (S44)."""

from __future__ import annotations

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from coord.node.core.request import size_of
from coord.node.eligibility.replay import Replay
from coord.protocol.ops import Method
from tests.node.fake_context import fake_context


class Rig:
    """Member 1 after its start. `rounds` and `syncs` wait until a test calls them."""

    def __init__(self, last_index: int = 0, voters: tuple[int, ...] = (1, 2, 3), is_marked: bool = False) -> None:
        self.is_marked = is_marked
        self.rounds = []
        self.syncs = []
        raft = SimpleNamespace(log=Mock(last_index=last_index), configuration=Mock(all_voters=set(voters)))
        context = fake_context(clock=lambda: 100.0, raft=raft)
        context.env.prepare_worker = SimpleNamespace(submit=lambda job, done: job())
        context.env.directory = SimpleNamespace(
            begin_replay=lambda: setattr(self, "is_marked", True),
            end_replay=lambda: setattr(self, "is_marked", False),
            is_replaying=lambda: self.is_marked,
        )
        self.readiness = SimpleNamespace(has_caught_up=True, is_behind=False)
        self.readiness.caught_up = lambda: setattr(self.readiness, "has_caught_up", True)
        self.dispatcher = Mock()
        self.dispatcher.reader.after_read_index = lambda done, deadline: self.rounds.append(done)
        self.replay = Replay(context, self.readiness, self.dispatcher, self.syncs.append)
        self.tick = context.schedule.tick.fire
        context.schedule.start.fire()


@pytest.mark.parametrize(
    ("start", "replays"),
    [({}, True), ({"voters": (1,)}, False), ({"last_index": 5}, False), ({"last_index": 5, "is_marked": True}, True)],
)
def test_an_empty_member_of_several_replays_and_so_does_one_that_had_not_finished(start, replays: bool) -> None:
    rig = Rig(**start)
    assert rig.replay.is_active == rig.is_marked == replays


def test_it_ends_with_the_first_round_and_its_mark_goes_when_the_store_is_synced() -> None:
    rig = Rig()
    rig.tick()
    assert rig.replay.is_active
    rig.rounds.pop()()
    assert rig.replay.caught_up.is_set()
    assert (rig.replay.is_active, rig.is_marked) == (False, True)
    rig.tick()
    (synced,) = rig.syncs
    synced()
    assert not rig.is_marked


def test_it_goes_on_while_later_rounds_are_not_applied() -> None:
    rig = Rig()
    rig.readiness.is_behind = True
    rig.rounds.pop()()
    assert rig.replay.is_active
    rig.readiness.is_behind = False
    rig.tick()
    assert not rig.replay.is_active


def test_the_mark_stays_if_a_rollback_is_found_during_the_sync() -> None:
    rig = Rig()
    rig.rounds.pop()()
    rig.replay.is_active = True
    rig.syncs.pop()()
    assert rig.is_marked


@pytest.mark.parametrize(("timeout_ms", "timeout_s"), [(500, 0.5), (10**9, 600), (0, None)])
def test_a_request_waits_for_a_round_within_its_time_and_counts_its_memory(timeout_ms: int, timeout_s) -> None:
    rig = Rig()
    arguments = [bytes(5000)]
    rig.replay.hold("sink", 7, Method.RANGE, timeout_ms, arguments)
    read, dispatch = rig.dispatcher.reader.linearizable.call_args.args
    assert read.deadline == 100 + (timeout_s or rig.replay.options.request_timeout_s)
    assert (read.method, read.size_bytes) == (Method.AUTH_STATUS, size_of(arguments))
    assert not rig.dispatcher.dispatch.called
    dispatch()
    rig.dispatcher.dispatch.assert_called_once_with("sink", 7, Method.RANGE, timeout_ms, arguments)


def test_a_request_without_data_is_served_at_once_and_only_once() -> None:
    rig = Rig()
    rig.replay.hold("sink", 7, Method.STATUS, 0, [])
    assert [call[0] for call in rig.dispatcher.mock_calls] == ["dispatch"]
