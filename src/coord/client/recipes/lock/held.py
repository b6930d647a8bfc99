"""The base classes and options that the locks and leaderships of both clients share. This module does no I/O."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from types import FrameType
from typing import TYPE_CHECKING, Final, Generic, NamedTuple, NoReturn, Self, TypeVar

from attrs import define, evolve, field

from coord.client.default_fence import AnyDriver, FencedBlock
from coord.client.fence import KeyFence, fence_text
from coord.client.misuse import Unpicklable, refuse_truth
from coord.client.recipes.lock.contender import Contender
from coord.client.recipes.lock.decorator import Function, Locks, decorate
from coord.client.recipes.locks.lock.multiple_names import in_order
from coord.errors import CoordError, OwnershipLost

RELEASED: Final = "it was released"


class Held:
    """The state of an acquired lock or leadership: its keys, its fencing tokens, and whether it is lost or released."""

    # The fields that `__init__` sets are written only by methods of `Held` and its subclasses. Each state transition of
    # a lock, such as acquired, lost or resigned, has one such method.

    def __init__(self, contenders: Sequence[Contender]) -> None:
        self._contenders = contenders
        self._contender = contenders[0]
        self._why_lost = "it has not been acquired yet"
        self._is_resigned = False
        self._was_asked_to_stop = False
        self._block: FencedBlock | None = None
        self._on_end: list[Callable[[], object]] = []

    def __repr__(self) -> str:
        tokens = ", ".join(str(one.create_revision) for one in self._contenders)
        return f"<{self.name}, fence {tokens}{', over: ' + self._why_lost if self._why_lost else ''}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"{self.name} belongs to its client's process, and cannot be pickled: pass the endpoints and the string "
            "from lock.export() to the other process, which can use that string as fence="
        )

    @property
    def name(self) -> str:
        """The kind and the name, as messages show them, such as `lock 'report'` or `lock 'a' and lock 'b'`."""
        return " and ".join(one.name for one in self._contenders)

    @property
    def key(self) -> bytes:
        """The owner's key: the name, a slash and the lease's id."""
        return self._only().owner_key

    @property
    def fence(self) -> int:
        """The fencing token: the create revision of the owner's key. It is higher than that of every earlier owner."""
        return self._only().create_revision

    def _only(self) -> Contender:
        if len(self._contenders) > 1:
            # A lock with several names has no single valid token. For example, the token of the second name can be
            # higher than that of the next holder of the first name, which was already waiting.
            raise AttributeError(
                f"{self.name} each have their own key and fencing token: use lock.fences[name], or fence=lock"
            )
        return self._contender

    @property
    def _key_fences(self) -> list[KeyFence]:
        return [KeyFence(one.owner_key, one.create_revision) for one in self._contenders]

    def export(self) -> str:
        """Return the fence as text, which another process can pass to its writes as `fence=`.

        The cluster accepts those writes until this process releases or loses the lock.
        """
        self.check()
        return fence_text(self._key_fences)

    @property
    def is_lost(self) -> bool:
        """True once the lock or leadership is lost, or may be lost. It is also True after its block has ended."""
        return self._is_over

    @property
    def remaining_s(self) -> float:
        """Seconds until it is lost if no further renewal is acknowledged; 0 once it is lost or released."""
        return 0.0 if self.is_lost else self._contender.lease_deadline.remaining_s

    @property
    def _is_over(self) -> bool:
        """True once the lock is lost or released. The client's own code uses this instead of `is_lost`.

        A job run overrides `is_lost` to record that the program has seen the loss, and internal checks must not trigger
        that.
        """
        lease_deadline = self._contender.lease_deadline
        if not self._why_lost and lease_deadline.is_lost:
            self._why_lost = lease_deadline.why_lost
        return bool(self._why_lost)

    @property
    def _is_stopping(self) -> bool:
        """True if the holder was told to stop while it still had its key."""
        return self._was_asked_to_stop

    @property
    def _has_lost(self) -> bool:
        """Like `_is_over`, but False for a holder that was only told to stop. Such a holder may save its progress."""
        return self._is_over and (not self._is_stopping or self._contender.lease_deadline.is_lost)

    def check(self) -> None:
        """Raise `LockLost` or `LeadershipLost` if the lock or leadership is lost.

        This never waits, so a call to another resource can follow at once.
        """
        if self.is_lost:
            raise self.loss_error()

    def loss_error(self) -> OwnershipLost:
        """Return the error that reports the loss, such as `LockLost` or `LeadershipLost`, without raising it."""
        text = f"{self.name} {'are' if len(self._contenders) > 1 else 'is'} lost: {self._why_lost}"
        if self._contender.lease_deadline.is_inherited:
            text += (
                "; to write under the lock in a child process, call lock.export() in the parent and pass the result as "
                "fence="
            )
        return self._contender.lost(text + self._loss_hint)

    @property
    def _loss_hint(self) -> str:
        return ""

    loss = loss_error  # the reference lists this name

    def _mark_held(self) -> None:
        self._why_lost = ""

    def end(self, why: str) -> None:
        """Mark the lock or leadership as lost for the reason `why`, unless it is already lost or released."""
        # Keep an earlier reason. After a process pause, the client may hear that the key is gone before it notices that
        # the lease expired. `_is_over` checks the lease, whose expiry is the real cause.
        if not self._is_over:
            self._why_lost = why
        for call in tuple(self._on_end):
            call()

    def _ask_to_stop(self, why: str) -> None:
        """End the work as a loss does, although the key is only given up after the work has stopped."""
        if not self._is_over:
            self._was_asked_to_stop = True
        self.end(why)

    def _mark_resigned(self, why: str) -> None:
        """Mark the lock as given up on purpose, so that its block ends without raising an error for the loss."""
        self._is_resigned = True
        self.end(why)

    def _add_end_callback(self, call: Callable[[], object]) -> None:
        """Register a callback that runs each time the lock is marked as lost or released. It must not block."""
        self._on_end.append(call)

    def _remove_end_callback(self, call: Callable[[], object]) -> None:
        with suppress(ValueError):
            self._on_end.remove(call)

    @property
    def _is_released(self) -> bool:
        return self._why_lost == RELEASED

    def _enter_block(self, driver: AnyDriver) -> None:
        """Make this the default fence of the writes through `driver`, in the caller's context."""
        if self._contender.fences_by_default:
            self._block = FencedBlock(driver, self, self._contender.lease_deadline.lease)
            self._block.enter()

    def _leave_block(self, error: BaseException | None) -> None:
        """End the default fence, before the key is deleted. `error` is what the block raised, if anything.

        Only the first call counts.
        """
        if (block := self._block) is not None and not block.has_ended:
            is_lost = self._is_over or any(one.is_fenced_off(error) for one in self._contenders)
            block.leave(self, is_normal=self._is_resigned or not is_lost)

    @contextmanager
    def _as_block(self, driver: AnyDriver) -> Iterator[None]:
        """Treat a call of the program's work function as the block of this lock."""
        self._enter_block(driver)
        try:
            yield
        except BaseException as error:
            self._leave_block(error)
            raise
        self._leave_block(None)

    def _note_return(self) -> None:
        """Record that the program's work function returned normally. This hook does nothing unless it is overridden."""

    def _end_if_fenced_off(self, error: BaseException | None) -> None:
        if error is not None and any(one.is_fenced_off(error) for one in self._contenders):
            self.end("the cluster refused a write that used it as fence=, because it is no longer held")

    @property
    def _has_failed(self) -> bool:
        """True if the lock is no longer held, and the program did not resign it on purpose."""
        return not self._is_resigned and self.is_lost

    def _error_of_block(self, error: BaseException | None) -> BaseException | None:
        """Return the exception that the lock's `with` statement should raise, or None.

        `error` is what the body raised, if anything. If the lock was lost, the error for that loss replaces errors of
        coord, but not the program's own exceptions, nor an error that already reports a lost lock or leadership.
        """
        self._end_if_fenced_off(error)
        self._leave_block(error)
        # After a pause or a partition, a request in the block may fail before the client notices that the lock is lost.
        # The program should see the loss either way, so it replaces such an error, which becomes its cause.
        if not self._has_failed or (error is not None and not _has_only_coord_errors(error)):
            return error
        loss = self.loss_error()
        loss.__cause__ = error
        return loss


def _has_only_coord_errors(error: BaseException) -> bool:
    """Return whether `error` is a `CoordError` other than `OwnershipLost`, or a group of nothing but `CoordError`s."""
    if isinstance(error, ExceptionGroup):
        return error.split(CoordError)[1] is None
    return isinstance(error, CoordError) and not isinstance(error, OwnershipLost)


class HeldLock(Held):
    """A held lock, which may cover several names. Unlike a leadership, it has `fences`."""

    @property
    def fences(self) -> dict[str | bytes, int]:
        """The fencing token of each name. A lock of several names has these in place of `fence` and `key`."""
        return {one.given_name or one.prefix[:-1]: one.create_revision for one in self._contenders}


HeldT = TypeVar("HeldT", bound=Held)


@define(eq=False)
class Terms:
    """The arguments of a call such as `client.lock(...)`: which names to lock, how long to wait, and other options."""

    templates: Sequence[Contender]
    """One template contender for each name, in the order of acquisition. Each use of the lock clones them with the
    lease of its session."""
    wait: float | None
    releases_in_background: bool = False
    is_reentrant: bool = False
    origin: object = field(factory=object)
    """A token that identifies the lock object that the program created. For read locks, semaphores and elections, tasks
    of one session take turns if they enter the same object, and are refused if they use different ones."""

    def __attrs_post_init__(self) -> None:
        if self.wait is not None and not isinstance(self.wait, int | float):
            raise TypeError(f"wait must be a number of seconds, or None to wait forever, not {self.wait!r:.40}")


class Asker(NamedTuple):
    """Identifies the task or thread that asks for a lock, in order to detect re-entry and self-deadlock."""

    task: object
    """The owner of the lock: a weak reference to an async task, or the identity of a thread."""
    beside: object = None
    """The other half of the caller's identity, used only by the blocking client. If `task` is an async task, this is
    the thread that it runs on. If `task` is a thread, this is the async task that is running on it, if any."""
    is_acquire: bool = False
    """True if the lock is taken by `acquire()` and not by `with`, so that another thread may release it."""

    def runs_where(self, other: Asker) -> bool:
        """Return True if both askers have the same task and the same thread, whichever of the two owns the lock."""
        return {self.task, self.beside} == {other.task, other.beside}


@define(eq=False)
class Block(Generic[HeldT]):
    """The record of one active use of a lock object: a running `with` block, or an `acquire()` not yet released."""

    task: object
    frame: FrameType | None
    """The stack frame of the function that contains the `with` statement; None if the lock came from `acquire()`."""
    held: HeldT
    release: Callable[[], Awaitable[object]]
    """Releases the lock at the end of an `async with` block."""
    running_task: object = None
    """For the blocking client, the Trio or asyncio task that took the lock, if any. `task` may name only its thread."""


class Reusable(Unpicklable, Generic[HeldT]):
    """The base class of the context managers that `client.lock(...)` and similar methods return.

    Several tasks may enter the same object, any number of times. Each entry gets its own `Held`.
    """

    _remake: Callable[[], object] | None = None
    """A picklable function that creates an equivalent lock object, so that decorated functions can be pickled. It is
    set only for locks that come directly from a blocking client."""

    def __init__(self, terms: Terms) -> None:
        self._terms = terms
        self._blocks: dict[Block[HeldT], None] = {}
        """The active uses of this object, as an ordered set. There can be several: readers hold a lock together, and a
        block that has lost the lock may still be running when the next holder enters."""

    def __bool__(self) -> bool:
        return refuse_truth("take the lock by `with`; to try only once, pass wait=0 and catch LockTaken")

    def __call__(self, function: Function, /) -> Function:
        """Hold the lock during each call of a function: `@client.lock("account/{account_id}")`.

        Each name is a format string over the function's arguments. Inside, `coord.current_lock()` returns the lock.
        """
        templates = self._terms.templates
        if not templates[0].given_name:
            raise TypeError(
                f"{templates[0].name} cannot be used as a decorator: enter it as a context manager, or use "
                "@coord.elected"
            )
        return decorate(function, [one.given_name for one in templates], Locks(self._with_names, self._remake))

    def _remade_by(self, remake: Callable[[], Self]) -> Self:
        self._remake = remake
        return self

    def _with_names(self, names: Sequence[str]) -> Self:
        templates = in_order(map(self._terms.templates[0].renamed, names))
        like_this = object.__new__(type(self))
        vars(like_this).update(vars(self))
        Reusable.__init__(like_this, evolve(self._terms, templates=templates))
        return like_this

    def __repr__(self) -> str:
        return f"<{' and '.join(one.name for one in self._terms.templates)}, to be entered>"

    def _block_of(self, task: object, frame: FrameType | None) -> Block[HeldT] | None:
        """Return the active use of this object that the caller is exiting or releasing, or None if there is none.

        A match on the stack frame is preferred to a match on the task, because a generator can enter a block in one
        task or thread and exit it in another. What another thread took with `acquire()` never matches.
        """
        blocks = [block for block in list(self._blocks) if block.frame is not None or block.task == task]
        if len(blocks) > 1:
            blocks.sort(key=lambda block: (frame is not None and block.frame is frame, block.task == task))
        return blocks[-1] if blocks else None

    if not TYPE_CHECKING:

        def __getattr__(self, attribute: str) -> object:
            if attribute.startswith("_") and attribute != "_key_fences":
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {attribute!r}")
            return self._of_holder(attribute)

    def _of_holder(self, attribute: str) -> object:
        name = self._terms.templates[0].name
        if attribute in ("acquire", "release"):
            raise AttributeError(f"no attribute {attribute!r}: use an `async with` block to acquire and release {name}")
        if not hasattr(HeldLock, attribute):
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {attribute!r}")
        # Attributes such as `fence` are deliberately missing from this reusable object. If it exposed the current
        # holder's fence, a former holder could write under the fence of its successor.
        raise AttributeError(
            f"{attribute!r} is only available on the object that you get by entering {name}: write 'with ... as held', "
            f"and use held.{attribute}, or fence=held"
        )
