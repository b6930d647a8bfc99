"""All watches of a client: how to create them, feed them, and continue them after a break. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final, Protocol

from attrs import define

from coord.client import responses as r
from coord.client.connection.endpoints import REFUSALS_BEFORE_MOVING
from coord.client.core.calls import NEVER, Call, Connection, Subscription
from coord.client.core.counters import Counters
from coord.client.core.retry import ATTEMPT_TIMEOUT_S_MAX
from coord.client.responses import Batch
from coord.errors import ApiError, Code, Kind, PermissionDenied, compacted, kind_of
from coord.limits import PING_IDLE_S, REQUEST_TIMEOUT_MS_DEFAULT, WATCH_BUFFER_BYTES_MAX
from coord.protocol.cluster_ids import is_successor
from coord.protocol.ops import Method, Notification
from coord.types import FIRST_REVISION

EVENT_BYTES: Final = 400
"""The approximate memory of an event, without its key and value."""

_RESUMABLE: Final = (Kind.NO_LEADER, Kind.SERVER_STOPPED)
"""A node that ends a watch for one of these reasons cannot serve it now. Another node can, or the same one later."""
_CREATE: Final = int(Method.WATCH_CREATE)
_CANCEL: Final = int(Method.WATCH_CANCEL)
_CANCEL_CALL: Final = int(Method.CANCEL)


class Core(Protocol):
    """What the watches need from the client's core."""

    wakes: list[Any]
    counters: Counters
    log_in: Callable[[Connection], bool] | None

    def next_id(self) -> int:
        """Return an unused id."""

    def submit(self, call: Call) -> None:
        """Send a call."""

    def retry_later(self, call: Call, now: float) -> None:
        """Send a call after a pause."""


@define(eq=False)
class Subscriptions:
    """The watches of a client; `core` sends their calls."""

    core: Core
    progress_revision: int = 0
    """The highest revision of an unrequested progress notification. Watches go on from there."""
    rollbacks: int = 0
    """How often the client has found that its cluster has gone back."""

    def subscribe(self, subscription: Subscription) -> None:
        """Create a watch on the connection for new calls."""
        self.core.submit(self._create(subscription))

    def unsubscribe(self, subscription: Subscription) -> None:
        """End a watch, here and on its node."""
        connection = subscription.connection
        call = subscription.call
        if call is not None:
            call.is_done = True
            connection = call.connection
            if connection is not None and connection.pending.pop(call.id, None) is not None:
                # The node may still wait for ReadIndex before it creates the watch. It would then create it after
                # the request that ends it.
                connection.control_requests.append((self.core.next_id(), _CANCEL_CALL, 0, (call.id,)))
        if connection is not None:
            # This request comes after the creation, so it also ends a watch that is not confirmed yet.
            connection.subscriptions.pop(subscription.state.watch_id, None)
            connection.control_requests.append((self.core.next_id(), _CANCEL, 0, (subscription.state.watch_id,)))
        subscription.connection = subscription.call = None

    def resume(self, subscription: Subscription) -> None:
        """Continue a paused watch, because its batches were taken."""
        subscription.is_paused = False
        self.subscribe(subscription)

    def lost(self, connection: Connection) -> None:
        """Continue the watches of a lost connection elsewhere."""
        for subscription in connection.subscriptions.values():
            subscription.connection = None
            self.core.counters.watches_resumed += 1
            self.subscribe(subscription)
            self._wake(subscription)
        connection.subscriptions.clear()

    def move_from(self, connection: Connection) -> None:
        """Create the watches of a connection anew, also those that it has not confirmed yet."""
        unconfirmed = [call.subscription for call in connection.pending.values() if call.code == _CREATE]
        for subscription in filter(None, (*connection.subscriptions.values(), *unconfirmed)):
            before = subscription.call
            self.unsubscribe(subscription)
            call = self._create(subscription)
            if before is not None:
                # S45: all nodes may be slow, so each has longer than the last one.
                call.attempt_timeout_s = min(2 * before.attempt_timeout_s, PING_IDLE_S)
            self.core.submit(call)
            self.core.counters.watches_resumed += subscription.is_created
            self._wake(subscription)

    def fail(self, subscription: Subscription, error: Exception) -> None:
        """End a watch with an error. Its consumer gets the error after the batches."""
        self.unsubscribe(subscription)
        subscription.error = error
        self._wake(subscription)

    def created(self, connection: Connection, subscription: Subscription, start_revision: int) -> None:
        """Handle the answer to the creation of a watch."""
        has_gone_back = _has_gone_back(subscription.served_by, connection)
        has_gone_back |= subscription.rollbacks != self.rollbacks and subscription.state.next_revision > 0
        subscription.rollbacks = self.rollbacks
        subscription.call = None
        subscription.connection = subscription.served_by = connection
        connection.subscriptions[subscription.state.watch_id] = subscription
        if has_gone_back:
            self.fail(subscription, compacted(FIRST_REVISION))
            return
        subscription.state.created(start_revision)
        subscription.is_created = True
        self._wake(subscription)

    def end_all(self, connections: Iterable[Connection]) -> None:
        """S57: end the watches, whose revisions will come again. Those without a node end when they get one."""
        self.rollbacks += 1
        self.progress_revision = 0
        for connection in connections:
            for subscription in tuple(connection.subscriptions.values()):
                self.fail(subscription, compacted(FIRST_REVISION))

    def progressed(self, subscription: Subscription, revision: int) -> None:
        """Handle the answer to a request for progress. It comes after the events that it covers."""
        self._deliver(subscription, subscription.state.progress(revision))

    def receive(self, connection: Connection, notifications: Iterable[Any], now: float) -> int:
        """Handle notifications; return the highest revision in them."""
        highest = 0
        for notification in notifications:
            kind = notification[0]
            ids = notification[1]
            revision = notification[2]
            if kind == Notification.CANCELED:
                self._canceled(connection, ids, revision, notification[3], now)
                continue
            if not ids:
                # This is for all watches of the connection. Those that are just being created have had no events yet.
                for subscription in connection.subscriptions.values():
                    subscription.state.advance(revision)
                self.progress_revision = max(self.progress_revision, revision)
                continue
            highest = max(highest, revision)
            if kind == Notification.PROGRESS:
                for subscription in self._subscriptions_of(connection, ids):
                    self._deliver(subscription, subscription.state.progress(revision))
            elif kind == Notification.EVENTS:
                # Decode the events once for all watches of the revision. With many, that is most of the work.
                self._receive_events(connection, ids, *r.batch(notification))
        return highest

    def _receive_events(self, connection: Connection, ids: list[int], batch: Batch, is_fragment: bool) -> None:
        size = sum([EVENT_BYTES + len(event.kv.key) + len(event.kv.value) for event in batch.events])
        for subscription in self._subscriptions_of(connection, ids):
            subscription.buffered_bytes += size
            self._deliver(subscription, subscription.state.receive(batch, is_fragment))

    def _deliver(self, subscription: Subscription, batch: Batch | None) -> None:
        if batch is None:
            return
        subscription.batches.append(batch)
        if subscription.waiter is not None:
            self.core.wakes.append(subscription.waiter)
            subscription.waiter = None
        if subscription.buffered_bytes > WATCH_BUFFER_BYTES_MAX:
            self.unsubscribe(subscription)
            subscription.is_paused = True

    def _canceled(self, connection: Connection, ids: list[int], compact_revision: int, reason: str, now: float) -> None:
        for subscription in self._subscriptions_of(connection, ids):
            del connection.subscriptions[subscription.state.watch_id]
            subscription.connection = None
            if compact_revision > 0:
                self.fail(subscription, compacted(compact_revision))
            elif kind_of(reason) in _RESUMABLE:
                # S30: the watch continues, on another connection if there is one.
                connection.refusals = max(connection.refusals + 1, REFUSALS_BEFORE_MOVING)
                self.core.counters.watches_resumed += 1
                self.core.retry_later(self._create(subscription), now)
                self._wake(subscription)
            elif kind_of(reason) is Kind.LOGIN_ENDED and self.core.log_in and self.core.log_in(connection):
                self.core.counters.watches_resumed += 1
                self.core.retry_later(self._create(subscription), now)
                self._wake(subscription)
            elif kind_of(reason) is Kind.PERMISSION_DENIED:
                self.fail(subscription, PermissionDenied(reason))
            else:
                self.fail(subscription, ApiError(reason, code=Code.CANCELED))

    def _create(self, subscription: Subscription) -> Call:
        # Each creation gets a new id, so that late messages for the old one are not taken for this one's.
        subscription.state.watch_id = self.core.next_id()
        if subscription.rollbacks is None:
            subscription.rollbacks = self.rollbacks
        arguments = subscription.state.create_arguments()
        subscription.call = Call(
            self.core.next_id(), False, _CREATE, arguments, REQUEST_TIMEOUT_MS_DEFAULT, NEVER, None, subscription
        )
        subscription.call.attempt_timeout_s = ATTEMPT_TIMEOUT_S_MAX
        return subscription.call

    @staticmethod
    def _subscriptions_of(connection: Connection, ids: list[int]) -> list[Subscription]:
        # A watch that was just ended may still be named.
        return [connection.subscriptions[one] for one in ids if one in connection.subscriptions]

    def _wake(self, subscription: Subscription) -> None:
        if subscription.waiter is not None:
            self.core.wakes.append(subscription.waiter)
            subscription.waiter = None


def _has_gone_back(before: Connection | None, now: Connection) -> bool:
    """S49: a successor ends a watch itself, as compacted. An older cluster would wait for its revision in silence."""
    if before is None or before.hello is None or now.hello is None:
        return False
    known = before.hello.cluster_id
    found = now.hello.cluster_id
    # A member that was still catching up at its hello has named no cluster.
    return found != 0 and known not in (0, found) and not is_successor(known, found)
