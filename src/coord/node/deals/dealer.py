"""Serves the requests for items and turns while this member is the leader, and drives `tables.py`.

Every request arrives as a `Call` from the caller's own member (`waits.py`), which may be this one.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final
from weakref import WeakValueDictionary

from attrs import define, field

from coord import errors
from coord.errors import ApiError
from coord.limits import TURN_BUDGET_S
from coord.mvcc.apply_result import ApplyResult
from coord.mvcc.auth.store import Login
from coord.mvcc.slicing import Steps
from coord.node.core.context import Part
from coord.node.core.replies import reply_error, reply_value
from coord.node.core.request import CallbackSink, Request
from coord.node.deals.table import Caller
from coord.node.deals.tables import Tables
from coord.node.reads.reader import Reader
from coord.protocol.peer.messages import Call
from coord.protocol.queues.deals import NAME_KEYS, Ask, Dealt, Wanted
from coord.protocol.requests import Access

_AWAKE_S: Final = 1.0
"""An idle node sleeps through ticks for at most this long. It does not sleep if a table is due sooner."""
_CLOCK_STEP_S: Final = 1.0
"""A change of the wall clock by more than this is a correction, after which all due times are judged again."""
_TURN_TIMEOUT_SHARE: Final = 0.25
"""A caller waits for at most this share of its timeout for another one to use its turn."""


@define(eq=False, repr=False)
class Dealer(Part):
    """Seats callers at the tables, once their permissions are checked and this member's state is current."""

    reader: Reader
    wall_clock: Callable[[], float]
    tables: Tables = field(init=False)
    _term: int = 0
    """The term in which the callers were seated."""
    _clock_offset_s: float = 0.0
    _arriving: WeakValueDictionary[int, Caller] = field(factory=WeakValueDictionary)
    """The callers that are still with the reader, by their hands. One that the reader refuses drops out by itself."""

    def __attrs_post_init__(self) -> None:
        self.tables = Tables(self.machine, self.wall_clock)
        self.schedule.tick.add(self._tick)

    @property
    def is_idle(self) -> bool:
        """True if no table needs the next ticks."""
        return not self.tables.open or self.tables.wakes_at > self.clock() + _AWAKE_S

    def serve(self, call: Call, reply: Callable[[bytes], None]) -> None:
        """Serve a request with valid arguments. `reply` gets each encoded reply."""
        ask = Ask(*call.arguments)
        self._check_term()
        self.tables.give_up(ask.hand)
        self._arriving.pop(ask.hand, None)
        self.loop.wake_for_requests()
        if ask.wanted == Wanted.NOTHING:
            return
        timeout_s = call.timeout_ms / 1000
        caller = Caller(ask, call.sender, partial(self._answer, call.id, reply), timeout_s * _TURN_TIMEOUT_SHARE)
        self._arriving[ask.hand] = caller
        now = self.reader.now = self.clock()
        request = Request(CallbackSink(Login(call.user), reply), call.id, now + timeout_s, call.method, call.arguments)
        request.size_bytes = sum(map(len, ask.keys + ask.others))
        # S9: a turn has values, and other answers may say that an item is missing, so both need a ReadIndex round.
        # A wait for an item only has to follow the worker's earlier writes, such as the hand-back of an item.
        machine = self.machine
        is_current = machine.applied_term == self.raft.term and machine.applied_index >= self.raft.log.committed
        skips_round = is_current and ask.wanted == Wanted.ITEM
        self.reader.queue(request, partial(self._seat, caller, call.user), is_serializable=skips_round)

    def _seat(self, caller: Caller, user: str) -> None:
        self._check_term()
        if not self._term:
            raise errors.no_leader()
        if self._arriving.get(caller.ask.hand) is caller:
            del self._arriving[caller.ask.hand]
            if self.machine.auth.is_enabled and caller.ask.wanted != Wanted.TURN:
                names = [caller.ask.keys[0] + end for end in NAME_KEYS]
                caller.sees_names = all(self.machine.auth.permissions_of(user).has(one, *names) for one in Access)
            self.tables.add(caller)
        else:
            caller.answer([int(Dealt.ASK_AGAIN)])

    def _answer(self, call_id: int, reply: Callable[[bytes], None], result: list[Any] | ApiError) -> None:
        if isinstance(result, ApiError):
            reply(reply_error(call_id, self.machine.revision, result))
        else:
            reply(reply_value(call_id, self.machine.revision, result))

    def follow(self, applied: ApplyResult) -> Steps[None]:
        """Return the steps that tell the tables of an entry."""
        if applied.auth_changed:
            # Each member tells its callers to ask again when it applies this entry, which checks their permissions.
            self.tables.clear()
        return self.tables.follow(applied)

    def link_broken(self, member: int) -> None:
        """Forget the callers of a member that may be gone, so that no items are dealt to them."""
        for hand in [hand for hand, caller in self.tables.callers.items() if caller.member == member]:
            self.tables.give_up(hand)
        self.wake()

    def turn(self) -> bool:
        """Deal until the turn's time is up. Return True if more can be done at once."""
        tables = self.tables
        if not tables.due or self.machine.is_applying:
            return False
        now = self._catch_up()
        ends = now + TURN_BUDGET_S
        while tables.due and now < ends:
            tables.step(now)
            now = self.clock()
        return bool(tables.due)

    def _tick(self) -> None:
        if self.tables.open:
            self._catch_up()
            if self.tables.due:
                self.loop.wake_for_requests()

    def _catch_up(self) -> float:
        """Tell the tables of the leadership and of the clocks, and return the time."""
        self._check_term()
        now = self.clock()
        if abs((offset_s := self.wall_clock() - now) - self._clock_offset_s) > _CLOCK_STEP_S:
            self._clock_offset_s = offset_s
            self.tables.read_again()
        self.tables.expire(now)
        return now

    def _check_term(self) -> None:
        """Drop the tables of an earlier leadership. The callers' members tell them to ask the new leader."""
        term = self.raft.term if self.raft.leader_id == self.member_id else 0
        if term != self._term:
            self._term = term
            self.tables.clear()
