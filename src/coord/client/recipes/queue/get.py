"""The protocol of a queue's `get`, as generators that do no I/O themselves."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Final

from attrs import define, evolve, field

from coord.client import requests
from coord.client.core.retry import is_outage
from coord.client.recipes.fenced_steps import Write
from coord.client.recipes.outages import PAUSE_S, read_with_retry
from coord.client.recipes.queue.head import read_head
from coord.client.recipes.queue.memory import Ask, QueueState
from coord.client.recipes.queue.offer import CANDIDATES_MAX, first_of, position_in
from coord.client.steps import Pause, Steps, ask_once, call
from coord.client.txn import mod_revision
from coord.client.work_keys.queue_keys import (
    delete_with_record,
)
from coord.errors import (
    ConnectionFailed,
    DeadlineExceeded,
    InvalidArgument,
    OutcomeUnknown,
    ResourceExhausted,
    Unavailable,
)
from coord.types import KeyValue

_BACKOFF_S_MAX: Final = 0.1


@define(eq=False)
class Getter:
    """One call of `get`, which alternates between `find` and `take` until it has an item.

    They are separate steps, because only `find` is safe to cancel. Each client alternates them itself: a thread must
    be back in its own code before a `take`, or the client would take an item while a signal handler is raising there.
    """

    state: QueueState
    prefix: bytes
    write: Write = ask_once
    _backoff_s: float = field(default=0.0, init=False)
    """The longest random time for which this call leaves an item to other workers. It grows while they take every item
    first. They are keeping up with the queue then, and more tries would only load the cluster."""

    def find(self, *, tries_once: bool = False) -> Steps[list[KeyValue]]:
        """Wait until the queue has available items, and return the first few in queue order.

        With `tries_once`, return an empty list instead of waiting, and raise in an outage.
        """
        state = self.state
        ask: Ask = ask_once if tries_once else read_with_retry
        yield from state.declare(self.prefix, ask)
        if self._backoff_s and not tries_once:
            yield Pause(state.random.uniform(0, self._backoff_s))
        has_waited = False
        while True:
            began_at = state.clock()
            head = yield from read_head(state, self.prefix, ask, state.candidates.count(self.prefix))
            if head.items:
                return [item.kv for item in head.items]
            if head.repairs:
                try:
                    yield from call(requests.txn([], head.repairs, []))
                except Unavailable, OutcomeUnknown, DeadlineExceeded, ConnectionFailed, ResourceExhausted:
                    if tries_once:
                        raise
                    yield Pause(PAUSE_S)
            elif tries_once:
                return []
            else:
                if has_waited and head.change.timeout_s == math.inf:
                    self._back_off(began_at)  # another worker was quicker
                has_waited = True
                yield evolve(head.change, lasting_s=state.random.uniform(0, self._backoff_s))

    def _back_off(self, began_at: float) -> None:
        self._backoff_s = min(2 * self._backoff_s + 4 * (self.state.clock() - began_at), _BACKOFF_S_MAX)

    def take(self, items: list[KeyValue], is_late: Callable[[], bool] = bool) -> Steps[bytes | None]:
        """Delete the first of `items` that is still in the queue, and return its value, or None if others took all.

        Also return None if the cluster could not process the request, but raise that error if `is_late` says that the
        caller's time is up. Raises `OutcomeUnknown` if this call may have taken an item.
        """
        prefix = self.prefix
        candidates = self.state.candidates
        # S18: do not ask for the deleted value, which is already known. That keeps the response small enough for the
        # cluster to store it, and replay it if the request is retried.
        takes = [([mod_revision(kv.key) == kv.mod_revision], delete_with_record(prefix, kv.key)) for kv in items]
        began_at = self.state.clock()
        try:
            position = position_in((yield from self.write(first_of(takes))))
        except Unavailable, DeadlineExceeded, ConnectionFailed:
            if is_late():
                raise
            return None
        except ResourceExhausted as error:
            if is_late() or not is_outage(error):
                raise
            yield Pause(PAUSE_S)
            return None
        except InvalidArgument as error:
            if not candidates.shrinks_after(prefix, len(items), error):
                raise
            return None
        # A longer offer is the quicker cure for a miss, so pause only if this one could not have been longer.
        if position is None and (len(items) < candidates.count(prefix) or len(items) == CANDIDATES_MAX):
            self._back_off(began_at)
        candidates.note_answer(prefix, len(items), position)
        return None if position is None else items[position].value
