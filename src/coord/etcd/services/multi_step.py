"""Calls that need several requests to the node. They are generators that yield one request after the other.

An answer of the node is only stored at first. The generator continues when the node's turn has ended, because only then
can it ask again.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Generator, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar

import trio
from attrs import frozen

from coord.codec import decode_trusted
from coord.errors import ApiError, Unavailable
from coord.etcd.requester import Requester
from coord.etcd.services.handler import CallStream
from coord.etcd.status import UNAVAILABLE, UNKNOWN, status_of
from coord.protocol.ops import Method, Notification

if TYPE_CHECKING:
    from coord.etcd.connection import EtcdConnection

T = TypeVar("T")


@frozen
class Ask:
    """A request. The generator gets the revision and the result, or the error is raised in it."""

    code: int
    arguments: list[Any]


@frozen
class AwaitChange:
    """Waits for a change of these keys from a revision on. The generator gets its revision and its events.

    Of many it gets the first, and none if they are compacted. `Gone` is raised in it if the caller has gone.
    """

    key: bytes
    since: int
    range_end: bytes = b""
    only_deletes: bool = False


@frozen
class Pause:
    """Goes on after this time."""

    seconds: float


Steps = Generator[Ask | AwaitChange | Pause, tuple[int, Any], T]


class Gone(Exception):
    """Nobody waits for the answer any more."""


class Program(CallStream):
    """Runs `steps`. When the caller has gone, the node drops all that they have begun, unless it `undoes`."""

    gives: ClassVar[str]
    needs_login: ClassVar[bool] = True
    undoes: ClassVar[bool] = False
    """True if the steps run to their end even without a caller, so that they can undo what they did."""

    def __init__(self, connection: EtcdConnection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._login = connection.asker_of(metadata).login if self.needs_login else connection.login
        self._asker = Requester(connection.node, connection.metrics, self, login=self._login)
        self._watching: Requester | None = None
        """For the watch of an `AwaitChange`. It ends with the watch."""
        self._steps: Steps[None] | None = None
        self._come: tuple[Any, Exception | None] | None = None
        """The result that the generator waits for."""
        self.is_gone = False

    @abstractmethod
    def steps(self, *request: Any) -> Steps[None]:
        """Handle a request with these fields. If it raises an `ApiError`, that is the answer."""

    # ---- for `steps`

    def answer(self, revision: int, *values: Any) -> None:
        """Send the whole answer. Raises `Gone` if the caller has gone."""
        if self.is_gone:
            raise Gone
        form = self.connection.form
        self.connection.answer(self.stream, form.write(self.gives, [form.header(revision), *values]))

    def refuse(self, error: Exception) -> None:
        """Send an error to the caller, if it is still there."""
        if not self.is_gone and isinstance(error, ApiError):
            status, text = status_of(error)
            # As in etcd, errors within these calls have no code of their own. But clients repeat a call elsewhere only
            # if the code is UNAVAILABLE.
            self.connection.finish(self.stream, UNAVAILABLE if status == UNAVAILABLE else UNKNOWN, text)

    # ---- the caller

    def asked(self, request: list[Any]) -> None:
        """See `CallStream`."""
        if self._steps is None:
            self._steps = self.steps(*request)
            self._come = None, None
            self._go_on()

    def end(self) -> None:
        """See `CallStream`."""
        self.is_gone = True
        if self._asker.open and not self.undoes:
            self._asker.end()
        if self._watching is not None:
            self._come = None, Gone()
            self._go_on()

    # ---- the node

    def flush(self) -> None:
        """See `Outlet`."""
        self._go_on()
        self.connection.flush()

    def is_slow(self) -> bool:
        """See `Outlet`."""
        return self.connection.is_slow(self.stream)

    def _go_on(self) -> None:
        assert self._steps is not None
        # If a request is refused at once, its answer arrives during `_take`.
        while self._come is not None:
            (answer, error), self._come = self._come, None
            if self._watching is not None:
                self._watching.end()
                self._watching = None
            try:
                step = self._steps.send(answer) if error is None else self._steps.throw(error)
            except (StopIteration, Gone):
                return
            except ApiError as refusal:
                self.refuse(refusal)
                return
            self._take(step)

    def _take(self, step: Ask | AwaitChange | Pause) -> None:
        if isinstance(step, Ask):
            self._asker.request(step.code, step.arguments, self._answered)
            self._asker.send_writes()
        elif isinstance(step, Pause):
            trio.lowlevel.spawn_system_task(self._sleep, step.seconds, name="coord.etcd.pause")
        elif self.is_gone:
            self._come = None, Gone()
        else:
            connection = self.connection
            self._watching = Requester(connection.node, connection.metrics, self, self._notified, self._login)
            # With `fragment`, a revision of any size is no more than its first piece here.
            arguments = [step.key, step.range_end, step.since, 0, step.only_deletes, False, False, False, True]
            self._watching.request(Method.WATCH_CREATE, arguments, self._created)

    async def _sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)
        self._come = (0, None), None
        self.flush()

    def _answered(self, revision: int, result: Any, error: ApiError | None) -> None:
        self._come = (revision, result), error

    def _created(self, revision: int, result: Any, error: ApiError | None) -> None:
        if error is not None:
            self._come = None, error

    def _notified(self, notification: bytes) -> None:
        kind, _, revision, *rest = decode_trusted(notification)
        if self._come is not None or kind == Notification.PROGRESS:
            return
        if kind == Notification.EVENTS:
            self._come = (revision, rest[0]), None
        elif revision > 0:
            self._come = (revision, []), None
        else:
            self._come = None, Unavailable(rest[0])
