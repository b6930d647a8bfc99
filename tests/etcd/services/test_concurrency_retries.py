"""S37: a caller cancels a `Lock` or a `Campaign` and repeats it elsewhere, in every order of all steps."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from coord.etcd.services.concurrency import Campaign, Lock
from coord.node.core.replies import reply_value
from coord.protocol.locks import LockState, LockWait
from coord.protocol.ops import Method, Op
from simulators.model.store import Model

from .test_multi_step import KEY, LEASE, OTHER, ManualNode, begin

pytestmark = pytest.mark.slow

Step = Callable[[], None]


class Call:
    """A call at a member of its own, which hands each request to the model when the test says so."""

    def __init__(self, model: Model, kind: type, *, gives_up: bool) -> None:
        self.model = model
        self.node = ManualNode()
        self.call = begin(self.node, kind, b"lock", LEASE)
        self.gives_up = gives_up
        self.has_written = self.was_late = False
        self.wait: LockWait | None = None

    def steps(self) -> Iterator[Step]:
        if self.node.asked:
            yield self._serve
        elif self.wait is not None and self._state(self.wait) != LockState.QUEUED:
            yield self._wake
        if self.gives_up and not self.call.received:
            yield self._give_up

    def _serve(self) -> None:
        ((_, _, code, arguments),) = self.node.asked
        keys = self.model.now
        owns = KEY in keys and OTHER not in keys
        answer = self.model.write(int(Op.TXN), None, arguments)
        assert not owns or KEY in self.model.now, "the key of an owner was deleted"
        self.has_written = True
        self.node.answer(code, answer.result, answer.revision)
        if self.node.asked and self.node.asked[0][2] == Method.LOCK_WAIT:
            self.wait = LockWait(*self.node.answer(Method.LOCK_WAIT, [LockState.QUEUED, 0]))

    def _state(self, wait: LockWait) -> LockState:
        keys = self.model.now
        if KEY not in keys or keys[KEY][1] != wait.create_revision:
            return LockState.DELETED
        return LockState.QUEUED if OTHER in keys else LockState.OWNED

    def _wake(self) -> None:
        assert self.wait is not None
        state = self._state(self.wait)
        self.wait = None
        self.node.last.reply(reply_value(1, self.model.revision, [state, 0]))
        self.node.last.flush()

    def _give_up(self) -> None:
        self.gives_up = False
        self.wait = None
        self.was_late = not self.has_written
        self.call.end()


def endings(kind: type, *, unlocks: bool, both_give_up: bool) -> Iterator[tuple[Model, Call, Call]]:
    """Play every order of the steps of two calls with one lease, behind an owner. Yield how each one ends."""
    orders: list[list[int]] = [[]]
    while orders:
        order = orders.pop()
        model = Model()
        model.write(int(Op.LEASE_GRANT), None, [60, LEASE])
        model.write(int(Op.PUT), None, [OTHER, b""])
        calls = Call(model, kind, gives_up=True), Call(model, kind, gives_up=both_give_up)
        unlock: Any = partial(model.write, int(Op.DELETE_RANGE), None, [OTHER])
        done = 0
        while steps := [*calls[0].steps(), *calls[1].steps(), *([unlock] * (unlocks and OTHER in model.now))]:
            if done == len(order):
                orders += [[*order, other] for other in range(1, len(steps))]
                order.append(0)
            steps[order[done]]()
            done += 1
        yield model, *calls


def has_won(call: Call) -> bool:
    return any(type(received) is bytes for received in call.call.received)


@pytest.mark.parametrize("kind", [Lock, Campaign])
def test_a_caller_that_was_granted_the_lock_keeps_its_key(kind: type) -> None:
    wins = 0
    for model, first, second in endings(kind, unlocks=True, both_give_up=False):
        wins += has_won(second)
        assert KEY in model.now or not (has_won(first) or has_won(second))
        assert has_won(second) or not first.was_late, "a call that came late has ended the wait of its retry"
    assert wins > 80


@pytest.mark.parametrize("kind", [Lock, Campaign])
def test_two_calls_that_waited_and_were_cancelled_leave_no_key(kind: type) -> None:
    left = [
        KEY in model.now
        for model, first, second in endings(kind, unlocks=False, both_give_up=True)
        if not (first.was_late or second.was_late)
    ]
    assert left
    assert not any(left)
