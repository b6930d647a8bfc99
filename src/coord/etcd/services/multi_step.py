"""The base class of calls that need several requests to the node. Each is a generator that yields these requests.

A reply of the node is only stored at first. The generator continues when the node's turn has ended, because only then
can it send the next request.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Generator, Mapping
from functools import partial
from math import inf
from typing import Any, ClassVar, TypeVar

import trio
from attrs import frozen

from coord.codec import decode_trusted
from coord.errors import ApiError, Unavailable
from coord.etcd.requester import Requester
from coord.etcd.services.handler import Connection, StreamHandler
from coord.etcd.status import status_of
from coord.limits import PROGRAM_NAME_CHARACTERS_MAX
from coord.protocol.locks import LockState, LockWait
from coord.protocol.ops import Method, Notification

T = TypeVar("T")


@frozen
class Request:
    """A request. The generator gets the revision and the result, or the error is raised in it."""

    code: int
    arguments: list[Any]


@frozen
class AwaitChange:
    """Waits for a change of these keys from a revision on. The generator gets its revision and its events.

    Of many it gets the first, and none if they are compacted. `CallerGone` is raised in it if the caller has gone.
    """

    key: bytes
    since: int
    range_end: bytes = b""
    only_deletes: bool = False


@frozen
class Wait:
    """Waits until a function returns, or the time is up. `CallerGone` is raised if the caller has gone."""

    until: Callable[[], Awaitable[object]]
    timeout_s: float = inf


Steps = Generator[Request | AwaitChange | LockWait | Wait, tuple[int, Any], T]
"""For a `LockWait`, the generator gets its last reply. `CallerGone` is raised in it if the caller has gone."""


class CallerGone(Exception):
    """Nobody waits for the answer any more."""


class MultiStepCall(StreamHandler):
    """Runs `steps`. When the caller has gone, the node drops all that they have begun, unless the call `cleans_up`."""

    error_status = staticmethod(status_of)
    needs_login: ClassVar[bool] = True
    cleans_up: ClassVar[bool] = False
    """True if the steps run to their end even without a caller, so that they can undo what they did."""

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._login = connection.requester_for(metadata).login if self.needs_login else connection.login
        self._requester = Requester(connection.node, connection.metrics, self, login=self._login)
        self._requester.activity = connection.activity
        self._requester.program = metadata.get("user-agent", "")[:PROGRAM_NAME_CHARACTERS_MAX]
        self._watcher: Requester | None = None
        """For an `AwaitChange` or a `LockWait`. It ends with that step."""
        self._steps: Steps[None] | None = None
        self._outcome: tuple[Any, Exception | None] | None = None
        """The result that the generator waits for."""
        self._wait_scope: trio.CancelScope | None = None
        self.is_gone = False

    @abstractmethod
    def steps(self, *request: Any) -> Steps[None]:
        """Handle a request with these fields. If it raises an `ApiError`, that ends the call."""

    # ---- for `steps`

    def answer(self, revision: int, *values: Any) -> None:
        """Send the only response. Raises `CallerGone` if the caller has gone."""
        if self.is_gone:
            raise CallerGone
        encoding = self.connection.encoding
        self.connection.answer(self.stream, encoding.write(self.response_type, [encoding.header(revision), *values]))

    def send_error(self, error: Exception) -> None:
        """Send an error to the caller, if it is still there."""
        if not self.is_gone and isinstance(error, ApiError):
            self.connection.finish(self.stream, *self.error_status(error))

    # ---- the caller

    def on_request(self, request: list[Any]) -> None:
        if self._steps is None:
            self._steps = self.steps(*request)
            self._outcome = None, None
            self._resume()

    def end(self) -> None:
        self.is_gone = True
        if self._wait_scope is not None:
            self._wait_scope.cancel()
        if self._requester.open and not self.cleans_up:
            self._requester.end()
        if self._watcher is not None:
            self._outcome = None, CallerGone()
            self._resume()

    # ---- the node

    def flush(self) -> None:
        self._resume()
        self.connection.flush()

    def is_slow(self) -> bool:
        return self.connection.is_slow(self.stream)

    def _resume(self) -> None:
        assert self._steps is not None
        # If a request is refused at once, its reply arrives during `_perform`.
        while self._outcome is not None:
            (answer, error), self._outcome = self._outcome, None
            if self._watcher is not None:
                self._watcher.end()
                self._watcher = None
            try:
                step = self._steps.send(answer) if error is None else self._steps.throw(error)
            except (StopIteration, CallerGone):
                return
            except ApiError as refusal:
                self.send_error(refusal)
                return
            self._perform(step)

    def _perform(self, step: Request | AwaitChange | LockWait | Wait) -> None:
        if isinstance(step, Request):
            self._requester.request(step.code, step.arguments, self._on_reply)
            self._requester.send_writes()
        elif self.is_gone:
            self._outcome = None, CallerGone()
        elif isinstance(step, Wait):
            self._wait_scope = trio.move_on_after(step.timeout_s)
            self.connection.start_soon(partial(self._wait, step, self._wait_scope), "call")
        elif isinstance(step, LockWait):
            self._watcher = Requester(self.connection.node, self.connection.metrics, self, login=self._login)
            self._watcher.request(Method.LOCK_WAIT, list(step), self._on_lock_reply)
        else:
            connection = self.connection
            self._watcher = Requester(connection.node, connection.metrics, self, self._on_notification, self._login)
            # With `fragment`, a revision of any size is no more than its first fragment here.
            arguments = [step.key, step.range_end, step.since, 0, step.only_deletes, False, False, False, True]
            self._watcher.request(Method.WATCH_CREATE, arguments, self._on_watch_created)

    async def _wait(self, step: Wait, scope: trio.CancelScope) -> None:
        with scope:
            await step.until()
        self._outcome = (0, None), CallerGone() if self.is_gone else None
        self.flush()

    def _on_reply(self, revision: int, result: Any, error: ApiError | None) -> None:
        self._outcome = (revision, result), error

    def _on_lock_reply(self, revision: int, result: Any, error: ApiError | None) -> None:
        if error is None and result[0] == LockState.QUEUED and self._watcher is not None:
            self._watcher.expect_another_reply(self._on_reply)
        else:
            self._on_reply(revision, result, error)

    def _on_watch_created(self, revision: int, result: Any, error: ApiError | None) -> None:
        if error is not None:
            self._outcome = None, error

    def _on_notification(self, notification: bytes) -> None:
        kind, _, revision, *rest = decode_trusted(notification)
        if self._outcome is not None or kind == Notification.PROGRESS:
            return
        if kind == Notification.EVENTS:
            self._outcome = (revision, rest[0]), None
        elif revision > 0:
            self._outcome = (revision, []), None
        else:
            self._outcome = None, Unavailable(rest[0])
