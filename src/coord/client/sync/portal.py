"""Passes calls from a program's threads to the client's background thread, which runs the async driver.

The program's threads only wait for results. As a consequence, all threads share connections and frames, an exception
from a signal handler cannot interrupt the core, and a thread may make a call, say in a signal handler, while another of
its calls is in progress.
"""

from __future__ import annotations

import atexit
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from attrs import evolve

from coord.client.clock import Clock
from coord.client.connection.profile_file import ProfileFile
from coord.client.connection.reconnect import Dial, Reconnector
from coord.client.core.calls import NEVER, Call
from coord.client.core.client_core import ClientCore
from coord.client.core.retry import attempt_timeout_s
from coord.client.driver import Driver
from coord.client.fence import Guard
from coord.client.sync import threads
from coord.client.sync.threads import POLL_S
from coord.errors import ClientClosed, ClosedBeforeAnswer
from coord.loops.current import current_loop, from_any_thread, serving
from coord.loops.on_threads.loop import loop_of
from coord.loops.on_threads.scheduler import Scheduler, Task
from coord.loops.on_threads.scopes import Nursery, Scope
from coord.protocol.client_protocol import milliseconds
from coord.system.running_threads import await_threads

CLOSE_S: Final = 1.0
"""How long `close` waits for the client's thread, beyond the time for revoking leases."""
_CLOSED: Final = "the client is closed"
_PARENTS: Final[list[Portal]] = []
"""The portals inherited from the parent process by `fork`. They are kept here so that they are never finalized."""
_NATIVE_IDS: Final[deque[int]] = deque(maxlen=1024)
"""The native ids of the most recent client threads, which the process waits for when it exits.

An id stays here after the thread's `_run` has returned, because OpenSSL only cleans up the thread's state after
that."""
atexit.register(await_threads, _NATIVE_IDS)


class _Waiter:
    """Lets a program's thread block until the client's thread delivers a result or an error."""

    __slots__ = ("error", "has_ended", "outcome")

    def __init__(self, held: threading.Lock | None = None) -> None:
        if held is None:
            held = threading.Lock()
            held.acquire()
        self.has_ended = held
        """A lock used as a one-shot signal: it stays locked until the result is ready."""
        self.outcome: Any = None
        self.error: BaseException | None = None

    def end(self, outcome: object, error: BaseException | None) -> None:
        """Store the result or the error of a call, and wake the program's thread that is blocked waiting for it."""
        self.outcome, self.error = outcome, error
        self.has_ended.release()


class Portal:
    """Owns a client's core and the event loop that runs it, and lets other threads run calls on that loop.

    With `has_thread=False`, there is no background thread: the event loop runs only during `run`, in the calling
    thread.
    """

    def __init__(
        self,
        core: ClientCore,
        timeout: float,
        name: str,
        dial: Dial,
        clock: Clock,
        profile: ProfileFile | None = None,
        *,
        has_thread: bool = True,
    ) -> None:
        self.core = core
        self.clock = clock
        self.has_thread = has_thread
        self._owner = threading.Lock()
        """Acquired once and never released by the thread that runs the event loop, so that no second thread can run
        it."""
        self._name = name
        self._dial = dial
        self._profile = profile
        self._scheduler = Scheduler()
        self._loop = evolve(loop_of(self._scheduler), wake=self._wake)
        with serving(self._loop):
            self.driver = Driver(core, timeout)
            self._closing = self._loop.event()
            self.nursery = Nursery(self._scheduler)
            """The nursery for background tasks, which are cancelled when the client closes."""
        self.sessions: Any = None
        """The client's `SessionPool`, or None. It is set on first use, so that scripts without sessions need not import
        it."""
        self.kept_open: object = None
        """A reference that keeps the client's driver from being garbage-collected, and so keeps the client open.

        It is set when the program drops a lock object while still holding the lock, whose lease must then go on being
        renewed."""
        self.driver.check_event_loops = self._call_polled
        self._polled: dict[Callable[[], object], None] = {}
        self._is_polling = False
        self._thread = 0
        self._has_ended = threading.Event()
        self._failure: BaseException | None = None
        if not has_thread:
            with serving(self._loop):
                self._scheduler.start(self._serve(), None, self._end)

    @property
    def is_running(self) -> bool:
        """True until the client's event loop has ended, because the client was closed or its thread failed."""
        return not self._has_ended.is_set()

    @property
    def is_this_thread(self) -> bool:
        """True if called on the event loop's own thread, as a destructor may be.

        That thread must not wait for itself.
        """
        return self._thread == threading.get_ident()

    def post(self, call: Callable[[], object]) -> None:
        """Have the client's thread call a function soon, without waiting for it."""
        self._scheduler.post(call)

    def run[Outcome](
        self, function: Callable[..., Coroutine[Any, Any, Outcome]], *arguments: Any, idle: threading.Lock | None = None
    ) -> Outcome:
        """Run a function on the event loop, and return its outcome. Raises what the function raises.

        If a signal handler raises meanwhile, the function is cancelled. Raises `RuntimeError` if no thread can be
        started. `idle` is a lock from `threads.idle_lock` to wait on, which is held again when this returns.
        """
        waiting = _Waiter(idle)
        scope = Scope(self._scheduler)

        def start() -> None:
            self._scheduler.start(function(*arguments), scope, lambda _, *end: waiting.end(*end))

        self._wait(waiting, start, scope.cancel)
        outcome: Outcome = waiting.outcome
        return outcome

    async def run_async[Outcome](
        self, function: Callable[..., Coroutine[Any, Any, Outcome]], *arguments: Any
    ) -> Outcome:
        """Run a function on the client's event loop like `run`, but without blocking the program's own loop."""
        waiting = _Waiter()
        scope = Scope(self._scheduler)
        has_ended = current_loop().event()
        wake = from_any_thread(has_ended.set)

        def end(_: Task, outcome: object, error: BaseException | None) -> None:
            waiting.end(outcome, error)
            wake()

        try:
            self._start(waiting, lambda: self._scheduler.start(function(*arguments), scope, end))
            await has_ended.wait()
        except BaseException:
            self._scheduler.post(scope.cancel)
            raise
        if isinstance(waiting.error, Exception):
            raise waiting.error
        outcome: Outcome = waiting.outcome
        return outcome

    def call(
        self,
        is_write: bool,
        code: int,
        arguments: Sequence[Any],
        timeout: float,
        guard: Guard | None = None,
        attempt_s: float = NEVER,
        check: Callable[[], object] | None = None,
    ) -> Call:
        """Make a call as `Driver.call` does, and block until it is answered.

        `check` is called right before sending, and raises if the call must not be sent. This is equivalent to passing
        `Driver.call` to `run`, but needs no task, which makes a single call a tenth faster.
        """
        waiting = _Waiter()
        attempt_s = min(attempt_s, attempt_timeout_s(timeout))
        call = Call(0, is_write, code, arguments, milliseconds(timeout), 0.0, waiting, timeout=timeout, guard=guard)

        def start() -> None:
            try:
                if check is not None:
                    check()
                now = self._scheduler.now()
                call.id = self.core.next_id()
                call.deadline = now + timeout
                call.attempt_timeout_s = attempt_s
                call.attempt_deadline = now + attempt_s
                self.driver.begin(call)
            except Exception as error:
                waiting.end(None, error)

        self._wait(waiting, start, partial(self.driver.withdraw, call))
        if call.error is not None:
            raise call.error
        return call

    def _wait(self, waiting: _Waiter, start: Callable[[], object], cancel: Callable[[], object]) -> None:
        """Have the client's thread call `start`, and block until `waiting` has a result.

        If the wait is interrupted by an exception, such as `KeyboardInterrupt`, the client's thread calls `cancel`.
        """
        try:
            self._start(waiting, start)
            while not self._wait_briefly(waiting):
                if not self.is_running and not waiting.has_ended.acquire(timeout=POLL_S):
                    raise self._closed()
        except BaseException:
            self._scheduler.post(cancel)
            raise
        if isinstance(waiting.error, Exception):
            raise waiting.error

    def _start(self, waiting: _Waiter, start: Callable[[], object]) -> None:
        if self.has_thread and not self._thread and self.is_running:
            # Start the client's thread if it is not running yet, also if Ctrl-C interrupted an earlier attempt. Should
            # several be started, only the one that acquires `_owner` runs the event loop.
            threads.start(self._run, name="coord client")
        self._scheduler.post(start)
        # If the client's thread has ended without answering, fail now. Checking after posting is enough, because the
        # thread runs the posted functions once more after it is marked as ended. But if the call already has a result,
        # keep that: the thread may have sent a write just before it ended, and only the call's own error says so.
        if not self.is_running:
            # An idle lock may be one of `multiprocessing`, which has another name for `blocking`.
            if not waiting.has_ended.acquire(timeout=0):
                raise self._closed()
            waiting.has_ended.release()

    def _wait_briefly(self, waiting: _Waiter) -> bool:
        if self.has_thread:
            return waiting.has_ended.acquire(timeout=POLL_S)
        with serving(self._loop):
            self._scheduler.run_once()
        return waiting.has_ended.acquire(timeout=0)

    def _wake(self, waiter: Any) -> None:
        if type(waiter) is _Waiter:
            waiter.has_ended.release()
        else:
            self._scheduler.wake(waiter)

    def begin(self, function: Callable[..., Coroutine[Any, Any, object]], *arguments: Any) -> None:
        """Run a function on the event loop, without waiting for it."""
        self.post(partial(self._loop.spawn, function, *arguments))

    def close(self) -> None:
        """End the sessions, the connections and the thread. Waiting threads get `ClientClosed`."""
        self.close_soon()
        if self.has_thread:
            if self._thread and not self.is_this_thread:
                self._has_ended.wait(self.driver.cleanup_timeout_s + CLOSE_S)
            return
        with serving(self._loop):
            while self.is_running:
                self._scheduler.run_once()
        self._scheduler.close()

    def close_soon(self) -> None:
        """Close the client soon, without waiting for that."""
        if self.has_thread and self._owner.acquire(blocking=False):
            # `_owner` was still free, so no thread has ever run the event loop. Now that we hold it, none will.
            self._has_ended.set()
            self._scheduler.close()
            return
        self.post(self._closing.set)

    def close_after_fork(self) -> None:
        """In a forked child, close the inherited sockets without disturbing the parent, which keeps using them."""
        # Keep this portal referenced forever. The parent's thread may have been in the middle of any operation at the
        # fork, so its objects must not be finalized in the child.
        _PARENTS.append(self)
        with suppress(Exception):
            self.driver.abort_links()
        self._scheduler.close()

    # ---- methods that run on the client's background thread

    def poll(self, call: Callable[[], object]) -> None:
        """Call a function every `POLL_S` until `stop_polling`. All such functions share one timer."""
        self._polled[call] = None
        if not self._is_polling:
            self._is_polling = True
            self._loop.spawn(self._run_polled)

    def stop_polling(self, call: Callable[[], object]) -> None:
        """Stop calling a function, if it is polled."""
        self._polled.pop(call, None)

    async def _run_polled(self) -> None:
        while self._polled:
            await self._loop.sleep(POLL_S)
            self._call_polled()
        self._is_polling = False

    def _call_polled(self) -> None:
        for call in tuple(self._polled):
            call()

    def _run(self) -> None:
        if not self._owner.acquire(blocking=False):
            return
        _NATIVE_IDS.append(threading.get_native_id())
        self._thread = threading.get_ident()
        try:
            with serving(self._loop):
                self._scheduler.start(self._serve(), None, self._end)
                while self.is_running:
                    self._scheduler.run_once()
        except BaseException as error:
            self._failure = error
            raise
        finally:
            self._has_ended.set()
            with suppress(Exception):
                self._scheduler.run_posted()
            for task in tuple(self._scheduler.tasks):
                with suppress(Exception):
                    task.coroutine.close()
                task.on_end(task, None, self._closed())
            self._scheduler.close()

    async def _serve(self) -> None:
        async with self.nursery as nursery:
            Reconnector(self.driver, nursery, self._name, self._dial, self._loop.event(), self._profile).start()
            await self._closing.wait()
            if self.sessions is not None:
                await self.sessions.close()
            # Cancel all tasks before closing the connections. Otherwise the reconnect task would open new ones.
            nursery.cancel_scope.cancel()
            self.driver.close()

    def _end(self, _: Task, __: object, error: BaseException | None) -> None:
        self._failure = self._failure or error
        self._has_ended.set()

    def _closed(self) -> ClientClosed:
        if self._failure is None:
            return ClientClosed(_CLOSED)
        # S19: the client's thread crashed without resolving its open calls, so any of them may have sent a write.
        # Report the outcome as unknown.
        error = ClosedBeforeAnswer(f"the client failed: {self._failure!r}")
        error.__cause__ = self._failure
        return error
