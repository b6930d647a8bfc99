"""The protocol of `Queue.claim`: a worker holds an item, which returns to the queue unless the work succeeds.

The leader tells each worker which item to try (`deal.py`). One write takes that item, and one write ends the claim. The
steps are generators that do no I/O themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from itertools import chain
from traceback import format_exception_only
from typing import ClassVar, Final, cast

from attrs import define, evolve, field

from coord.client import op, requests
from coord.client.core.hand import Hand
from coord.client.core.retry import is_at_limit, is_outage
from coord.client.recipes.lease.deadline import LeaseDeadline, call_with_lease
from coord.client.recipes.lease.keys import remove_key
from coord.client.recipes.outages import PAUSE_S, WAIT_LOG, report_wait
from coord.client.recipes.queue.deal import Stored, next_item
from coord.client.recipes.queue.memory import Ask, QueueState, Suspect
from coord.client.recipes.work import TimeLimitExceeded, Work
from coord.client.requests import Request
from coord.client.responses import TxnResponse
from coord.client.steps import Pause, Reply, Steps, ask_once
from coord.client.txn import Compare, Operation, create_revision, integer, lease_of, mod_revision
from coord.client.work_keys.queue_keys import checked_delay, delete_with_record, is_unused, put_with_record
from coord.errors import (
    AnswerGone,
    ApiError,
    CoordError,
    FenceLost,
    InvalidArgument,
    Kind,
    LockTimeout,
    NotFound,
    OutcomeUnknown,
    QuotaExceeded,
    Unavailable,
)
from coord.protocol.locks import LockKind
from coord.protocol.queues.layout import (
    ERROR_BYTES_MAX,
    HELD_ITEM,
    HELD_OWNER,
    HELD_RECORD,
    RECORDS,
    SET_ASIDE,
    STOPS_MAX,
    Record,
    id_of,
    timed_id,
)
from coord.text.printable import printable
from coord.types import KeyValue

ATTEMPTS: Final = 5
RETRY_DELAYS_S: Final = (0, 5, 20, 60, 180, 600)
LOST: Final = "its worker died, or lost its session"
TOO_LARGE: Final = (
    "the item is too large to be claimed: consume such items with the queue's get(), or raise --max-request-bytes"
)
OVERRUN: Final = (
    "the work on this item was repeatedly cut off at the end of a worker's shutdown grace period: it may be hanging"
)
OVERRUNS_FREE: Final = 5
"""An item's work may be cut off by a supervisor's shutdown this many times without using up an attempt. Slow work is
hit by a few deploys. Work that hangs is hit by every one, and would otherwise never count as failed."""
_ALONE_S: Final = 60.0
"""While a client works on an item that may have crashed earlier workers, its other claims wait for at most this many
seconds. The wait is limited, because the work on that item may itself need another claim."""
_STOPPED_DELAY_S: Final = 0.1
"""The initial delay for an item that was handed back too many times in a row. Delaying an item is the only way to let
the items behind it go first."""
_STOPPED_DOUBLINGS_MAX: Final = 6
_IMMOVABLE_S: Final = 300.0
_FULL_S: Final = 1.0
_REST_S: Final = 5.0
_POLL_S_MIN: Final = 0.01
_POLL_S_MAX: Final = 0.5
_CLEAN_EXITS: Final = (None, 0, 130, 143)
"""`SystemExit` codes that mean that the worker was stopped, not that its work failed. Programs exit with 130 and 143
after SIGINT and SIGTERM."""
_STOPS: Final = frozenset({"KeyboardInterrupt", "GeneratorExit", "Cancelled", "CancelledError", "GreenletExit"})
"""The exceptions that mean that the work was interrupted, not that it failed. They are matched by class name, because
the worker may not have imported Trio, asyncio or gevent."""
_NO_KEY: Final = HELD_OWNER + b"of-"


@define(eq=False)
class Consumer(Work):
    """One claim on a queue: a contender that waits for an item, holds it, and records how the work ended.

    Its `key` is never stored, and only names the claim within its session. Its fence is on the owner key of its item.
    """

    taken: ClassVar[type[LockTimeout]] = LockTimeout
    asks_after_wait: ClassVar[bool] = True
    state: QueueState = field(kw_only=True)
    attempts: int = field(kw_only=True)
    retry_delays_s: tuple[float, ...] = field(kw_only=True)
    attempt: int = field(default=0, init=False)
    retry_delay_s: float = field(default=0.0, init=False)
    """How many seconds the item is delayed before its next attempt, if this attempt fails."""
    hand_back_delay_s: float = field(default=0.0, init=False)
    error_output: Callable[[], str] = field(default=str, init=False)
    """Returns the tail of the standard error of the command that processes the item, to be stored with a failure."""
    _item: Stored | None = field(default=None, init=False)
    """The item that this claim holds, as it was read before it was taken; None until then."""
    _tried: Stored | None = field(default=None, init=False)
    """The item of the last transaction that tried to claim one, for as long as its outcome is unknown."""
    _hand: Hand = field(init=False)
    _error: str = field(default="", init=False)
    _has_overrun: bool = field(default=False, init=False)
    _is_ending: bool = field(default=False, init=False)
    _has_ended: bool = field(default=False, init=False)
    _suspect: Suspect | None = field(default=None, init=False)
    _tries_once: bool = field(default=False, init=False)
    _is_full: bool = field(default=False, init=False)
    """S53: True if the queue's quota is exhausted. The claim then creates no new record of attempts, because workers
    must still be able to drain the queue."""

    def __attrs_post_init__(self) -> None:
        self._hand = self.state.new_hand()
        self.key = self.prefix + _NO_KEY + self._worker

    @property
    def _worker(self) -> bytes:
        """The value of the owner key, which tells this claim from the others of its session."""
        return b"%x-%x" % (self.lease_deadline.lease, self._hand.number)

    @property
    def owner_key(self) -> bytes:
        """The key whose create revision is this worker's fencing token.

        That is the leased key that marks the worker as the owner of its item.
        """
        return self.key if self._item is None else self.prefix + self._item.owner

    @property
    def may_have_work(self) -> bool:
        """True if this worker holds an item, or has sent a transaction that may have claimed one."""
        return self._item is not None or self._tried is not None

    def enter(self, *, tries_once: bool = False) -> Steps[bool]:
        """Wait until an item has been claimed, and return True. With `tries_once`, return False if none is free.

        If these steps were cancelled, a second call continues from there, and keeps an item that the first has claimed.
        """
        self._tries_once = tries_once
        self.outage = None
        if self._tried is not None:
            yield from self._settle_take()
        if self.may_have_work:
            return True
        self._end_suspicion()
        yield from self.state.declare(self.prefix, self._ask)
        while self._item is None:
            if not (yield from self._await_suspect()):
                yield from self._confirm_cluster()
                return False
            # The leader skips items only in a single try. So a client that cannot take some has to poll.
            skipped = self._skipped()
            try:
                item = yield from next_item(
                    self.state, self._hand, self.prefix, self._ask, waits=not (tries_once or skipped), skipped=skipped
                )
            except Unavailable as error:
                yield from self._after_error(error)
                continue
            if item is not None:
                yield from self._try(item)
            elif tries_once:
                return False
            else:
                yield Pause(_POLL_S_MAX)
        return True

    def note_outcome(self, error: BaseException | None) -> None:
        """Record locally how the work ended.

        A success prepares the writes that delete the item. For a failure, only the error text is kept, and `leave`
        writes it.
        """
        if error is None:
            self.unrecorded = [*delete_with_record(self.prefix, self._held_key), op.delete(self.owner_key)]
            self.unrecorded += self.item.forget_name(self.prefix)
        elif text := _failure_text(error):
            self._error = _with_output(text, self.error_output())

    def note_overrun(self) -> None:
        """Record that a shutdown cut the work off after a full grace period.

        If that has happened to this item `OVERRUNS_FREE` times before, it counts as a failed attempt.
        """
        assert self._item is not None
        self._has_overrun = True
        if self._item.record.overruns >= OVERRUNS_FREE:
            self._error = OVERRUN

    @property
    def held_name(self) -> str:
        """The held item's name for messages. It has the item's id, which stays the same across attempts."""
        return self.name if self._item is None else self.name.replace("an item", f"item {printable(self._item.id)}", 1)

    @property
    def item(self) -> Stored:
        """The item that this claim holds."""
        assert self._item is not None
        return self._item

    @property
    def has_failed(self) -> bool:
        """True if the work has failed, so that this claim uses up one of the item's attempts."""
        return bool(self._error)

    @property
    def stops(self) -> int:
        """How many consecutive earlier claims handed this item back without a success or a failure."""
        assert self._item is not None
        return self._item.record.stops

    @property
    def missed_delay_s(self) -> float:
        """The retry delay that this item should have had, but that its previous worker died before applying.

        It is 0 if only the first attempt was lost, so that the takeover after a single crash is fast.
        """
        assert self._item is not None
        record = self._item.record
        is_missed = self._item.is_held and record.is_lost and not record.stops and record.attempts > 1
        return self._delay_after(record.attempts) if is_missed else 0.0

    def record(self) -> Steps[None]:
        """Delete the item if its work succeeded, retrying through outages. Raises `SessionLost` or `FenceLost`."""
        if self.unrecorded is None:
            return
        self._is_ending = True
        try:
            yield from super().record()
        except FenceLost:
            # The write that deletes the finished item also deletes the key that its fence refers to. So if an earlier
            # attempt of that write went unanswered, `FenceLost` means success: the session is still alive, so it was
            # that attempt that deleted the key.
            if self.outage is None:
                raise
        self._has_ended = True

    def leave(self) -> Steps[object]:
        """Stop waiting, and end the claim on the item, if there is one.

        A success or failure that is not yet stored is written. Without either, the item is handed back to the queue.
        """
        self._is_ending = True
        self._end_suspicion()
        self._hand.give_back()
        if self._tried is not None:
            yield from remove_key(self.key, self.lease_deadline.lease)
            yield from self._find_taken(ask_once)
        if self._item is not None and not self._has_ended:
            with suppress(FenceLost):
                yield from self._end(self._item)
            self._has_ended = True
        return None

    def watch_key(self) -> Steps[str]:
        """Wait until somebody else deletes the item's owner key or removes its lease, and return the reason.

        If this claim is ending and has deleted the key itself, this never returns.
        """
        why = yield from super().watch_key()
        while self._is_ending:
            yield Pause(_ALONE_S)
        return why

    def describe_owner(self) -> Steps[str]:
        """Return an empty string, because a queue has no holder to name in a timeout error. Raises in an outage."""
        yield from self._confirm_cluster()
        return ""

    def _confirm_cluster(self) -> Steps[None]:
        """Raise in an outage, which must not look like an empty queue even if this client would take no item anyway."""
        yield from self.send(requests.range_(self.key, {"count_only": True}, 0), tries_once=True)

    # -- suspects: items that may crash the worker that processes them

    def _is_suspect(self, item: Stored) -> bool:
        """Return whether the item may have crashed its earlier workers, so that it should be processed alone.

        Its previous attempt must have ended with a lost session. One such loss proves nothing, because an outage ends
        all sessions. So an item is a suspect only from its third attempt on, or on its last attempt, which should not
        fail because of another item.
        """
        return item.record.is_lost and min(2, self.attempts - 1) <= item.record.attempts < self.attempts

    def _other_suspect(self) -> Suspect | None:
        suspect = self.state.suspect
        return None if suspect is None or suspect.lease_deadline.is_lost else suspect

    def _must_stand_back(self) -> bool:
        suspect = self._other_suspect()
        if self.state.resting.has(self.prefix, now := self.state.clock()):
            return True
        return suspect is not None and now < suspect.taken_at + _ALONE_S

    def _await_suspect(self) -> Steps[bool]:
        """Wait while this client must not take items from this queue.

        That is while it works on an item that may crash it, or pauses after a failure under a full quota. With
        `tries_once`, return False instead of waiting.
        """
        pause_s = _POLL_S_MIN
        while self._must_stand_back():
            if self._tries_once:
                return False
            self.lease_deadline.check()
            yield Pause(pause_s)
            pause_s = min(2 * pause_s, _POLL_S_MAX)
        return True

    def _skipped(self) -> tuple[bytes, ...]:
        """Return the keys of the items that this client cannot take for now."""
        keys = self.state.immovable.all(self.state.clock())
        if self.state.suspect is not None and (suspect := self._other_suspect()) is not None:
            keys += suspect.passed
        return tuple(sorted(key for key in keys if key.startswith(self.prefix))) if keys else ()

    def _end_suspicion(self) -> None:
        if self.state.suspect is self._suspect:
            self.state.suspect = None

    # -- taking an item

    def _try(self, item: Stored) -> Steps[None]:
        # Things may have changed during the wait. Another worker of this client may have taken an item that must be
        # processed alone because it may crash the process, or paused this queue because its quota is full.
        if self._must_stand_back():
            self._hand.give_back()
            return
        if (is_suspect := self._is_suspect(item)) and (other := self._other_suspect()) is not None:
            other.passed.add(item.kv.key)
            return
        self._is_full = self.state.full.has(self.prefix, self.state.clock())
        if item.record.attempts >= self.attempts:
            yield from self._set_aside(item, item.record)
            return
        if is_suspect:
            self._suspect = self.state.suspect = Suspect(self.lease_deadline, self.state.clock())
        try:
            yield from self._take(item)
        except InvalidArgument as error:
            if error.kind != Kind.REQUEST_TOO_LARGE:
                raise
            yield from self._set_aside(item, evolve(item.record, error=TOO_LARGE))
        if self._item is None:
            self._end_suspicion()

    def _take(self, item: Stored) -> Steps[None]:
        """Claim the item if it is still free."""
        self._tried = item
        began_at = self.state.clock()
        try:
            reply = yield from self._send_take(requests.txn(*self._take_of(item), []))
        except CoordError as error:
            yield from self._after_error(error)
            return
        self.state.take_s = self.state.clock() - began_at
        self._tried = self.outage = None
        if reply.answer.succeeded:
            self._hold(item, reply.answer.header.revision)

    def _send_take(self, request: Request[TxnResponse]) -> Steps[Reply[TxnResponse]]:
        """Send the transaction that claims an item, and retry it only if a per-user limit rejected it.

        After other errors it may have been applied, and a retry could claim a second item. S53: the request is retried
        unchanged, because only then does it keep its place among the requests that wait at the limit.
        """
        while True:
            try:
                return (yield from call_with_lease(self.lease_deadline, request, waits_out_outage=not self._tries_once))
            except CoordError as error:
                if self._tries_once or not is_at_limit(error):
                    raise
                report_wait(self.name, error, self.outage)
                self.outage = error
            yield Pause(PAUSE_S)

    def _after_error(self, error: CoordError) -> Steps[None]:
        if isinstance(error, OutcomeUnknown | AnswerGone):
            yield from self._settle_take()
            return
        self._tried = None
        if isinstance(error, NotFound):
            self.lease_deadline.note_ended()
            self.lease_deadline.check()
        if isinstance(error, QuotaExceeded) and not self._is_full:
            self.state.full.keep(self.prefix, self.state.clock(), _FULL_S)
            return
        if self._tries_once or not is_outage(error):
            raise error
        self._hand.give_back()
        report_wait(self.name, error, self.outage)
        self.outage = error
        yield Pause(PAUSE_S)

    def _settle_take(self) -> Steps[None]:
        """Rule out that an unanswered transaction claims an item later, and hold the item if it already has."""
        yield from self._ask(requests.delete_key(self.key, None))
        yield from self._find_taken(self._ask)

    def _find_taken(self, ask: Ask) -> Steps[None]:
        """Find out whether a transaction that got no response has claimed an item for this worker, and if so, hold it.

        S26: call this only after a later write, such as a delete, has completed. The unanswered transaction can no
        longer be applied after that.
        """
        if (item := self._tried) is not None:
            owners = (yield from ask(requests.range_(self.prefix + item.owner, {}, 0))).kvs
            if owners and owners[0].lease and owners[0].value == self._worker:
                self._hold(item, owners[0].create_revision)
            self._tried = None

    def _take_of(self, item: Stored) -> tuple[list[Compare], list[Operation]]:
        prefix = self.prefix
        kv = item.kv
        item_id = id_of(item.kv)
        held_key = prefix + HELD_ITEM + item_id
        when = [mod_revision(kv.key) == kv.mod_revision, create_revision(prefix + item.owner) == 0]
        # S50: when claiming an item, write its record of attempts as if this worker had already died. If it does die,
        # the record is then correct without a further write.
        record = evolve(_as_held(item), attempts=item.record.attempts + 1, error=LOST, is_lost=True, stops=0)
        then = [op.put(prefix + item.owner, self._worker, lease=self.lease_deadline.lease)]
        if self._keeps_record(item):
            then.append(op.put(prefix + HELD_RECORD + item_id, record.encode() + self._room_for_error(item)))
        then.append(op.delete(prefix + RECORDS + item_id))
        if item.is_held:
            then.append(op.put(held_key, ignore_value=True))
        else:
            when.append(create_revision(held_key) == 0)
            then += [op.put(held_key, kv.value), op.delete(kv.key)]
        return when, then

    def _keeps_record(self, item: Stored) -> bool:
        """Return whether to store a record of attempts for this item while it is claimed.

        Normally it is stored. If the queue's storage quota is exhausted, no new record is created, and an existing one
        is dropped if its only purpose was to delay the item's first attempt.
        """
        return not self._is_full or (item.has_record and (item.is_held or item.record.attempts > 0))

    def _room_for_error(self, item: Stored) -> bytes:
        """Return padding that reserves room in the item's record for the longest error text.

        S53: the write that ends a claim is exempt from quotas, so the growth must be charged when the item is taken.
        There is no padding if the item has no record yet, or if the quota is exhausted.
        """
        return b" " * (ERROR_BYTES_MAX - len(LOST)) if item.has_record and not self._is_full else b""

    def _hold(self, item: Stored, fence: int) -> None:
        self._item = item
        self._hand.is_open = False
        self.create_revision = fence
        self.value = item.kv.value
        self.attempt = item.record.attempts + 1
        self.retry_delay_s = self._delay_after(self.attempt)

    def _delay_after(self, attempt: int) -> float:
        return self.retry_delays_s[min(attempt, len(self.retry_delays_s)) - 1]

    @property
    def _held_key(self) -> bytes:
        assert self._item is not None
        return self.prefix + HELD_ITEM + id_of(self._item.kv)

    # -- ending a claim: retrying, delaying or setting aside the item

    def _end(self, item: Stored) -> Steps[None]:
        if self.unrecorded is not None:
            yield from ask_once(self._fenced(self.unrecorded))
            return
        if not self._keeps_record(item):
            yield from self._end_without_record()
            return
        prefix = self.prefix
        record = _as_held(item)
        delay_s = self.hand_back_delay_s
        record = evolve(record, overruns=record.overruns + self._has_overrun)
        if self._error:
            error = _cut(self._error, len(record.error.encode())) if self._is_full and record.error else self._error
            record = evolve(record, attempts=self.attempt, error=error, is_lost=False, stops=0)
            delay_s = self.retry_delay_s
        elif (record := evolve(record, stops=record.stops + 1)).stops >= STOPS_MAX:
            delay_s = delay_s or _STOPPED_DELAY_S * 2 ** min(record.stops - STOPS_MAX, _STOPPED_DOUBLINGS_MAX)
        try:
            if record.attempts >= self.attempts:
                yield from self._end_by_moving(prefix + SET_ASIDE, self._set_aside_ids(record), record)
                return
            if delay_s:
                ids = self.state.delayed_ids((yield from self.state.now_s(prefix, ask_once)), delay_s)
                yield from self._end_by_moving(prefix, ids, evolve(record, delay_s=delay_s))
                return
        except InvalidArgument as error:
            # The item is too large to move, because an older release put it without reserving room for that. Leave it
            # where it is, so that the next claim gets it without a delay.
            if error.kind != Kind.REQUEST_TOO_LARGE:
                raise
        yield from self._end_with([], [op.put(prefix + HELD_RECORD + id_of(item.kv), record.encode())])

    def _end_without_record(self) -> Steps[None]:
        """Give back the claimed item by moving it to the end of the queue, without a record of its attempts.

        This is used when the queue's storage quota is exhausted, because it needs no more space than the item had
        before.
        """
        if self._error:
            WAIT_LOG.warning(
                "the work on %s failed, but this does not count as an attempt, because the queue's storage quota "
                "leaves no room to record it",
                self.name,
            )
        if self._error or self.hand_back_delay_s:
            self.state.resting.keep(self.prefix, self.state.clock(), _REST_S)
        for item_id in self.state.new_ids():
            move = [op.delete(self._held_key), op.put(self.prefix + item_id, self.value)]
            if (yield from self._end_with(is_unused(self.prefix, item_id), move)):
                return

    def _end_by_moving(self, prefix: bytes, ids: Iterable[bytes], record: Record) -> Steps[None]:
        deletes = delete_with_record(self.prefix, self._held_key)
        for item_id in ids:
            puts = put_with_record(prefix, item_id, self.value, evolve(record, version=0))
            if (yield from self._end_with(is_unused(prefix, item_id), deletes + puts)):
                return

    def _end_with(self, when: list[Compare], writes: list[Operation]) -> Steps[bool]:
        # Apply the writes that end the claim only if the claimed item's key is unchanged. Reverting the queue's prefix
        # to an earlier revision may have moved the item elsewhere, and then the writes would create a duplicate.
        if_held = op.txn(when=[mod_revision(self._held_key) == self.create_revision], then=writes)
        request = requests.txn(when, [op.delete(self.owner_key), if_held], [], fence=self.guard)
        return (yield from ask_once(request)).succeeded

    def _set_aside_ids(self, record: Record) -> Iterator[bytes]:
        return chain([record.first_id.encode()], self.state.new_ids())

    def _set_aside(self, item: Stored, record: Record) -> Steps[None]:
        """Move an unclaimed item to the set-aside queue, because it has no attempts left or is too large to claim."""
        kv = item.kv
        aside = self.prefix + SET_ASIDE
        is_same = mod_revision(kv.key) == kv.mod_revision
        deletes = delete_with_record(self.prefix, kv.key)
        record = evolve(record, delay_s=0.0)
        try:
            for item_id in self._set_aside_ids(record):
                puts = put_with_record(aside, item_id, kv.value, record)
                move = op.txn(when=[is_same], then=deletes + (puts if self._keeps_record(item) else puts[:1]))
                request = requests.txn(is_unused(aside, item_id), [move], [])
                reply = yield from call_with_lease(self.lease_deadline, request, waits_out_outage=not self._tries_once)
                if reply.answer.succeeded:
                    return
        except InvalidArgument as error:
            if error.kind != Kind.REQUEST_TOO_LARGE:
                raise
            yield from self._set_aside_large(kv, record)
        except CoordError as error:
            yield from self._after_error(error)

    def _set_aside_large(self, kv: KeyValue, record: Record) -> Steps[None]:
        """Set aside an item that is too large to be moved in one transaction.

        The value is first copied by a plain put, which is smaller than the request that originally added the item. The
        copy has a lease, which hides it from readers, until a second transaction removes that lease and deletes the
        original.
        """
        aside = self.prefix + SET_ASIDE
        lease = self.lease_deadline.lease
        item_id = timed_id(self.state.random.getrandbits(51))
        copy = requests.put(aside + item_id, kv.value, lease)
        try:
            yield from call_with_lease(self.lease_deadline, copy)
        except ApiError as error:
            WAIT_LOG.warning(
                "%s is skipped: it is too large to be claimed, and setting it aside failed: %s (key %r)",
                self.name,
                error,
                kv.key,
            )
            self.state.immovable.keep(kv.key, self.state.clock(), _IMMOVABLE_S)
            return
        is_same = mod_revision(kv.key) == kv.mod_revision
        deletes = delete_with_record(self.prefix, kv.key)
        keep = [op.put(aside + item_id, ignore_value=True), op.put(aside + RECORDS + item_id, record.encode())]
        move = op.txn(when=[is_same], then=deletes + keep, orelse=[op.delete(aside + item_id)])
        yield from self._ask(requests.txn([lease_of(aside + item_id) == lease], [move], []))

    def _ask[Answer](self, request: Request[Answer]) -> Steps[Answer]:
        return (yield from self.send(request, self._tries_once)).answer


def _as_held(item: Stored) -> Record:
    """Return the item's record of attempts in the form that it has while a worker holds the item.

    It has no delay, and notes the version of the item's key under `held/`. The current attempt is not counted yet.
    """
    return evolve(item.record, version=item.kv.version + 1 if item.is_held else 1, delay_s=0.0)


def _is_stop(error: BaseException) -> bool:
    """Return whether `error` means that the work was interrupted, as by Ctrl-C or a cancellation, and did not fail.

    Other `BaseException`s, such as a panic in a native extension, count as failures. If they used no attempt, their
    item would block the queue forever.
    """
    if isinstance(error, SystemExit):
        return error.code in _CLEAN_EXITS
    return not isinstance(error, Exception) and any(kind.__name__ in _STOPS for kind in type(error).__mro__)


def _failure_text(error: BaseException) -> str:
    """Return the error text to store in the item's record, or an empty string if the work was only interrupted."""
    if isinstance(error, BaseExceptionGroup):
        return next(filter(None, map(_failure_text, error.exceptions)), "")
    if _is_stop(error):
        return ""
    text = "".join(format_exception_only(error)).removeprefix(f"{TimeLimitExceeded.__module__}.")[:ERROR_BYTES_MAX]
    text = "".join(one if one.isprintable() else " " for one in text)
    return _cut(text, ERROR_BYTES_MAX)


def _with_output(error: str, output: str) -> str:
    """Append as much of the end of the command's `output` to `error` as fits into the item's record.

    The end is kept, because a program usually prints the reason for its failure last.
    """
    if not output:
        return error
    start = _cut(error, ERROR_BYTES_MAX * 2 // 3).removesuffix(".") + ": "
    room_bytes = ERROR_BYTES_MAX - len(start.encode())
    return start + output.encode()[-room_bytes:].decode(errors="ignore")


def _cut(text: str, size_bytes: int) -> str:
    return text.encode()[:size_bytes].decode(errors="ignore").strip()


def checked_retries(attempts: int, retry_delays: Iterable[float]) -> tuple[float, ...]:
    """Validate the `attempts` and `retry_delays` arguments of a claim, and return the delays. Raises `ValueError`."""
    if integer(attempts) < 1:
        raise ValueError(f"attempts must be at least 1, but is {attempts}")
    if not isinstance(cast("object", retry_delays), Iterable) or not (
        delays_s := tuple(map(checked_delay, retry_delays))
    ):
        raise ValueError(
            f"retry_delays must be a list of delays in seconds, such as [0, 5, 20], not {retry_delays!r:.40}"
        )
    return delays_s


def consumer_of(
    lease_deadline: LeaseDeadline, state: QueueState, prefix: bytes, attempts: int, retry_delays: Iterable[float]
) -> Consumer:
    """Return the `Consumer` that claims one item from the queue under `prefix`."""
    title = f"an item of queue {prefix[:-1].decode('utf-8', 'backslashreplace')!r}"
    return Consumer(
        lease_deadline,
        title,
        prefix,
        LockKind.PLAIN,
        state=state,
        attempts=attempts,
        retry_delays_s=checked_retries(attempts, retry_delays),
    )
