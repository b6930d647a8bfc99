"""The portal from a program's threads to the client's thread, which runs the same driver as the async client.

The program's threads only wait. So threads share connections and frames, an exception from a signal handler cannot
interrupt the core, and a call may be made while another one is under way in the same thread.
"""

from __future__ import annotations

import atexit
import threading
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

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
from coord.errors import ClientClosed, ClosedBeforeAnswer
from coord.protocol.client_protocol import milliseconds
from coord.runtime.current import current_loop, from_any_thread, serving
from coord.runtime.on_threads.loop import loop_of
from coord.runtime.on_threads.scheduler import Scheduler, Task
from coord.runtime.on_threads.scopes import Nursery, Scope
from coord.runtime.running_threads import await_threads

Outcome = TypeVar("Outcome")
POLL_S: Final = 1.0
"""A signal that comes right before a wait does not end it. So a waiting thread wakes this often, and handles it."""
CLOSE_S: Final = 1.0
"""How long `close` waits for the client's thread, beyond the time for revoking leases."""
_CLOSED: Final = "the client is closed"
_PARENTS: Final[list[Portal]] = []
"""What this process has inherited by `fork`."""
_NATIVE_IDS: Final[deque[int]] = deque(maxlen=1024)
"""The threads of the latest clients. A thread stays here after its `_run`, because OpenSSL cleans up only then."""
atexit.register(await_threads, _NATIVE_IDS)


class _Waiter:
    """A thread that waits for something that the client's thread does."""

    __slots__ = ("error", "has_ended", "outcome")

    def __init__(self) -> None:
        self.has_ended = threading.Lock()
        """Held until it is done."""
        self.has_ended.acquire()
        self.outcome: Any = None
        self.error: BaseException | None = None

    def end(self, outcome: object, error: BaseException | None) -> None:
        """Wake the thread."""
        self.outcome, self.error = outcome, error
        self.has_ended.release()


class Portal:
    """The core of a client, and the event loop that runs it.

    With `has_thread=False`, the event loop runs only during `run`, in the thread that calls it.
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
        """Taken for good by the thread of the event loop."""
        self._name = name
        self._dial = dial
        self._profile = profile
        self._scheduler = Scheduler()
        self._loop = evolve(loop_of(self._scheduler), wake=self._wake)
        with serving(self._loop):
            self.driver = Driver(core, timeout)
            self._closing = self._loop.event()
            self.nursery = Nursery(self._scheduler)
            """For tasks that end with the client."""
        self.sessions: Any = None
        """The `SessionPool`. The first session sets it, so that other scripts load no recipe."""
        self.kept_open: object = None
        """The client's driver, once the program has forgotten a lock. The client has to renew that for good."""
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
        """True until the client was closed."""
        return not self._has_ended.is_set()

    @property
    def is_this_thread(self) -> bool:
        """True in the thread of the event loop, which must not wait for itself. Destructors may run there."""
        return self._thread == threading.get_ident()

    def post(self, call: Callable[[], object]) -> None:
        """Have the thread call a function soon."""
        self._scheduler.post(call)

    def run(self, function: Callable[..., Coroutine[Any, Any, Outcome]], *arguments: Any) -> Outcome:
        """Run a function on the event loop, and return its outcome. Raises what the function raises.

        If a signal handler raises meanwhile, the function is cancelled. Raises `RuntimeError` if no thread can be
        started.
        """
        waiting = _Waiter()
        scope = Scope(self._scheduler)

        def start() -> None:
            self._scheduler.start(function(*arguments), scope, lambda _, *end: waiting.end(*end))

        self._wait(waiting, start, scope.cancel)
        outcome: Outcome = waiting.outcome
        return outcome

    async def run_async(self, function: Callable[..., Coroutine[Any, Any, Outcome]], *arguments: Any) -> Outcome:
        """Do the same as `run` for a task of the program's event loop, which goes on meanwhile."""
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
        """Make a call as `Driver.call` does.

        `check` is called right before it is sent, and raises if the call must not be sent. This does the same as `run`
        with `Driver.call`, but needs no task. A single call takes a tenth less time.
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
        """Have the client's thread call `start`, and wait for the end. Any exception here makes it call `cancel`."""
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
            # Ctrl-C may have prevented an earlier start. Of several threads, one serves.
            threads.start(self._run, name="coord client")
        self._scheduler.post(start)
        # The thread looks for posted functions once more after its end was noted. It may also have sent a write
        # and ended since the last line, and then only the call's own error tells the truth.
        if not self.is_running and waiting.has_ended.locked():
            raise self._closed()

    def _wait_briefly(self, waiting: _Waiter) -> bool:
        if self.has_thread:
            return waiting.has_ended.acquire(timeout=POLL_S)
        with serving(self._loop):
            self._scheduler.run_once()
        return waiting.has_ended.acquire(blocking=False)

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
            # No call was made, so no thread has started, and none will.
            self._has_ended.set()
            self._scheduler.close()
            return
        self.post(self._closing.set)

    def close_after_fork(self) -> None:
        """Close what a forked process has inherited. The parent goes on."""
        # The parent's thread may have been in the middle of anything. Nothing of it must be cleaned up here.
        _PARENTS.append(self)
        with suppress(Exception):
            self.driver.abort_links()
        self._scheduler.close()

    # ---- in the thread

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
            # All tasks are cancelled first. Otherwise one of them would replace the closed connections.
            nursery.cancel_scope.cancel()
            self.driver.close()

    def _end(self, _: Task, __: object, error: BaseException | None) -> None:
        self._failure = self._failure or error
        self._has_ended.set()

    def _closed(self) -> ClientClosed:
        if self._failure is None:
            return ClientClosed(_CLOSED)
        # S19: the thread has not ended its calls one by one, so any of them may have sent a write.
        error = ClosedBeforeAnswer(f"the client failed: {self._failure!r}")
        error.__cause__ = self._failure
        return error
