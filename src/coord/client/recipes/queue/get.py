"""The protocol of a queue's `get`, as generators that do no I/O themselves."""

from __future__ import annotations

from collections.abc import Callable

from attrs import define, field

from coord.client import requests
from coord.client.core.hand import Hand
from coord.client.core.retry import is_outage
from coord.client.recipes.fenced_steps import Write
from coord.client.recipes.outages import PAUSE_S, read_with_retry, report_wait
from coord.client.recipes.queue.deal import Stored, next_item
from coord.client.recipes.queue.memory import Ask, QueueState
from coord.client.steps import Pause, Steps, ask_once
from coord.client.txn import mod_revision
from coord.client.work_keys.queue_keys import delete_with_record
from coord.errors import ConnectionFailed, DeadlineExceeded, ResourceExhausted, Unavailable


@define(eq=False)
class Getter:
    """One call of `get`, which alternates between `find` and `take` until it has an item, and then gives `hand` back.

    They are separate steps, because only `find` is safe to cancel. Each client alternates them itself: a thread must
    be back in its own code before a `take`, or the client would take an item while a signal handler is raising there.
    """

    state: QueueState
    prefix: bytes
    write: Write = ask_once
    hand: Hand = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.hand = self.state.new_hand()

    def find(self, *, tries_once: bool = False) -> Steps[Stored | None]:
        """Wait for an item that is probably free. With `tries_once`, return None instead, and raise in an outage."""
        ask: Ask = ask_once if tries_once else read_with_retry
        yield from self.state.declare(self.prefix, ask)
        before = None
        while True:
            try:
                return (yield from next_item(self.state, self.hand, self.prefix, ask, waits=not tries_once))
            except Unavailable as error:
                if tries_once:
                    raise
                report_wait(f"a get from queue {self.prefix[:-1].decode(errors='backslashreplace')!r}", error, before)
                before = error
            yield Pause(PAUSE_S)

    def take(self, item: Stored, is_late: Callable[[], bool] = bool) -> Steps[bytes | None]:
        """Delete `item` if it is still in the queue, and return its value, or None if another worker has taken it.

        Also return None if the cluster could not process the request, but raise that error if `is_late` says that the
        caller's time is up. Raises `OutcomeUnknown` if this call may have taken the item.
        """
        # S18: do not ask for the deleted value, which is already known. That keeps the response small enough for the
        # cluster to store it, and replay it if the request is retried.
        kv = item.kv
        deletes = delete_with_record(self.prefix, kv.key) + item.forget_name(self.prefix)
        began_at = self.state.clock()
        try:
            answer = yield from self.write(requests.txn([mod_revision(kv.key) == kv.mod_revision], deletes, []))
        except Unavailable, DeadlineExceeded, ConnectionFailed:
            if is_late():
                raise
            return None
        except ResourceExhausted as error:
            if is_late() or not is_outage(error):
                raise
            self.hand.give_back()
            yield Pause(PAUSE_S)
            return None
        self.state.take_s = self.state.clock() - began_at
        self.hand.is_open = False
        return kv.value if answer.succeeded else None
