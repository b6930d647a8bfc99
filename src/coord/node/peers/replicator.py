"""A replicator sends entries and all other messages to one member, and redials whenever its link ends.

`raft/replication.py` decides which entries the member gets.

A member sends on the link that it dialed, and receives on the link that the other member dialed (S2). The replicator
therefore reads from its link only to notice when it closes. That is how a dead process is detected (S10): its link
breaks, and its port refuses the next connection.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

import trio
from attrs import define, field

from coord.codec import encode
from coord.errors import NodeError
from coord.limits import (
    CBOR_ITEMS_MAX,
    PEER_FRAME_BYTES,
    PEER_REDIAL_S_MAX,
    PEER_REDIAL_S_MIN,
    PEER_SEND_BUFFER_HIGH_BYTES,
)
from coord.node.core.ports import ReplicatorOwner
from coord.node.identity.hello_check import ROLLBACK_CODES
from coord.node.peers.round_trips import Distance
from coord.observe.metrics import ROUND_TRIP_BUCKETS_S, Histogram
from coord.protocol.peer.frames import encode_frame
from coord.protocol.peer.hello import Purpose, Refusal, RefusalCode
from coord.protocol.peer.messages import Append, Call, PeerMessage, Propose
from coord.remedies import joined
from coord.transport.link import CLOSE_GOING_AWAY, CLOSE_PROTOCOL_ERROR, Link, LinkClosed, LinkEnd, LinkFailed

BREAK_CHECK_S: Final = 0.3
"""If a dial starts within this time (plus two round trips) after a link broke, and the port refuses the connection, the
peer's process is considered dead (S10)."""
CHECK_S_MIN: Final = 0.005
"""The initial backoff between dials just after a link broke. It is short because a dying process may still accept a
connection and then reset it, so that another dial is needed to see the refusal."""
STABLE_LINK_S: Final = 0.25
"""If a link stayed up for at least this long, it is redialed immediately when it drops. Links that drop sooner are
redialed with a backoff, because they may keep failing."""
NO_LONGER_A_MEMBER: Final = "no longer a member"
_NODE_STOPS: Final = "the node stops"
_NODE_FAILED: Final = "the node has failed"
"""Do not reword these three close reasons. The other member logs them without a `reason_code`, so `coord explain`
compares them whole: see `explain/uncoded_reasons.py`."""
_MESSAGE_BYTES: Final = 64
_ITEM_BYTES: Final = PEER_FRAME_BYTES // CBOR_ITEMS_MAX
"""The frame size charged for each byte of a call's arguments. Every byte can be a separate CBOR item, and the receiver
closes the link if a frame has too many items."""


class HelloRefused(LinkFailed):
    """Raised when a link was refused during the hello. `refusal` gives the reason and the remedy.

    `is_theirs` is True if the other member refused, and False if this one did. `is_answer` is True if the member counts
    as reachable, because the refusal is only about the data directory of one of the two, such as a disk rollback.
    """

    def __init__(self, url: str, refusal: Refusal, *, is_theirs: bool) -> None:
        super().__init__(joined(f"{url}: ", refusal.text))
        self.refusal = refusal
        self.is_theirs = is_theirs
        self.is_answer = refusal.code in ROLLBACK_CODES or refusal.evidence is not None


@define
class Failures:
    """The number of consecutive failed dials, and the time of the first one."""

    count: int = 0
    since: float = 0.0

    def record(self, now: float) -> None:
        """Count one more failed dial."""
        if not self.count:
            self.since = now
        self.count += 1


@define(eq=False)
class Replicator:
    """The link to one member, and the messages for it.

    The task only dials, and waits for the link to end. The messages are sent by `Peers.turn`, for all replicators.
    """

    member: int
    urls: tuple[str, ...]
    name: str
    _owner: ReplicatorOwner
    link: Link | None = None
    incarnation: int = 0
    boot: int = 0
    """The boot number of the process at the other end of the link. `incarnation` identifies its data directory."""
    refused_with: RefusalCode | None = None
    """Why the last dial was refused, if it was."""
    sent_bytes: int = 0
    """The total bytes of message frames sent to this member, summed over all links so far."""
    dropped_messages: int = 0
    round_trips: Histogram = field(factory=lambda: Histogram(ROUND_TRIP_BUCKETS_S))
    distance: Distance = field(factory=Distance)
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    _outbox: list[PeerMessage] = field(factory=list)
    _wake: trio.Event = field(factory=trio.Event)
    _attempts: int = 0
    _dialed_at: float = float("-inf")
    _broke_at: float = float("-inf")
    _is_gone: bool = False
    """True from when the member's process was reported as dead until a new link to it is opened."""
    _failures: Failures = field(factory=Failures)

    def post(self, message: PeerMessage) -> None:
        """Send `message` with the next `flush`, or drop it if there is no link."""
        if self.link is not None:
            self._outbox.append(message)
        else:
            self.dropped_messages += 1

    def flush(self) -> None:
        """Send the messages that were queued with `post`. This never waits for room in the link's send buffer."""
        messages, self._outbox = self._outbox, []
        link = self.link
        if link is None or not messages:
            return
        if link.buffered_bytes > PEER_SEND_BUFFER_HIGH_BYTES:
            # Law 4: the link is congested, so drop appends, which Raft will resend. Heartbeats and other signs that
            # this member is alive must not queue up behind them.
            kept: list[PeerMessage] = [message for message in messages if not isinstance(message, Append)]
            dropped = len(messages) - len(kept)
            if dropped:
                self.dropped_messages += dropped
                self._owner.log(
                    "peer.link.congested",
                    member=self.member,
                    name=self.name,
                    dropped=dropped,
                    buffered_bytes=link.buffered_bytes,
                )
            messages = kept
        for frame in _frames(messages) if len(messages) > 1 else (messages,):
            data = encode_frame(frame)
            self.sent_bytes += len(data)
            link.send(data)

    def redial(self, *, has_broken: bool = False) -> None:
        """Cut the backoff short and dial now, if there is no link.

        This does nothing just after a link broke, when dials already follow each other quickly. `has_broken` is True if
        the member's own link to this node just broke, which suggests that it may have died (S10).
        """
        if not self._is_checking(self._owner.clock()):
            if has_broken:
                self._broke_at = self._owner.clock()
            self._wake.set()

    def drop(self) -> None:
        """Abort the current link, so that it is dialed and checked again, for example after the member restarted."""
        if self.link is not None:
            self.link.abort()

    async def run(self) -> None:
        """Keep the link up until `scope` is cancelled. Raises only `NodeError` (law 7)."""
        with self.scope:
            while True:
                await self._pause()
                try:
                    await self._dial_and_serve()
                except LinkFailed as error:
                    self._note_failure(error)
                except NodeError:
                    raise
                except Exception as error:
                    self._owner.log("peer.task.failed", member=self.member, name=self.name, error=error)
        if self.scope.cancelled_caught:
            self._owner.handler.report_unreachable(self.member)
            self._owner.handler.link_broken(self.member, is_refused=False)

    def _is_checking(self, at: float) -> bool:
        """Return whether a dial at the time `at` is so soon after a break that a refusal shows a dead process (S10)."""
        # Allow two extra round trips: a refusal takes one, and a dying process may still accept the first dial.
        check_s = BREAK_CHECK_S + 2 * (self.distance.least_s or 0.0)
        return not self._is_gone and at - self._broke_at <= check_s

    def _on_round_trip(self, sample_s: float) -> None:
        self.round_trips.observe(sample_s)
        if (changed_s := self.distance.add(sample_s)) is not None:
            self._owner.log("peer.distance.measured", member=self.member, name=self.name, ms=round(1000 * changed_s, 1))

    async def _pause(self) -> None:
        """Wait before the next dial: not at all after a stable link, and otherwise with a jittered backoff (S10).

        A sign that the peer's process is alive, or has died, cuts the wait short. But two dials are always at least
        half the minimum backoff apart, so that flapping links cost little.
        """
        if self._attempts:
            least_s = CHECK_S_MIN if self._is_checking(self._owner.clock()) else PEER_REDIAL_S_MIN
            pause_s = min(least_s * 2.0 ** min(self._attempts - 1, 16), PEER_REDIAL_S_MAX)
            # S34: time spent in a hanging dial counts towards the backoff. Dials must stay frequent, because a starting
            # member listens for its peers only for a limited time.
            left_s = self._dialed_at + PEER_REDIAL_S_MAX - self._owner.clock()
            with trio.move_on_after(max(0.0, min(pause_s * self._owner.randomness.uniform(0.5, 1.0), left_s))):
                await self._wake.wait()
            await trio.sleep(max(0.0, self._dialed_at + least_s / 2 - self._owner.clock()))
        self._wake = trio.Event()
        self._attempts += 1
        self._dialed_at = self._owner.clock()

    async def _dial_and_serve(self) -> None:
        link, welcome, url = await self._owner.open(self.member, self.urls, Purpose.MESSAGES)
        opened_at = self._owner.clock()
        try:
            self.link = link
            self.incarnation = welcome.incarnation
            self.boot = welcome.boot
            link.measure_round_trips(self._on_round_trip)
            self._failures = Failures()
            self._is_gone = False
            self.refused_with = None
            self._owner.log("peer.link.opened", member=self.member, name=self.name, url=url, boot=welcome.boot)
            self._owner.handler.link_up(self.member)
            end = await _end_of(link)
        finally:
            self.link = None
            self._outbox = []
            # Abort the link without waiting for buffered data to be sent, because the next dial has to find out quickly
            # whether the process is alive (S10).
            link.close(CLOSE_GOING_AWAY, self._why_closed())
            link.abort()
        now = self._owner.clock()
        if now - opened_at >= STABLE_LINK_S:
            self._attempts = 0
        if end.end is not LinkEnd.SILENT:
            # Only a link that was closed or reset counts as broken, and not one that timed out in silence. A process
            # that is paused or cut off may still be the leader (S10).
            self._broke_at = now
        self._owner.log(
            "peer.link.lost",
            member=self.member,
            name=self.name,
            direction="out",
            end=end.end.value,
            reason=end.reason,
            silent_ms=end.silent_ms,
        )
        self._owner.handler.link_broken(self.member, is_refused=False)

    def _why_closed(self) -> str:
        """Return the close reason for a link that this node ends.

        The other member logs it, so the reason is recorded even if this process's own log is lost.
        """
        if self.scope.cancel_called:
            return NO_LONGER_A_MEMBER
        return _NODE_STOPS if self._owner.is_stopping else _NODE_FAILED

    def _note_failure(self, error: LinkFailed) -> None:
        now = self._owner.clock()
        if not isinstance(error, HelloRefused) or not error.is_answer:
            self._owner.handler.report_unreachable(self.member)
        # Judge by when the dial started, because the refusal can arrive late on a busy host or over a route that has
        # just changed.
        if error.is_refused and self._is_checking(self._dialed_at):
            self._is_gone = True
            self._owner.log("peer.process.gone", member=self.member, name=self.name, error=str(error))
            self._owner.handler.link_broken(self.member, is_refused=True)
        self._failures.record(now)
        self.refused_with = error.refusal.code if isinstance(error, HelloRefused) else None
        if isinstance(error, HelloRefused):
            if error.is_theirs:
                self._owner.handler.refused(self.member, error.refusal)
            self._owner.log(
                "peer.link.refused",
                member=self.member,
                name=self.name,
                code=str(error.refusal.code),
                reason=str(error),
                is_own=not error.is_theirs,
            )
        else:
            self._owner.log(
                "peer.link.failed",
                member=self.member,
                name=self.name,
                error=str(error),
                is_refused=error.is_refused,
                is_unanswered=error.is_unanswered,
                attempts=self._failures.count,
                ms=round((now - self._failures.since) * 1000, 1),
            )


async def _end_of(link: Link) -> LinkClosed:
    try:
        await link.recv_many()
    except LinkClosed as end:
        return end
    reason = "unexpected message: a member must send its replies on the connection that it opened"
    link.close(CLOSE_PROTOCOL_ERROR, reason)
    return LinkClosed(CLOSE_PROTOCOL_ERROR, reason, LinkEnd.MISUSED)


def _frames(messages: list[PeerMessage]) -> Iterator[list[PeerMessage]]:
    """Yield `messages` in order, in as few frames as their sizes allow."""
    frame: list[PeerMessage] = []
    frame_bytes = 0
    for message in messages:
        size_bytes = _MESSAGE_BYTES
        if isinstance(message, Append | Propose):
            size_bytes += sum(len(entry[-1]) for entry in message.entries)
        elif isinstance(message, Call):
            size_bytes += _ITEM_BYTES * (len(encode(message.arguments)) + _MESSAGE_BYTES)
        if frame and frame_bytes + size_bytes > PEER_FRAME_BYTES:
            yield frame
            frame = []
            frame_bytes = 0
        frame.append(message)
        frame_bytes += size_bytes
    if frame:
        yield frame
