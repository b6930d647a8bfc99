"""Chooses the fence of a write: the one that its caller gives, or those of the locks in whose blocks it is made (S27).

A context variable lists the blocks that were entered, so tasks and threads that inherit a context inherit its blocks.
The variable is never reset, because a block may end in another context, and in any order. Instead, each block knows
whether it still counts. This module does no I/O.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Final, Literal, NamedTuple, Protocol

from coord.client.core.client_core import ClientCore
from coord.client.fence import FENCES_MAX, AllFences, Fences, KeyFence, WriteCounter, all_fences
from coord.errors import FenceLost, OwnershipLost
from coord.loops.current import from_any_thread, running_task, waiting_contexts
from coord.system import forks

Given = Fences | Literal[False] | None
"""What a program gives as `fence=`. None means the default, and False means no fence."""
_CROWD: Final = 1000
"""If an event loop has more contexts than this, the blocks that are lost together share one pass over them."""
_ALL_KEYS_MAX: Final = 8
"""The cluster checks all keys of a write's blocks if there are at most this many. More would slow down each write."""


class AnyDriver(Protocol):
    """The driver of either client."""

    @property
    def core(self) -> ClientCore:
        """The client's state."""


class _Holder(Protocol):
    """What a block needs to know of its lock. `Held` explains each of these."""

    @property
    def key_fences(self) -> list[KeyFence]: ...
    @property
    def is_over(self) -> bool: ...
    @property
    def has_lost(self) -> bool: ...
    def loss_error(self) -> OwnershipLost: ...


class FencedBlock:
    """One block of a lock, a leadership or some work, as the writes that are made in it see it.

    A context can live much longer than the block, so this keeps neither the lock nor its client alive.
    """

    def __init__(self, driver: AnyDriver, holder: _Holder, lease: int, counter: WriteCounter | None = None) -> None:
        self.driver = weakref.ref(driver)
        self.holder = weakref.ref(holder)
        self.lease = lease
        self.keys = holder.key_fences
        self.counter = counter
        self.has_ended = False
        self.has_ended_well = False
        """True after a normal end. Even the writes that began in the block are then no longer fenced by it."""
        self.lost_on: int | None = None
        """If a loss has ended the block of a task: the thread of that task's event loop."""
        self._loss: Callable[[], OwnershipLost] | None = None
        self._forks = forks.count()

    @property
    def counts(self) -> bool:
        """True if this block fences the new writes of a context that lists it."""
        is_current = self.lost_on is not None if self.has_ended else self.holder() is not None
        # S21: a forked child has a copy of the context, but the locks stay with the parent.
        return is_current and self._forks == forks.count()

    @property
    def is_held(self) -> bool:
        """True while the block runs, and nobody has told its holder to stop."""
        return not self.has_ended and (holder := self.holder()) is not None and not holder.is_over

    def enter(self) -> None:
        """Fence the writes of the caller's context, from now until `leave`."""
        _blocks.set((*(block for block in _blocks.get() if block.counts), self))

    def leave(self, holder: _Holder, *, is_normal: bool) -> None:
        """Note that the block has ended. Call this before the lock is marked as released."""
        if not is_normal and holder.has_lost:
            # Keep no exception, because its traceback would refer to the program's frames.
            error = holder.loss_error()
            self._loss = partial(type(error), *error.args)
        if not is_normal and running_task() is not None:
            self.lost_on = threading.get_ident()
        self.has_ended_well = is_normal
        self.has_ended = True
        if self.lost_on is not None:
            _leave_to_threads()

    def check(self) -> None:
        """Raise an error if the client knows that the lock was lost before the block ended."""
        holder = self.holder()
        # Ask the holder first. Another thread may end the block meanwhile, and a released lock looks like a lost one.
        if holder is not None and holder.has_lost and not self.has_ended:
            raise holder.loss_error()
        if self._loss is not None:
            raise self._loss()


_blocks: Final[ContextVar[tuple[FencedBlock, ...]]] = ContextVar("blocks", default=())
"""The blocks that were entered in this context, outermost first."""


class _Passes(threading.local):
    """The passes over the contexts of this thread's event loop: how many there were, and the size of the last."""

    count = 0
    contexts = 0


_passes: Final = _Passes()


def _leave_to_threads() -> None:
    """After a loss has ended a task's block, make the whole event loop forget that block.

    The loss has cancelled the block, but not a `to_thread` that the block was waiting for, which must stay fenced. That
    thread has a copy of the context, which nobody can find or tell from other copies. So the block keeps counting, and
    is removed from all other contexts instead. The tasks, and the threads that they start later, then write freely.
    Looking only at which thread writes would not do, because with the async client a thread writes through a task.
    """
    _forget_lost()
    if _passes.contexts <= _CROWD:
        _pass_over_loop(_passes.count)
    else:
        # A lost session ends thousands of blocks at once, and a pass for each would stall the event loop.
        from_any_thread(partial(_pass_over_loop, _passes.count))()


def _pass_over_loop(passes_before: int) -> None:
    if _passes.count == passes_before:
        contexts = waiting_contexts()
        _passes.count += 1
        _passes.contexts = len(contexts)
        for context in contexts:
            if context.get(_blocks):
                with suppress(RuntimeError):  # the caller's own context cannot be entered again
                    context.run(_forget_lost)


def _forget_lost() -> None:
    thread = threading.get_ident()
    _blocks.set(tuple(block for block in _blocks.get() if block.lost_on != thread))


def blocks_around(driver: AnyDriver) -> Sequence[FencedBlock]:
    """Return the blocks that fence the caller's writes through `driver`, outermost first."""
    blocks = _blocks.get()
    return blocks and [block for block in blocks if block.counts and block.driver() is driver]


class _Default(NamedTuple):
    """The blocks behind the fence of one request."""

    blocks: tuple[FencedBlock, ...]
    sent: tuple[FencedBlock, ...]
    """Those whose first keys the cluster checks even in a transaction that has no room for more."""


class Fencing:
    """Provides the fence for each request of one call. Create it in the caller's context; any thread may then use it.

    With `as_compare`, even a fence that the caller gave adds no allowance beyond a quota. A call that waits before its
    first write passes as `blocks` those in which it began, so that a loss meanwhile does not leave it unfenced.
    """

    __slots__ = ("_as_compare", "_blocks", "_driver", "_given", "fences")

    def __init__(
        self, driver: AnyDriver, given: Given, *, as_compare: bool = False, blocks: Sequence[FencedBlock] = ()
    ) -> None:
        self._driver = driver
        self._given = None if given is False else given
        self._blocks = (blocks or blocks_around(driver)) if given is None else ()
        self._as_compare = as_compare
        self.fences: AllFences | None = None
        """The fence for the next request. A job's run has counted it as a write that must be acknowledged."""
        self.renew()

    def renew(self) -> None:
        """Prepare `fences` for a further request, after the last one was acknowledged."""
        if self._given is not None:
            fences = all_fences(self._given)
            self.fences = fences._replace(ops_max=self._driver.core.max_txn_ops) if self._as_compare else fences
        elif self._blocks:
            self.fences = self._default()

    def _default(self) -> AllFences | None:
        blocks = tuple(block for block in self._blocks if not block.has_ended_well)
        if not blocks:
            return None
        # The locks of a session expire and are broken together, so one key stands for all of them. But only the cluster
        # knows whether a holder that was asked to stop still has its key.
        stopping = [block for block in blocks if not block.is_held]
        innermost = {block.lease: block for block in blocks}
        for block in stopping:
            innermost.pop(block.lease, None)
        sent = (*innermost.values(), *stopping)[-FENCES_MAX:]
        counters = [block.counter for block in blocks if block.counter is not None]
        for counter in counters:
            counter.note_write()
        keys = [block.keys[0] for block in sent]
        # The other keys matter only if somebody deletes one by hand, so they must not cost a write its room.
        # `put_many` never drops them, and its transactions need one operation more than they have keys.
        ops_max = self._driver.core.max_txn_ops
        every = [key for block in blocks for key in block.keys]
        has_spare = len(keys) < len(every) <= min(_ALL_KEYS_MAX, ops_max - 1)
        spare = [key for key in every if key not in keys] if has_spare else []
        checks = [block.check for block in blocks]
        return AllFences(*keys[0], keys[1:] + spare, checks, counters, ops_max, _Default(blocks, sent), len(spare))

    def is_outlived(self, error: BaseException | None) -> bool:
        """Return whether a request was refused only because a block around it has ended normally since it began.

        That happens to a task that outlives the block. Nothing was changed, so call `retry`, and send it again.
        """
        default = None if self.fences is None else self.fences.default
        return (
            isinstance(error, FenceLost)
            and isinstance(default, _Default)
            and any(block.has_ended_well and error.details[:2] in block.keys for block in default.blocks)
        )

    def retry(self) -> None:
        """Prepare `fences` for the request that replaces an outlived one."""
        if self.fences is not None:
            self.fences.note_acknowledged()  # a job's run must not wait for both requests
        self.renew()
