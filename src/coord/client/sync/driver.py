"""The calls of the blocking client, made by any thread."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Coroutine, Sequence
from contextlib import closing
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any, Final, TypeVar

from attrs import define, field

from coord.client import forks
from coord.client.clock import Clock
from coord.client.core.calls import NEVER, Call
from coord.client.core.client_core import ClientCore
from coord.client.core.counters import Counters
from coord.client.core.credentials import Credentials
from coord.client.core.retry import Failed, unreachable
from coord.client.driver import Driver
from coord.client.endpoints import Rotation
from coord.client.fence import Fence, Guard, guard_of
from coord.client.reconnect import dial_websocket
from coord.client.requests import Verb
from coord.client.sync import threads as background
from coord.client.sync.portal import Carrier
from coord.errors import ClientClosed
from coord.protocol.client_protocol import no_seconds
from coord.types import Revision

if TYPE_CHECKING:
    from coord.client.recipes.lease.keepalive import Lessee
    from coord.transport.tls.context import Tls

Answer = TypeVar("Answer")
Outcome = TypeVar("Outcome")
LONGEST_S: Final = 1e6


@define(eq=False)
class BlockingCalls(forks.OfOneProcess):
    """The calls of one client; `timeout` and `connect_timeout` are in seconds.

    The client's thread starts with the first call.
    """

    rotation: Rotation
    timeout: float
    connect_timeout: float | None
    """How long a call may go without a connection; None means its whole timeout."""
    name: str
    clock: Clock
    is_numbering: bool = True
    """Writes are numbered, so that they may be sent again (S18)."""
    tls: Tls | None = None
    credentials: Credentials = field(factory=Credentials)
    counters: Counters = field(factory=Counters, init=False)
    is_closed: bool = field(default=False, init=False)
    _core: ClientCore = field(init=False)
    _carrier: Carrier | None = field(default=None, init=False)
    _turn: threading.RLock = field(factory=threading.RLock, init=False)
    """Held while a carrier is made."""

    def __attrs_post_init__(self) -> None:
        self._core = self._new_core(0, 0)
        forks.renew_in_child(self)

    def __del__(self) -> None:
        # A client that the program has forgotten must not keep its thread and its connections.
        carrier = getattr(self, "_carrier", None)
        if carrier is not None and not sys.is_finalizing():
            carrier.leave()

    def begin_anew(self) -> None:
        """S21: connections, client id, locks and the thread are the parent's. Random numbers must differ from its."""
        self.rotation.random.seed()
        self._turn = threading.RLock()
        carrier, self._carrier = self._carrier, None
        if carrier is not None:
            carrier.let_go()

    @property
    def revision(self) -> int:
        """The highest revision seen (S29)."""
        return self._core.revision

    def _new_core(self, cluster_id: int, revision: int) -> ClientCore:
        random = self.rotation.random
        rotation = Rotation(self.rotation.endpoints, Random(random.random()))
        return ClientCore(
            rotation, self.is_numbering, cluster_id, revision, counters=self.counters, credentials=self.credentials
        )

    def _new_carrier(self, *, has_thread: bool) -> Carrier:
        core = self._new_core(self._core.cluster_id, self._core.revision)
        dial = dial_websocket if self.tls is None else partial(dial_websocket, tls=self.tls)
        return Carrier(core, self.timeout, self.name, self.clock, dial, has_thread=has_thread)

    @property
    def carrier(self) -> Carrier:
        """The carrier of this process, which is made if needed."""
        carrier = self._carrier
        if carrier is None or not (carrier.is_running or self.is_closed):
            with self._turn:
                carrier = self._carrier
                if carrier is None or not (carrier.is_running or self.is_closed):
                    carrier = self._carrier = self._new_carrier(has_thread=True)
                    self._core = carrier.core
        return carrier

    # ---- for callers

    def seconds(self, timeout: float | None) -> float:
        """Return the timeout for a call that was given `timeout`; None means the client's."""
        # Locks do not accept an infinite timeout.
        try:
            return min(self.timeout if timeout is None else timeout, LONGEST_S)
        except TypeError:
            raise no_seconds(self.timeout if timeout is None else timeout) from None

    def _here(self) -> Carrier | None:
        """Return the carrier that this thread may wait for. Raises `Failed` if the client is closed.

        A destructor may make calls where the client's thread does not run: in that thread itself, and at the end of the
        interpreter. It gets None, and needs a carrier without a thread.
        """
        if self.is_closed:
            raise Failed(ClientClosed("the client is closed"))
        carrier = None if sys.is_finalizing() else self.carrier
        return None if carrier is None or carrier.is_this_thread else carrier

    def _aside(self) -> closing[Carrier]:
        return closing(self._new_carrier(has_thread=False))

    def run(
        self,
        function: Callable[..., Coroutine[Any, Any, Outcome]],
        *arguments: Any,
        look: Callable[[], object] | None = None,
    ) -> Outcome:
        """Run `function(driver, *arguments)` on the client's event loop: see `Carrier.run`."""
        if (carrier := self._here()) is not None:
            return carrier.run(function, carrier.driver, *arguments, look=look)
        with self._aside() as aside:
            return aside.run(function, aside.driver, *arguments, look=look)

    def make(
        self,
        is_write: bool,
        code: int,
        arguments: Sequence[Any],
        timeout: float | None,
        guard: Guard | None = None,
        patience: float = NEVER,
        fence: Fence | None = None,
    ) -> Call:
        """Make a write (`code` is an op) or a request, and return it once it is answered: see `Carrier.call`.

        `timeout` is in seconds, and None means the client's.
        """
        seconds = self.seconds(timeout)
        # S24: the lock may have been lost since the program's thread has looked.
        check = None if fence is None else fence.check
        if (carrier := self._here()) is None:
            with self._aside() as aside:
                return aside.call(is_write, code, arguments, seconds, guard, patience, check)
        if self.connect_timeout is not None and carrier.core.active is None:
            carrier.run(_reach, carrier.driver, min(self.connect_timeout, seconds))
        return carrier.call(is_write, code, arguments, seconds, guard, patience, check)

    def call(self, verb: Verb[Answer], timeout: float | None, fence: Fence | None = None) -> Answer:
        """Return the answer to a verb.

        Raises the `ApiError` of the answer, or `OutcomeUnknown`, `DeadlineExceeded`, `ConnectionFailed`,
        `ClientClosed`.
        """
        try:
            return self.ask(verb, timeout, fence)
        except Failed as failed:
            raise failed.error from failed.error.__cause__

    def ask(self, verb: Verb[Answer], timeout: float | None, fence: Fence | None = None) -> Answer:
        """Return the answer to a verb. Errors are wrapped in `Failed`."""
        call = self.make(verb.is_write, verb.code, verb.arguments, timeout, verb.guard, verb.patience_s, fence)
        return verb.parse(call.header(), call.reply[2])

    def ask_many(
        self, op: int, arguments: Sequence[Sequence[Any]], timeout: float | None, fence: Fence | None
    ) -> list[Revision | Exception]:
        """Make many writes of one kind, and return the revision or the error of each. Raises `ClientClosed`."""
        try:
            return self.run(_ask_many, op, arguments, self.seconds(timeout), fence)
        except Failed as failed:
            raise failed.error from failed.error.__cause__

    def start(self, function: Callable[..., Coroutine[Any, Any, object]], *arguments: Any) -> Callable[[], object]:
        """Run `function(driver, *arguments)` without waiting for it. Return a function that cancels it."""
        background.require_threads()
        carrier = self.carrier
        return carrier.begin(function, carrier.driver, *arguments)

    def keep(self, kept: Lessee) -> None:
        """Keep the lease of a session alive."""
        carrier = self.carrier
        carrier.post(lambda: carrier.keepalive.add(kept))

    def discard(self, kept: Lessee) -> None:
        """Stop keeping a lease."""
        if (carrier := self._carrier) is not None:
            carrier.post(lambda: carrier.keepalive.discard(kept))

    def post(self, call: Callable[[], object]) -> None:
        """Have the client's thread call a function soon, if there is one."""
        if self._carrier is not None:
            self._carrier.post(call)

    def close(self) -> None:
        """Close the connections. Waiting threads and later calls get `ClientClosed`."""
        self.is_closed = True
        if self._carrier is not None and not sys.is_finalizing():
            self._carrier.close()


async def _reach(driver: Driver, seconds: float) -> None:
    """Wait for a connection, unless a node was reached that does not accept clients yet. Raises an error in time."""
    core = driver.core
    with driver.loop.within(seconds):
        while core.active is None and core.refusal is None:
            await driver.changed.park()
    if core.active is None and core.refusal is not None:
        raise core.refusal
    if core.active is None and not core.rotation.why_turned_away:
        raise unreachable(seconds, core.rotation)


async def _ask_many(
    driver: Driver, op: int, arguments: Sequence[Sequence[Any]], timeout: float, fence: Fence | None
) -> list[Revision | Exception]:
    calls = await driver.call_all(op, arguments, timeout, guard_of(fence))
    return [call.error or Revision(call.reply[1]) for call in calls]
