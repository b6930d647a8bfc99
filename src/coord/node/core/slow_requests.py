"""Logs slow requests, with a breakdown of where their time went.

To keep this cheap, the parts of the node read the clock per frame, log entry or ReadIndex round, and report a request
here only if it is already late. The request is logged once its reply has been sent, or once its client has failed to
read the reply for several seconds.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from attrs import define, field, frozen

from coord.codec import decode_trusted
from coord.errors import ApiError
from coord.limits import KIB, SLOW_REQUEST_S, SLOW_REQUESTS_PER_S_MAX
from coord.mvcc.auth.store import SYSTEM
from coord.node.core.ports import Log, Sink
from coord.protocol.entries import Frame
from coord.protocol.ops import Method, Op
from coord.protocol.requests import SHAPES, accessed
from coord.protocol.write_batches import writes_of

LATE_S: Final = SLOW_REQUEST_S / 2
"""A request that took this long to answer is tracked, because sending the reply may push it over the slow limit."""
NOTED_S: Final = 0.01
"""A wait shorter than this is not timed separately. Its time is attributed to the request's next stage."""
READ_NOTED_S: Final = SLOW_REQUEST_S / 6
"""A read's wait that is shorter than this is not timed separately, but attributed to its next stage.

This is higher than `NOTED_S` because reads are timed one by one, and under full load most of them wait longer than
`NOTED_S`."""
_STAGES: Final = ("queue", "sync", "quorum", "apply", "send")
_SEND_S_MAX: Final = 5.0
_PREFIX_BYTES: Final = 64
_DECODED_BYTES_MAX: Final = 64 * KIB
_TIMES_KEPT: Final = 1024


def client_of(sink: object) -> dict[str, str | None]:
    """Return the log fields that identify a client. Requests from other members have no client name or address."""
    name, peer, login = (getattr(sink, one, None) for one in ("program", "peer", "login"))
    return {"client": name or None, "user": (login and login.name) or None, "peer": peer or None}


@frozen
class _Answered:
    sink: Sink | None
    fields: Mapping[str, object]
    spent_s: Mapping[str, float]
    answered_at: float


@frozen
class _Sync:
    began_at: float
    ended_at: float
    after_index: int
    earlier_s: float
    """The total duration of all recorded log syncs before this one."""


@define
class SlowRequests:
    """Tracks late requests until their replies are sent, and keeps the times of recent log syncs and commits."""

    log: Log
    clock: Callable[[], float]
    syncing: Callable[[], tuple[float, int] | None]
    """Returns the start time of the log write in progress and the index just before its entries, or None."""
    sending: list[_Answered] = field(factory=list)
    commits: deque[tuple[int, float]] = field(factory=lambda: deque(maxlen=_TIMES_KEPT))
    """Recent commits, each as the new commit index and the time at which it was reached."""
    logged: int = 0
    """How many requests have been logged as slow."""
    _syncs: deque[_Sync] = field(factory=lambda: deque(maxlen=_TIMES_KEPT))
    """Recent slow log writes, sorted both by time and by log index.

    The order allows a binary search, so an overloaded node, whose requests are all late, never scans the whole list."""
    _total_s: float = 0.0
    _second: int = 0
    _count: int = 0

    def synced(self, began_at: float, took_s: float, after_index: int) -> None:
        """Record a log write that took `NOTED_S` or more. It wrote the entries after the index `after_index`."""
        while self._syncs and self._syncs[-1].after_index > after_index:
            # This recorded log write covered entries that a new leader has since overwritten, so drop it and take its
            # duration out of the running total.
            self._total_s = self._syncs.pop().earlier_s
        self._syncs.append(_Sync(began_at, began_at + took_s, after_index, self._total_s))
        self._total_s += took_s

    def write_answered(
        self,
        sink: Sink | None,
        frame: Frame,
        address: str,
        *,
        requests: int,
        times: tuple[float, float],
        index: int,
        error: ApiError | None = None,
    ) -> None:
        """Record a frame of writes that was answered late.

        `times` is when the frame was received and when it was proposed (0 if it never was). `index` is that of its log
        entry, or 0 if unknown.
        """
        now = self.clock()
        if not self._admits(now):
            return
        received_at = times[0]
        proposed_at = times[1] or now
        committed_at = self._committed_at(index, proposed_at) or now
        # The other members sync in parallel with this one. So the stage `quorum` is only the part of the wait for the
        # commit that this member's own sync does not account for.
        sync_s = self._synced_s(index, committed_at) - self._synced_s(index, proposed_at)
        spent_s = {
            "queue": proposed_at - received_at,
            "sync": sync_s,
            "quorum": committed_at - proposed_at - sync_s,
            "apply": now - committed_at,
        }
        who = client_of(sink) if sink else {"client": None, "user": frame.principal or None, "peer": address or None}
        fields = {**who, **describe(*first_write(frame), error), "requests": requests, "bytes": len(frame.body)}
        self.sending.append(_Answered(sink, fields, spent_s, now))

    def read_answered(
        self,
        sink: Sink,
        method: int,
        arguments: Sequence[Any],
        spent_s: Mapping[str, float],
        *,
        size_bytes: int | None = None,
        error: ApiError | None = None,
    ) -> None:
        """Record a request other than a write that was answered late, or whose large reply may be slow to send."""
        now = self.clock()
        is_late = sum(spent_s.values()) >= LATE_S
        # Large replies that are on time must not use up the per-second allowance for tracking late requests.
        has_room = self._admits(now) if is_late else len(self.sending) < SLOW_REQUESTS_PER_S_MAX
        if has_room and sink.login is not SYSTEM:
            fields = {**client_of(sink), **describe(method, arguments, error), "requests": 1, "bytes": size_bytes}
            self.sending.append(_Answered(sink, fields, spent_s, now))

    def turn(self) -> bool:
        """Log each tracked request whose reply has been sent, if it was slow. This runs after the outbox's turn."""
        now = self.clock()
        answered = list(self.sending)
        self.sending[:] = []
        for one in answered:
            send_s = now - one.answered_at
            if send_s < _SEND_S_MAX and one.sink is not None and one.sink.is_slow():
                self.sending.append(one)
            elif (total_s := sum(one.spent_s.values()) + send_s) >= SLOW_REQUEST_S:
                spent_s = {**one.spent_s, "send": one.spent_s.get("send", 0.0) + send_s}
                stages = {f"{stage}_ms": round(spent_s.get(stage, 0.0) * 1000, 1) for stage in _STAGES}
                self.logged += 1
                self.log("client.request.slow", **one.fields, ms=round(total_s * 1000, 1), **stages)
        return False

    def _committed_at(self, index: int, proposed_at: float) -> float | None:
        place = bisect_left(self.commits, True, key=lambda commit: commit[0] >= index > 0 and commit[1] >= proposed_at)
        return self.commits[place][1] if place < len(self.commits) else None

    def _synced_s(self, index: int, until: float) -> float:
        """Return the total time that the recorded log writes of entries up to `index` had taken by `until`."""
        syncing = self.syncing()
        if syncing is not None and syncing[0] < until and syncing[1] < index:
            return self._total_s + until - syncing[0]
        place = bisect_left(self._syncs, True, key=lambda sync: sync.ended_at > until or sync.after_index >= index)
        if place == len(self._syncs):
            return self._total_s
        sync = self._syncs[place]
        return sync.earlier_s + (max(0.0, until - sync.began_at) if sync.after_index < index else 0.0)

    def _admits(self, now: float) -> bool:
        """Return True if another late request may be tracked in the current second.

        Under overload every request is late, and tracking them all would add to the load.
        """
        if int(now) != self._second:
            self._second = int(now)
            self._count = 0
        self._count += 1
        return self._count <= SLOW_REQUESTS_PER_S_MAX


def first_write(frame: Frame) -> tuple[Any, Any]:
    """Return the operation and arguments of a frame's first write, or `(0, ())` if decoding would be too slow."""
    if frame.decoded is None and len(frame.body) > _DECODED_BYTES_MAX:
        return 0, ()
    _, op, _, arguments = next(iter(writes_of(frame.decoded or decode_trusted(frame.body))))
    return op, arguments


def describe(code: Any, arguments: Any, error: ApiError | None) -> dict[str, object]:
    """Return the log fields that describe a request: its operation, key prefix and outcome.

    No other argument is shown, because arguments can contain values and passwords.
    """
    shape = SHAPES.get(code) if isinstance(code, int) else None
    key = None
    # The arguments may be malformed, because a frame can contain writes that failed validation.
    with suppress(LookupError, TypeError, ValueError):
        if shape is not None and (shape.access is not None or code in (Op.TXN, Method.TXN, Method.LOCK_WAIT)):
            key = next((keys[0] for _, keys in accessed(code, list(arguments))), None)
    start = key[:_PREFIX_BYTES] if type(key) is bytes else b""
    return {
        "operation": shape.name if shape else None,
        "prefix": start[: start.rfind(b"/") + 1] or start or None,
        "outcome": "done" if error is None else error._to_wire()[0],
    }
