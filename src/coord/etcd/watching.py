"""etcd's watches."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from coord.codec import decode_trusted
from coord.errors import ApiError, Code, PermissionDenied, Unauthenticated
from coord.etcd.asking import Asker
from coord.etcd.calls import key_value
from coord.etcd.protobuf import Message
from coord.etcd.replies import UNAVAILABLE, status_of
from coord.etcd.streams import CallStream
from coord.limits import MIB
from coord.mvcc.auth import user_empty
from coord.protocol.ops import Method, Notification

if TYPE_CHECKING:
    from coord.etcd.connection import EtcdConnection

EVENTS_JOINED_BYTES: Final = MIB
"""A message gets no further revision above this size. Many clients refuse messages above 4 MiB."""
_NO_ID: Final = -1
_ENDED: Final = ("etcdserver: permission denied", "etcdserver: invalid auth token")
"""The starts of the reasons for which a watch alone ends. Others of the stream go on."""


class WatchStream(CallStream):
    """The watches of one stream. Each stream has its own watch ids, so it needs its own `Asker`."""

    takes, gives = "WatchRequest", "WatchResponse"
    takes_many = gives_many = True

    def __init__(self, connection: EtcdConnection, stream: int, metadata: Mapping[str, str]) -> None:
        super().__init__(connection, stream, metadata)
        self._needs_leader = "hasleader" in metadata
        login = connection.asker_of(metadata).login
        self._asker = Asker(connection.node, connection.metrics, self, self._notified, login)
        self._ids: list[int] = []
        self._revision = 0
        self._events: list[Message] = []
        """The events for these watches at the next flush."""
        self._event_bytes = 0

    def asked(self, request: list[Any]) -> None:
        """See `CallStream`."""
        create, cancel, progress = request
        if create is not None:
            key, range_end, start, progress_notify, filters, prev_kv, watch_id, fragment = create
            no_put, no_delete = 0 in filters, 1 in filters
            arguments = [key, range_end, start, watch_id, no_put, no_delete, prev_kv, progress_notify, fragment]
            self._asker.ask(Method.WATCH_CREATE, arguments, self._created)
        elif cancel is not None:
            self._asker.ask(Method.WATCH_CANCEL, cancel, partial(self._left, cancel[0]))
        elif progress is not None:
            self._asker.ask(Method.WATCH_PROGRESS, [], self._told)

    def _respond(self, revision: int, watch_id: int, *rest: Any) -> None:
        self._tell_events()
        self.send(self.gives, revision, watch_id, *rest)

    def _created(self, revision: int, result: Any, error: ApiError | None) -> None:
        if error is None:
            self._respond(revision, result[0], True)
        elif error.code is Code.UNAVAILABLE:
            # Clients try another member after this. An ordinary error would end the watch for good.
            self.connection.finish(self.stream, *status_of(error))
        else:
            self._respond(revision, _NO_ID, True, True, 0, _reason(error))

    def _left(self, watch_id: int, revision: int, existed: bool, error: ApiError | None) -> None:
        if existed:
            self._respond(revision, watch_id, False, True)

    def _told(self, revision: int, result: Any, error: ApiError | None) -> None:
        if error is None:
            self._respond(result, _NO_ID)

    def end(self) -> None:
        """See `CallStream`."""
        self._asker.end()

    def _notified(self, notification: bytes) -> None:
        kind, ids, revision, *rest = decode_trusted(notification)
        if kind == Notification.EVENTS:
            events, *fragment = rest
            if fragment or ids != self._ids or self._event_bytes > EVENTS_JOINED_BYTES:
                self._tell_events()
            self._ids, self._revision = ids, revision
            self._events += _events(events)
            self._event_bytes += len(notification)
            if fragment:
                self._tell_events(is_fragment=fragment[0])
        elif kind == Notification.PROGRESS:
            for watch_id in ids:
                self._respond(revision, watch_id)
        elif revision > 0:
            for watch_id in ids:
                self._respond(0, watch_id, False, True, revision)
        elif rest[0].startswith(_ENDED):
            error = PermissionDenied if rest[0].startswith(_ENDED[0]) else Unauthenticated
            for watch_id in ids:
                self._respond(0, watch_id, False, True, 0, _reason(error(rest[0])))
        else:
            self._tell_events()
            # If the stream ends, the client resumes elsewhere. If only the watch were cancelled with a reason, the
            # client would end it.
            text = "etcdserver: no leader" if self._needs_leader else f"{rest[0]}: watch through another member"
            self.connection.finish(self.stream, UNAVAILABLE, text)

    def _tell_events(self, *, is_fragment: bool = False) -> None:
        """Send the events of several revisions in one message. etcd does so too, and clients read them faster."""
        if self._events:
            events, self._events, self._event_bytes = self._events, [], 0
            messages = self.connection.form.events(self._revision, self._ids, events, is_fragment)
            self.connection.send(self.stream, *messages)

    # ---- where the answers go

    def flush(self) -> None:
        """See `Outlet`."""
        self._tell_events()
        self.connection.flush()

    def is_slow(self) -> bool:
        """See `Outlet`."""
        return self._event_bytes > EVENTS_JOINED_BYTES or self.connection.is_slow(self.stream)


def _reason(error: ApiError) -> str:
    """Return why a watch is refused. For logins and rights, Go's clients compare it with the text of a call's error."""
    _, text = status_of(error)
    is_of_users = text in (*_ENDED, user_empty().text)
    return f"rpc error: code = {error.code} desc = {text}" if is_of_users else error.text


def _events(events: list[Any]) -> list[list[Any]]:
    return [[kind, key_value(pair), None if before is None else key_value(before)] for kind, pair, before in events]
