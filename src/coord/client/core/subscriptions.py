"""Manages a client's watches: creates them, delivers their events, and resumes them after a disconnect. Pure."""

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
"""If a node cancels a watch for one of these reasons, the client recreates the watch, because the cause is
temporary."""
_CREATE: Final = int(Method.WATCH_CREATE)
_CANCEL: Final = int(Method.WATCH_CANCEL)
_CANCEL_CALL: Final = int(Method.CANCEL)


class Core(Protocol):
    """The part of the client's state machine, `ClientCore`, that the code for watches uses."""

    wakes: list[Any]
    counters: Counters
    log_in: Callable[[Connection], bool] | None

    def next_id(self) -> int:
        """Return a number that this client has not used yet as a request id or a watch id."""

    def submit(self, call: Call) -> None:
        """Queue a call, such as the creation of a watch, to be sent to a node."""

    def retry_later(self, call: Call, now: float) -> None:
        """Queue a call to be sent after a backoff, such as the recreation of a watch that its node has cancelled."""


@define(eq=False)
class Subscriptions:
    """Creates, cancels and resumes all watches of one client. It sends the requests for that through `core`."""

    core: Core
    progress_revision: int = 0
    """The highest revision in a progress notification that a node sent unasked. Idle watches resume after that
    revision."""
    rollbacks: int = 0
    """How many times the client has detected that its cluster was rolled back to an earlier state."""

    def subscribe(self, subscription: Subscription) -> None:
        """Submit the request that creates a watch. It is sent on the active connection."""
        self.core.submit(self._create(subscription))

    def unsubscribe(self, subscription: Subscription) -> None:
        """Stop a watch in the client, and cancel it on its node."""
        connection = subscription.connection
        call = subscription.call
        if call is not None:
            call.is_done = True
            connection = call.connection
            if connection is not None and connection.pending.pop(call.id, None) is not None:
                # Cancel the pending create request too. The node may still be waiting for ReadIndex, and would
                # otherwise create the watch after it has processed the watch's cancellation.
                connection.control_requests.append((self.core.next_id(), _CANCEL_CALL, 0, (call.id,)))
        if connection is not None:
            # Forget the watch, and ask its node to cancel it. This works even if the node has not confirmed the watch
            # yet, because the cancel request is sent after the create request.
            connection.subscriptions.pop(subscription.state.watch_id, None)
            connection.control_requests.append((self.core.next_id(), _CANCEL, 0, (subscription.state.watch_id,)))
        subscription.connection = subscription.call = None

    def resume(self, subscription: Subscription) -> None:
        """Recreate a watch that was paused for a slow consumer, now that the consumer has read its buffered events."""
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
        """Cancel and recreate all watches of a connection, including those that its node has not confirmed yet."""
        unconfirmed = [call.subscription for call in connection.pending.values() if call.code == _CREATE]
        for subscription in filter(None, (*connection.subscriptions.values(), *unconfirmed)):
            before = subscription.call
            self.unsubscribe(subscription)
            call = self._create(subscription)
            if before is not None:
                # S45: double the time that the next node has to confirm the watch, because all nodes may just be slow.
                call.attempt_timeout_s = min(2 * before.attempt_timeout_s, PING_IDLE_S)
            self.core.submit(call)
            self.core.counters.watches_resumed += subscription.is_created
            self._wake(subscription)

    def fail(self, subscription: Subscription, error: Exception) -> None:
        """End a watch with an error, which its consumer gets after reading the events that are still buffered."""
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
        """Fail all watches as compacted after a cluster rollback, because their revisions will be reused (S57).

        Watches that have no connection at the moment fail when they are next created.
        """
        self.rollbacks += 1
        self.progress_revision = 0
        for connection in connections:
            for subscription in tuple(connection.subscriptions.values()):
                self.fail(subscription, compacted(FIRST_REVISION))

    def progressed(self, subscription: Subscription, revision: int) -> None:
        """Handle the answer to a watch's progress request. All events up to `revision` have arrived before it."""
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
                # A notification without watch ids reports progress for all watches on the connection. Watches that are
                # still being created are not advanced, because they have not received their events yet.
                for subscription in connection.subscriptions.values():
                    subscription.state.advance(revision)
                self.progress_revision = max(self.progress_revision, revision)
                continue
            highest = max(highest, revision)
            if kind == Notification.PROGRESS:
                for subscription in self._subscriptions_of(connection, ids):
                    self._deliver(subscription, subscription.state.progress(revision))
            elif kind == Notification.EVENTS:
                # Decode the events once, and share them among all watches that receive them. With many watches,
                # decoding would otherwise be most of the work.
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
                # S30: the node cancelled the watch because it has no leader or is stopping, which must not end the
                # watch for its consumer. Mark this connection as failed and recreate the watch, on another connection
                # if there is one.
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
        # Use a new watch id each time the watch is created, so that late messages for the previous id are ignored.
        subscription.state.watch_id = self.core.next_id()
        if subscription.rollbacks is None:
            subscription.rollbacks = self.rollbacks
        arguments = subscription.state.create_arguments()
        subscription.call = Call(
            self.core.next_id(),
            is_write=False,
            code=_CREATE,
            arguments=arguments,
            timeout_ms=REQUEST_TIMEOUT_MS_DEFAULT,
            deadline=NEVER,
            waiter=None,
            subscription=subscription,
        )
        subscription.call.attempt_timeout_s = ATTEMPT_TIMEOUT_S_MAX
        return subscription.call

    @staticmethod
    def _subscriptions_of(connection: Connection, ids: list[int]) -> list[Subscription]:
        # Skip unknown ids: a notification may still mention a watch that the client has just cancelled.
        return [connection.subscriptions[one] for one in ids if one in connection.subscriptions]

    def _wake(self, subscription: Subscription) -> None:
        if subscription.waiter is not None:
            self.core.wakes.append(subscription.waiter)
            subscription.waiter = None


def _has_gone_back(before: Connection | None, now: Connection) -> bool:
    """Return whether a watch is resuming on a different cluster that is not a successor of its previous one (S49).

    A successor, such as a restored cluster, cancels the watch as compacted by itself. An older cluster would silently
    wait for the watch's revision, so the client must end the watch.
    """
    if before is None or before.hello is None or now.hello is None:
        return False
    known = before.hello.cluster_id
    found = now.hello.cluster_id
    # Cluster id 0 means unknown: the member was still catching up when it sent its hello.
    return found != 0 and known not in (0, found) and not is_successor(known, found)
