"""Calls, watches and connections, as the client's core keeps them. Pure."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, Final

from attrs import define, field

from coord.client.connection.endpoints import REFUSALS_BEFORE_MOVING, Endpoint
from coord.client.core.sequence import SequenceNumbers
from coord.client.core.watch_state import WatchState
from coord.client.fence import Guard
from coord.client.responses import Batch, Header
from coord.errors import ApiError
from coord.limits import REQUESTS_OPEN_PER_CONNECTION
from coord.protocol import client_protocol as protocol
from coord.protocol.ops import UNNUMBERED, Method, Op
from coord.protocol.requests import CLUSTER_CHANGES

NEVER: Final = math.inf
_REGISTER: Final = int(Op.REGISTER)


class LockWait(list[int]):
    """What a call that waits for a lock on the node sends beside its request."""

    is_queued = False
    """True once the node has said that others are ahead."""


@define(eq=False)
class Call:
    """A write (`code` is an op) or another request (`code` is a method), until it is done.

    When it is done, it has an `error`, or a `reply` (`[id, revision, result]`) and the `frame` that brought it. The
    event loop wakes the `waiter`, which is None for calls of the client itself.
    """

    id: int
    is_write: bool
    code: int
    arguments: Sequence[Any]
    timeout_ms: int
    deadline: float
    waiter: Any
    subscription: Subscription | None = None
    is_done: bool = False
    connection: Connection | None = None
    """The connection that it was sent on; None while it waits to be sent."""
    reply: Any = None
    frame: protocol.Frame | None = None
    error: Exception | None = None
    attempts: int = 0
    refusal: ApiError | None = None
    timeout: float = NEVER
    """The caller's timeout in seconds; a node gets a little less."""
    guard: Guard | None = None
    """For a write: the key that it depends on (S27)."""
    attempt_timeout_s: float = NEVER
    """After this time without an answer, it is sent again on another connection. The time doubles each time."""
    attempt_deadline: float = NEVER
    sequence: SequenceNumbers | None = None
    """For a write that has its sequence `number`: the registration that the number belongs to."""
    number: int = 0
    sends: int = 0
    """How often it was sent. S20: the answer to a write that was sent more than once may be a recorded one."""
    doubt: str = ""
    """For a write: why an attempt was not answered. That attempt may have been applied, or may still be."""
    lock_wait: LockWait | None = None
    """For a call that waits for a lock on the node: the `put-wait` of a put without its position, or else empty."""
    on_error: Callable[[Exception], object] | None = None
    """For a call without a waiter: called if it fails."""
    late_attempt: tuple[Connection, int] | None = None
    """The connection and the id of an earlier attempt whose answer would still serve (S45)."""
    is_spread: bool = False
    """Its first attempt went to a follower, because the leader was busy or far away."""
    has_namespace: bool = False
    """The client's namespace is before the keys in `arguments` and `guard`."""
    is_shielded: bool = False
    """Its caller cannot be cancelled."""
    lost_links: int = 0
    frame_bytes: int = 0
    """The size of its frame, if that is known and long."""

    @property
    def is_in_doubt(self) -> bool:
        """True if an earlier attempt may have been applied, even if a later one is refused (S19)."""
        return bool(self.doubt)

    @property
    def may_be_applied(self) -> bool:
        """True for a caller's change that was sent, and has neither an answer nor a clear refusal (S14)."""
        is_unanswered = self.is_change and self.connection is not None and self.reply is None
        return (is_unanswered or self.is_in_doubt) and not self.is_register

    @property
    def is_change(self) -> bool:
        """True if it may take effect although no answer comes (S14)."""
        return self.is_write or self.code in CLUSTER_CHANGES

    @property
    def is_register(self) -> bool:
        """True if it asks for a client id. If it is done twice, one id stays unused."""
        return self.is_write and self.code == _REGISTER

    @property
    def may_repeat(self) -> bool:
        """True if it may be sent twice: it only reads, or the cluster recognizes its sequence number (S18)."""
        if self.is_write:
            return self.sequence is not None or self.code in UNNUMBERED
        return self.code not in CLUSTER_CHANGES

    def close(self) -> None:
        """End it: nobody waits for its answer, and it is not sent again."""
        self.is_done = True
        if self.sequence is not None:
            self.sequence.close(self.number)
            self.sequence = None

    def give_up(self) -> None:
        """End it with an unknown outcome. If it is a write, an attempt may still be applied."""
        if self.sequence is not None:
            self.sequence.given_up = max(self.sequence.given_up, self.number)
        self.close()

    def close_number(self) -> None:
        """Close the sequence number of a write that is applied, and whose caller still waits."""
        self.close()
        self.is_done = False

    def header(self) -> Header:
        """Return the header of the answer; only for a call that is done without an error."""
        assert self.frame is not None
        return Header(self.frame.cluster_id, self.frame.member_id, self.reply[1], self.frame.raft_term)


@define(eq=False)
class Subscription:
    """A watch, with the batches that its consumer has not taken yet."""

    state: WatchState
    batches: deque[Batch] = field(factory=deque)
    buffered_bytes: int = 0
    waiter: Any = None
    error: Exception | None = None
    """Why the watch ended; the consumer gets this after the batches."""
    connection: Connection | None = None
    served_by: Connection | None = None
    """The connection that served it last."""
    call: Call | None = None
    is_created: bool = False
    """True once a node has confirmed the watch."""
    rollbacks: int | None = None
    """How often the client had found its cluster gone back when this watch got its revision."""
    is_paused: bool = False
    """True if the consumer is too slow: the node forgets the watch until the batches are taken."""


@define(eq=False)
class Connection:
    """A connection, and the calls and watches on it."""

    endpoint: Endpoint
    member_id: int = 0
    hello: protocol.ServerHello | None = None
    frame_bytes_max: int = protocol.frame_bytes_max(0)
    pending: dict[int, Call] = field(factory=dict)
    queued: dict[int, Call] = field(factory=dict)
    """Contenders that wait for a lock at this node. Like watches, they have no deadline, and are not `pending`."""
    late: dict[int, Call] = field(factory=dict)
    """Calls that were sent again elsewhere, by the ids under which this node may still answer them."""
    control_requests: list[protocol.Request] = field(factory=list)
    """Requests to send without waiting for their replies."""
    own_requests: dict[int, tuple[int, Callable[[protocol.Frame, Any], None]]] = field(factory=dict)
    """Control requests whose replies matter: the method of each, and what takes its reply."""
    subscriptions: dict[int, Subscription] = field(factory=dict)
    refusals: int = 0
    """The number of clear refusals since the last other answer."""
    raft_term: int = 0
    """That of the last message."""
    is_standby: bool = False
    """It stands by for the active connection. Its loss does not delay the next try."""
    is_leaving: bool = False
    """The node is shutting down, or the connection was replaced. It may still answer, but gets no new calls."""
    is_silent: bool = False
    """A call was not answered here, and nothing has arrived since."""
    is_receiving: Callable[[], bool] = lambda: False
    """Returns whether a message has arrived in part."""
    heard_at: float = 0.0
    partial_at: float = -NEVER
    """When more of a message last arrived, but not its end."""
    partial_start: bytes = b""
    """The first bytes of that message."""
    sending_at: float = -NEVER
    """When its node last said that long messages of this client keep arriving."""
    delivered_at: dict[int, float] = field(factory=dict)
    """For each request that the node had whole by then: the last such time at which it had not."""
    round_trips_s: tuple[float, ...] = (0.0,)
    """The last few, of the hello and of probes."""
    seen_before: int = 0
    """The highest revision that the client had seen when this connection opened (S57)."""
    is_checked: bool = False
    """True once a lower answer here has made the client ask whether the cluster has gone back."""
    probed_revision: int = 0
    is_behind: bool = False
    """At the last probe, its node lacked a revision that another had at the probe before."""
    probe_deadline: float = NEVER
    """If no message has arrived by then, its watches and lock waits go elsewhere."""
    awaited_term: int = 0
    term_deadline: float = NEVER
    """If the node has not shown that it knows `awaited_term` by then, all that waits for it goes elsewhere."""
    spread_from: int = 0
    """That of the node's last `LeaderNotice`."""
    timed_read: tuple[int, float] | None = None
    """While reads are spread: the id of one, and when it was sent."""
    read_s: float = 0.0
    """The moving average of the timed reads."""
    rests_until: float = 0.0
    """It gets no reads in place of the active connection before this time."""

    @property
    def capacity(self) -> int:
        """How many more calls it may get."""
        # Requests for progress must use the connection of their watch, and may exceed its limit of open calls.
        return max(REQUESTS_OPEN_PER_CONNECTION - len(self.pending) - len(self.late), 0)

    def queue_probe(self, number: int) -> None:
        """Queue a request that does nothing."""
        # Every release answers at once, and to every user, that it has no such watch.
        self.control_requests.append((number, int(Method.WATCH_CANCEL), 0, (number,)))

    @property
    def is_idle(self) -> bool:
        """True if nobody waits for anything from it."""
        return not (self.pending or self.subscriptions or self.queued or self.late)

    @property
    def has_failed(self) -> bool:
        """True if it is known not to serve. A silent one may only be slow."""
        return self.is_leaving or self.refusals >= REFUSALS_BEFORE_MOVING

    def mark_failed(self) -> None:
        """Have new calls prefer any other connection."""
        self.refusals = max(self.refusals, REFUSALS_BEFORE_MOVING)

    @property
    def has_lock_wait(self) -> bool:
        """True if contenders can wait for a lock at this node."""
        return self.hello is not None and self.hello.has_lock_wait

    @property
    def is_responsive(self) -> bool:
        """True if it may answer what a silent one does not. It may have refused calls earlier, in an election."""
        return not (self.is_leaving or self.is_silent)

    @property
    def is_degraded(self) -> bool:
        """True if a new connection might serve better."""
        return self.is_silent or self.has_failed
