"""etcd's Watch service."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from typing import Any, Final

from attrs import define

from coord.codec import array_head, decode_trusted
from coord.errors import (
    ApiError,
    Code,
    InvalidArgument,
    Kind,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
    kind_of,
    too_many_requests,
)
from coord.etcd.encoding.protobuf import Message
from coord.etcd.encoding.schema import MESSAGES
from coord.etcd.requester import Requester
from coord.etcd.services.handler import Connection, StreamHandler
from coord.etcd.status import UNAVAILABLE, needs_leader, status_of
from coord.limits import KIB, MIB, REQUESTS_OPEN_PER_CONNECTION, WATCH_BACKLOG_MAX, WATCH_WAITING_BYTES_MAX
from coord.node.watches.fragments import Fragment
from coord.node.watches.large_revisions import Steps, WriteRevision, with_last
from coord.node.watches.watcher import Watch
from coord.protocol.ops import Method, Notification

EVENTS_JOINED_BYTES: Final = MIB
"""Events of consecutive revisions are merged into one `WatchResponse` until it exceeds this size. Many clients refuse
messages above 4 MiB."""
_SENT_AT_ONCE_BYTES: Final = 256 * KIB
_RUN_EVENTS: Final = 64
"""Collected events are encoded once there are this many. Thousands of decoded events would keep the garbage collector
busy, and would not stay in the processor's cache."""
_NO_ID: Final = -1
_EVENTS: Final = 7
"""The position of the field `events` in the value list of a `WatchResponse`."""
_AUTH_ERRORS: Final = {Kind.PERMISSION_DENIED: PermissionDenied, Kind.LOGIN_ENDED: Unauthenticated}
"""The auth errors that cancel only the affected watch. The other watches on its stream continue."""
_CUT: Final = "coord: a watch ended after only some events of a large revision had been sent: create the watch again"


class _WatchRequester(Requester):
    """A `Requester` with a `write_revision` callback, through which the node lets the stream send large revisions."""

    __slots__ = ("write_revision",)

    write_revision: WriteRevision


@define
class _Create:
    """A pending request to create a watch. `reply` holds the node's reply until earlier creates are answered."""

    start: int
    is_local: bool
    """True if the node can create this watch from its local state, without a ReadIndex round."""
    reply: tuple[int, Any, ApiError | None] | None = None


class WatchStream(StreamHandler):
    """Serves the watches of one stream. Watch ids are per stream, so each stream needs its own `Requester`.

    Every watch gets its own response messages. They are encoded lazily, only while the stream is not backed up, because
    one event for 100 000 watches could otherwise exhaust the memory.

    Requests must take effect in order, because clients match responses to requests by their order. The node preserves
    the order only among creates of the same kind: those that need a ReadIndex round, or those that do not. Consecutive
    creates of one kind are therefore submitted together, and any other request waits until they are answered.
    """

    request_type = "WatchRequest"
    response_type = "WatchResponse"
    is_client_streaming = is_server_streaming = True

    def __init__(self, connection: Connection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._requester = _WatchRequester(
            connection.node, connection.metrics, self, self._on_notification, connection.login
        )
        self._requester.activity = connection.activity
        self._requester.write_revision = self._write_revision
        self._ids: list[int] = []
        self._revision = 0
        self._events: list[Message] = []
        """The events collected for the watches in `_ids`. They are sent as one message per watch at the next flush."""
        self._runs: list[bytes] = []
        """The events that were collected before those in `_events`, and are encoded already."""
        self._event_bytes = 0
        self._backlog: deque[Iterator[bytes]] = deque()
        """Responses that are held back by back pressure. Each item is an iterator that encodes its messages on
        demand."""
        self._starts: dict[int, int] = {}
        """For each watch id, the lowest revision that a progress notification for that watch may report."""
        self._is_writing = False
        """True while a large revision is being sent. No other message may come between its fragments, or Go's client
        would drop some of them."""
        self._is_in_message = False
        """True while a response message has been started with `begin_message`, but not finished."""
        self._end_reason = ""
        """If set, the stream is ended with this error text at the next flush. It is not ended immediately, because the
        node may be iterating over its watches."""
        self._requests: deque[list[Any]] = deque()
        """Client requests that are waiting for the pending `_creates`, or for a large revision to be sent completely. A
        cancel must wait too, because it cannot interrupt a half-sent message."""
        self._request_bytes = 0
        self._creates: deque[_Create] = deque()

    def on_request(self, request: list[Any]) -> None:
        is_full = len(self._requests) >= REQUESTS_OPEN_PER_CONNECTION or self._request_bytes > WATCH_WAITING_BYTES_MAX
        if is_full or len(self._backlog) + len(self._creates) >= WATCH_BACKLOG_MAX:
            self.connection.finish(self.stream, *status_of(too_many_requests()))
            return
        self._requests.append(request)
        self._request_bytes += _key_bytes(request)
        self._handle_requests()

    def _handle_requests(self) -> None:
        while self._requests and not self._is_writing and self._is_next(self._requests[0]):
            request = self._requests.popleft()
            self._request_bytes -= _key_bytes(request)
            self._handle(request)

    def _is_next(self, request: list[Any]) -> bool:
        """Return True if `request` can be submitted now without overtaking the pending creates."""
        create = request[0]
        return not self._creates or (create is not None and self._is_local(create[2]) == self._creates[-1].is_local)

    def _is_local(self, start: int) -> bool:
        return start > 0 and bool(self.connection.node.context[2])

    def _create(self, request: list[Any]) -> None:
        key, range_end, start, progress_notify, filters, prev_kv, watch_id, fragment = request
        self._creates.append(create := _Create(start, self._is_local(start)))
        try:
            # As in etcd, an invalid token fails only this watch, not the whole stream. Clients then log in again.
            self._requester.login = self.connection.requester_for(self.metadata).login
            if unknown := set(filters) - {0, 1}:
                # S42: refuse an unknown filter. etcd silently ignores it, and sends events that the client did not
                # want.
                raise InvalidArgument(f"coord: unknown watch filter {min(unknown)}")
        except ApiError as error:
            self._on_create_reply(create, self.connection.node.revision, None, error)
            return
        arguments = [key, range_end, start, watch_id, 0 in filters, 1 in filters, prev_kv, progress_notify, fragment]
        self._requester.request(Method.WATCH_CREATE, arguments, partial(self._on_create_reply, create))

    def _on_create_reply(self, create: _Create, revision: int, result: Any, error: ApiError | None) -> None:
        # Send the responses in the order of the requests. A refusal can arrive immediately, before the replies to
        # earlier creates.
        create.reply = revision, result, error
        while self._creates and (reply := self._creates[0].reply) is not None:
            self._on_created(self._creates.popleft().start, *reply)

    def _handle(self, request: list[Any]) -> None:
        create, cancel, progress = request
        if create is not None:
            self._create(create)
        elif cancel is not None:
            self._requester.request(Method.WATCH_CANCEL, cancel, partial(self._on_cancel_reply, cancel[0]))
        elif progress is not None:
            self._requester.request(Method.WATCH_PROGRESS, [], self._on_progress_reply)

    def _respond(self, revision: int, ids: Iterable[int], *rest: Any) -> None:
        self._queue_events()
        encoding = self.connection.encoding
        self._queue(
            encoding.write(self.response_type, [encoding.header(revision), watch_id, *rest]) for watch_id in ids
        )

    def _on_created(self, start: int, revision: int, result: Any, error: ApiError | None) -> None:
        if error is None:
            watch_id, first = result
            # As in etcd, a watch with an explicit start revision gets no progress below it, not even `start - 1`. Older
            # clients resume at exactly the revision that was reported.
            self._starts[watch_id] = start or first - 1
            self._respond(revision, [watch_id], True)
        elif error.code is Code.UNAVAILABLE:
            # End the whole stream with UNAVAILABLE, so that the client retries on another member. Cancelling just this
            # watch would end it permanently.
            self.connection.finish(self.stream, UNAVAILABLE, self._why_ended(error.text))
        else:
            self._respond(revision, [_NO_ID], True, True, 0, _reason(error))

    def _on_cancel_reply(self, watch_id: int, revision: int, existed: bool, error: ApiError | None) -> None:
        if existed:
            self._send_canceled(revision, [watch_id])

    def _send_canceled(self, revision: int, ids: list[int], *why: Any) -> None:
        for watch_id in ids:
            self._starts.pop(watch_id, None)
        self._respond(revision, ids, False, True, *why)

    def _on_progress_reply(self, revision: int, result: Any, error: ApiError | None) -> None:
        if error is None:
            # S40: the client applies this progress response to all watches of the stream. Like etcd, send none if any
            # watch starts after the reported revision.
            self._starts = {watch_id: start for watch_id, start in self._starts.items() if start > result}
            if not self._starts:
                self._respond(result, [_NO_ID])

    def end(self) -> None:
        self._requester.end()
        self._backlog.clear()
        self._requests.clear()
        self._creates.clear()

    def _on_notification(self, notification: bytes) -> None:
        kind, ids, revision, *rest = decode_trusted(notification)
        if kind == Notification.EVENTS:
            if ids != self._ids or self._event_bytes > EVENTS_JOINED_BYTES:
                self._queue_events()
            self._ids = ids
            self._revision = revision
            self._events += rest[0]
            self._event_bytes += len(notification)
            if len(self._events) >= _RUN_EVENTS:
                self._encode_run()
        elif kind == Notification.PROGRESS:
            self._respond(revision, [one for one in ids if self._starts.get(one, 0) <= revision])
        elif revision > 0:
            self._send_canceled(0, ids, revision)
        elif error := _AUTH_ERRORS.get(kind_of(rest[0])):
            self._send_canceled(0, ids, 0, _reason(error(rest[0])))
        else:
            self._queue_events()
            # End the whole stream, so that the client resumes its watches on another member. If only the watch were
            # cancelled with a reason, the client would give it up.
            self._end_reason = self._why_ended(rest[0])

    def _why_ended(self, reason: str) -> str:
        """Return the error text with which to end the stream.

        Go's client abandons its watches after `NO_LEADER`, so that text is sent only to a client that required a
        leader.
        """
        text = status_of(Unavailable(reason)).text
        if kind_of(reason) is Kind.NO_LEADER and not needs_leader(self.metadata):
            return f"coord: {reason.removeprefix('etcdserver: ')}: watch through another member"
        return text

    def _queue_events(self) -> None:
        """Queue the collected events, possibly of several revisions, as one message per watch.

        etcd merges revisions too, and clients read merged messages faster.
        """
        if self._events:
            self._encode_run()
        if self._runs:
            runs, self._runs, self._event_bytes = self._runs, [], 0
            self._queue(self.connection.encoding.events(self._revision, self._ids, runs))

    def _encode_run(self) -> None:
        self._runs.append(self.connection.encoding.event_items(self._events))
        self._events = []

    def _queue(self, messages: Iterator[bytes]) -> None:
        if not self._end_reason:
            self._backlog.append(messages)
            self._send_backlog()

    def _send_backlog(self) -> None:
        connection = self.connection
        backlog = self._backlog
        while backlog and not self._is_writing and not self._is_in_message:
            if connection.is_slow(self.stream):
                connection.when_ready(self.stream, self._send_backlog)
                return
            some = []
            size = 0
            for message in backlog[0]:
                some.append(message)
                size += len(message)
                if size >= _SENT_AT_ONCE_BYTES:
                    break
            else:
                backlog.popleft()
            if some:
                connection.send(self.stream, *some)

    # ---- large revisions

    def _write_revision(self, watch: Watch, revision: int, fragments: Callable[[], Iterator[Fragment]]) -> Steps:
        self._queue_events()
        while self.is_slow():
            yield False
        self._is_writing = True
        try:
            write = self._write_fragments if watch.fragment else self._write_whole
            yield from write(watch.id, revision, fragments)
        finally:
            self._is_writing = False
        return None

    def _write_fragments(self, watch_id: int, revision: int, fragments: Callable[[], Iterator[Fragment]]) -> Steps:
        for fragment, is_last in with_last(fragments()):
            if fragment is not None:
                yield from self._wait_for_capacity()
                head, tail = self._around_events(revision, watch_id, is_fragment=not is_last)
                self.connection.send(self.stream, b"".join((head, self._translated(fragment), tail)))
            yield True
        return None

    def _write_whole(self, watch_id: int, revision: int, fragments: Callable[[], Iterator[Fragment]]) -> Steps:
        """Send a large revision as one message, in parts. gRPC needs the size first, so the events are read twice."""
        connection = self.connection
        head, tail = self._around_events(revision, watch_id, is_fragment=False)
        size = len(head) + len(tail)
        if connection.needs_size:
            for fragment in fragments():
                size += len(self._translated(fragment))
                yield True
        for fragment in fragments():
            if fragment.count:
                yield from self._wait_for_capacity()
                if not self._is_in_message:
                    connection.begin_message(self.stream, size, is_answer=False)
                before = connection.encoding.separator if self._is_in_message else head
                connection.send_part(self.stream, before + self._translated(fragment))
                # If the watch ends and this generator is closed in the middle of a message, `_is_in_message`
                # deliberately stays True. `flush` then sees that a message is half sent, and ends the stream.
                self._is_in_message = True
            yield True
        if self._is_in_message:
            connection.send_part(self.stream, tail)
            connection.end_message(self.stream, is_answer=False)
            self._is_in_message = False
        return None

    def _around_events(self, revision: int, watch_id: int, *, is_fragment: bool) -> tuple[bytes, bytes]:
        """Return the encoded bytes of a `WatchResponse` that come before and after its events."""
        encoding = self.connection.encoding
        head = encoding.write(
            self.response_type, [encoding.header(revision), watch_id, False, False, 0, "", is_fragment]
        )
        (before, after) = encoding.around_items(MESSAGES[self.response_type][_EVENTS])
        (_, end) = encoding.around_message(None, 0)
        return head.removesuffix(end) + encoding.separator + before, after + end

    def _wait_for_capacity(self) -> Iterator[bool]:
        while self.connection.is_slow(self.stream):
            yield False

    def _translated(self, fragment: Fragment) -> bytes:
        return fragment.translated(type(self.connection.encoding), self._translate)

    def _translate(self, fragment: Fragment) -> bytes:
        return self.connection.encoding.event_items(decode_trusted(array_head(fragment.count) + fragment.events()))

    # ---- the `Output` interface for this stream's requester

    def flush(self) -> None:
        self._queue_events()
        if self._end_reason or (self._is_in_message and not self._is_writing):
            self.connection.finish(self.stream, UNAVAILABLE, self._end_reason or _CUT)
        elif not self._is_writing:
            self._send_backlog()
            self._handle_requests()
        self.connection.flush()

    def is_slow(self) -> bool:
        if self._is_writing or self._is_in_message or self._end_reason or self._backlog:
            return True
        if self._requests and not self._creates:
            # Report the stream as slow, which pauses its events. The client's queued create and cancel requests can
            # then run before the next large revision starts to be sent.
            return True
        return self._event_bytes > EVENTS_JOINED_BYTES or self.connection.is_slow(self.stream)


def _key_bytes(request: list[Any]) -> int:
    create = request[0]
    return 0 if create is None else len(create[0]) + len(create[1]) + 8 * len(create[4])


def _reason(error: ApiError) -> str:
    """Return the `cancel_reason` text for a watch that is refused with `error`.

    An authentication error is worded like the error of a failed gRPC call, because Go's clients compare the reason with
    that wording.
    """
    text = status_of(error).text
    is_auth_error = error.kind in (*_AUTH_ERRORS, Kind.NO_LOGIN)
    return f"rpc error: code = {error.code} desc = {text}" if is_auth_error else error.text
