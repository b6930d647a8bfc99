"""The base class of etcd calls that need several requests to the node.

Such a call is written as a generator that yields its requests. When the node replies, the reply is only stored. The
generator is resumed later, when the node flushes its output, because the next request cannot be submitted while the
node is still processing.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable, Generator, Mapping
from functools import partial
from math import inf
from typing import Any, ClassVar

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


@frozen
class Request:
    """A step that sends a request to the node. The `yield` returns `(revision, result)`, or raises the error."""

    code: int
    arguments: list[Any]


@frozen
class AwaitChange:
    """A step that waits until a key or range changes at revision `since` or later.

    The `yield` returns the first such revision and its events. The list of events is empty if they were compacted. The
    `yield` raises `CallerGone` if the client has gone.
    """

    key: bytes
    since: int
    range_end: bytes = b""
    only_deletes: bool = False


@frozen
class Wait:
    """A step that awaits `until()`, for at most `timeout_s`. The `yield` raises `CallerGone` if the client has gone."""

    until: Callable[[], Awaitable[object]]
    timeout_s: float = inf


type Steps[T] = Generator[Request | AwaitChange | LockWait | Wait, tuple[int, Any], T]
"""The generator that implements a multi-step call. Yielding a `LockWait` returns the node's final reply to that wait,
or raises `CallerGone` if the client has gone."""


class CallerGone(Exception):
    """Raised inside `steps` when the client has cancelled the call or disconnected, or the call has otherwise ended."""


class MultiStepCall(StreamHandler):
    """A call that is implemented by the generator `steps`.

    If the client goes away, the node cancels the call's pending requests, unless the class sets `cleans_up`.
    """

    error_status = staticmethod(status_of)
    needs_login: ClassVar[bool] = True
    cleans_up: ClassVar[bool] = False
    """True if `steps` keeps running after the client has gone, so that it can undo its earlier writes."""

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._login = connection.requester_for(metadata).login if self.needs_login else connection.login
        self._requester = Requester(connection.node, connection.metrics, self, login=self._login)
        self._requester.activity = connection.activity
        self._requester.program = metadata.get("user-agent", "")[:PROGRAM_NAME_CHARACTERS_MAX]
        self._watcher: Requester | None = None
        """A temporary requester for the current `AwaitChange` or `LockWait` step. Ending it cancels the watch or the
        wait in the node."""
        self._steps: Steps[None] | None = None
        self._outcome: tuple[Any, Exception | None] | None = None
        """The `(value, error)` with which to resume the generator next. None while the current step is still
        pending."""
        self._wait_scope: trio.CancelScope | None = None
        self.is_gone = False

    @abstractmethod
    def steps(self, *request: Any) -> Steps[None]:
        """Implement the call, given the fields of its request. Raising `ApiError` ends the call with that error."""

    # ---- helpers for `steps`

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

    # ---- events from the client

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

    # ---- callbacks from the node

    def flush(self) -> None:
        self._resume()
        self.connection.flush()

    def is_slow(self) -> bool:
        return self.connection.is_slow(self.stream)

    def _resume(self) -> None:
        assert self._steps is not None
        # Loop, because a step can complete immediately: if the node refuses a request, the reply arrives during
        # `_perform`.
        while self._outcome is not None:
            (answer, error), self._outcome = self._outcome, None
            if self._watcher is not None:
                self._watcher.end()
                self._watcher = None
            try:
                step = self._steps.send(answer) if error is None else self._steps.throw(error)
            except StopIteration, CallerGone:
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
            # The last argument enables `fragment`. Only the first fragment of a revision is used, which bounds the
            # memory however large the revision is.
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
