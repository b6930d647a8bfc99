"""Implements `Loop`, the interface that coord's links and clients use, on top of Trio."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio
from trio.lowlevel import Abort

from coord.loops.loop import Loop
from coord.loops.poller import current_poller
from coord.loops.real_timers import with_real_timers
from coord.loops.resumes import reporting_resumes
from coord.loops.shared_tasks import spawn
from coord.system import real_time


class _Nothing:
    """A reusable stand-in for the `outcome.Value(None)` that Trio sends to a woken task.

    Trio would create a new object each time, which is a fifth of the cost of waking a task.
    """

    __slots__ = ()

    def unwrap(self) -> None:
        """Return None, which becomes the result of the woken task's wait."""


_NOTHING: Final = _Nothing()


def _has_ended(task: trio.lowlevel.Task) -> bool:
    return task.parent_nursery is not None and task not in task.parent_nursery.child_tasks


async def _finish(work: Awaitable[object]) -> None:
    """Await `work`, and raise a cancellation of the caller again if the work swallowed it.

    Not every `Cancelled` that is thrown into the work is the caller's, because each `trio.sleep` ends with one too. To
    tell them apart, this briefly shields the work. If the work is then no longer cancelled, the cancellation came from
    outside.
    """
    was_reached = False

    def note(outcome: object) -> None:
        nonlocal was_reached
        if isinstance(getattr(outcome, "error", None), trio.Cancelled):
            around.shield = True
            was_reached |= trio.current_effective_deadline() != -math.inf
            around.shield = False

    with trio.CancelScope() as around:
        await reporting_resumes(work, note)
    if was_reached:
        await trio.lowlevel.checkpoint_if_cancelled()


def _is_closed(token: trio.lowlevel.TrioToken) -> bool:
    try:
        token.run_sync_soon(bool, idempotent=True)
    except trio.RunFinishedError:
        return True
    return False


TRIO: Final = Loop(
    event=trio.Event,
    lock=trio.StrictFIFOLock,
    parking_lot=trio.lowlevel.ParkingLot,
    scope=trio.CancelScope,
    nursery=trio.open_nursery,
    now=trio.current_time,
    clock=lambda: trio.lowlevel.current_clock().current_time,
    sleep=trio.sleep,
    sleep_until=trio.sleep_until,
    sleep_forever=trio.sleep_forever,
    checkpoint=trio.lowlevel.checkpoint,
    checkpoint_if_cancelled=trio.lowlevel.checkpoint_if_cancelled,
    shielded_checkpoint=trio.lowlevel.cancel_shielded_checkpoint,
    task=trio.lowlevel.current_task,
    has_ended=_has_ended,
    name_of=lambda task: str(task.name),
    run=trio.lowlevel.current_root_task,
    wait=trio.lowlevel.wait_task_rescheduled,
    # Use `partial` instead of a wrapper function, to save a Python stack frame. A busy client wakes a task for every
    # call.
    wake=partial(trio.lowlevel.reschedule, next_send=_NOTHING),  # type: ignore[arg-type]  # Trio only unwraps it
    from_thread=lambda: trio.lowlevel.current_trio_token().run_sync_soon,
    abort_succeeded=Abort.SUCCEEDED,
    abort_failed=Abort.FAILED,
    spawn=spawn,
    wait_readable=trio.lowlevel.wait_readable,
    wait_writable=trio.lowlevel.wait_writable,
    notify_closing=trio.lowlevel.notify_closing,
    poller=current_poller,
    cancelled=trio.Cancelled,
    closed=trio.ClosedResourceError,
    busy=trio.BusyResourceError,
    finish=_finish,
    closed_check=lambda: partial(_is_closed, trio.lowlevel.current_trio_token()),
)


def _real_clock() -> Callable[[], float]:
    """Return a clock that shows what Trio's default clock shows while the time is not faked."""
    offset_s: float = trio.lowlevel.current_clock().offset  # type: ignore[attr-defined]  # see `current`
    return lambda: offset_s + real_time.perf_counter()


_WITH_REAL_TIMERS: Final = with_real_timers(TRIO, _real_clock)


def current() -> Loop:
    """Return the `Loop` for the running Trio."""
    # Only Trio's default clock has an `offset`. Any other clock, such as a `MockClock`, is the program's own choice.
    if real_time.may_be_faked() and hasattr(trio.lowlevel.current_clock(), "offset"):
        return _WITH_REAL_TIMERS
    return TRIO
