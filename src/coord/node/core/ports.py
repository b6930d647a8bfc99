"""The interfaces between the parts of a node, and between the node and its server.

All calls are plain functions on the loop, unless they say otherwise. They fill an inbox and return. `compose.py`
connects the parts.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

import trio
from attrs import define, field

if TYPE_CHECKING:
    import random
    from collections.abc import Iterable, Sequence

    from coord.errors import ApiError
    from coord.mvcc.auth.store import Login
    from coord.node.core.activity import Activity
    from coord.node.identity.hello_check import Introduction, LocalView, Responder
    from coord.protocol.ca_state import CaState
    from coord.protocol.entries import Member
    from coord.protocol.id_run import Ids
    from coord.protocol.locks import LockWait
    from coord.protocol.peer.cluster_status import ClusterStatus
    from coord.protocol.peer.hello import Hello, Purpose, Refusal, Welcome
    from coord.protocol.peer.messages import PeerMessage, SnapshotReceived
    from coord.protocol.peer.rollback_evidence import RollbackEvidence
    from coord.transport.link import Link


class Sink(Protocol):
    """A client's connection, as the node sees it.

    `reply` and `notify` only buffer. The node calls `flush` at the end of its turn. None of them raises or waits. After
    the connection has gone, they do nothing.
    """

    login: Login
    """Who makes the requests that are answered here."""

    def reply(self, reply: bytes) -> None:
        """Buffer one encoded `reply` of coord.cddl, and count its request, or its run of requests, as closed."""

    def notify(self, notification: bytes) -> None:
        """Buffer one encoded `notification`."""

    def flush(self) -> None:
        """Send what is buffered: at most one frame of replies and one of notifications."""

    def is_slow(self) -> bool:
        """Return whether so much waits to be sent that watches should use history."""


class ConnectedClient(Protocol):
    """A connection of a client."""

    program: str
    """What the client says of itself."""
    activity: Activity

    @property
    def name(self) -> str:
        """The client's name, or the user agent of an etcd client."""

    @property
    def peer(self) -> str:
        """Its address, with the port."""

    @property
    def protocol(self) -> str:
        """coord, gRPC or JSON."""

    @property
    def unsent_bytes(self) -> int:
        """What waits until the client reads."""

    def logins(self) -> Iterable[Login]:
        """Return the logins under which requests have come."""

    def drop(self, reason: str) -> None:
        """Close the connection."""


class LoginsPort(Protocol):
    """What the server may know of users."""

    @property
    def connection_count(self) -> int:
        """The open connections of all clients."""

    def admit(self, login: Login) -> None:
        """Raise `ApiError` if authentication is enabled and this login is invalid. Called before decoding."""

    def admit_root(self, login: Login, what: str) -> None:
        """Do the same for something that needs the role `root`."""

    def has_password(self, name: str) -> bool:
        """Return True if there is such a user, and it is not one for certificates alone."""


@define
class Defragmentation:
    """The outcome of a repack that somebody asked for."""

    done: trio.Event = field(factory=trio.Event)
    failure: str = ""


class NodePort(Protocol):
    """The node, as the server sees it. The server decodes and checks, and the node decides.

    Answers come through the `Sink` in the node's own turn.
    """

    @property
    def cluster_id(self) -> int:
        """The cluster's id, 0 before it has one."""

    @property
    def member_id(self) -> int:
        """This member's id."""

    @property
    def cluster_version(self) -> int:
        """The cluster version: which formats the members write."""

    def first_revision(self) -> int:
        """Return where this cluster began after a recovery or a restore that read the clock, or 0 (S55)."""

    def choices(self) -> Sequence[tuple[int, int]]:
        """Return the clusters over which this one was chosen, each with the number of that choice (S49)."""

    @property
    def name(self) -> str:
        """This member's name."""

    @property
    def max_request_bytes(self) -> int:
        """The size of the largest write that is accepted."""

    @property
    def max_txn_ops(self) -> int:
        """The most operations of a transaction."""

    @property
    def is_auth_on(self) -> bool:
        """True if authentication is enabled."""

    @property
    def has_leader(self) -> bool:
        """True if this member knows a leader, and is not cut off from it (S41)."""

    @property
    def can_renew(self) -> bool:
        """True if renewals reach a leader. Unlike `has_leader`, this does not depend on the disk (S54)."""

    @property
    def is_leaderless(self) -> bool:
        """True if it has had none for an election timeout. Clients that wait here should go elsewhere (S30)."""

    @property
    def log(self) -> Log:
        """The node's log."""

    @property
    def logins(self) -> LoginsPort:
        """The users."""

    @property
    def context(self) -> tuple[int, int, int]:
        """What every frame carries: the cluster's id, the current term, and the leader's member id, or 0."""

    @property
    def revision(self) -> int:
        """The revision of the store as applied here."""

    def writes(self, sink: Sink, client: int, low: int, ids: Ids, body: bytes, decoded: list[Any]) -> None:
        """Handle a frame of writes. `decoded` is `body` decoded.

        The node checks each write, answers the refused ones and proposes the rest. Each write gets one reply, and a run
        of ids may get one for all.
        """

    def request(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        """Handle any other request. One reply follows, except for CANCEL."""

    def has_other_keys(self, prefix: bytes) -> bool:
        """Return True if a key below the prefix of a lock is none of its contenders."""

    def note_lock(self, sink: Sink, request_id: int, permits: int, is_election: bool) -> None:
        """Note that a put which `writes` has just taken queues for a lock whose kind its key does not show."""

    def wait_for_lock(self, sink: Sink, request_id: int, wait: LockWait) -> None:
        """Go on with a `lock-wait` for a write that the node is answering just now. One or two replies follow."""

    def announce_to(self, sink: Sink, send: Callable[[bytes], None], wants_members: bool) -> None:
        """Call `send` with each notice, until `sink` is forgotten."""

    def verify_token(self, token: str, address: str) -> Login:
        """Return whom a token belongs to, and prolong it. Raises `ApiError`."""

    def after_compaction(self, resume: Callable[[], None]) -> None:
        """Call `resume` when the space of all compactions so far is free, and the quota knows that."""

    def defragment(self) -> Defragmentation:
        """Repack the store, which shrinks its file."""

    def forget(self, sink: Sink) -> None:
        """Drop the watches and waiting reads of a connection that has gone. Its writes continue."""

    def status(self) -> dict[str, Any]:
        """Return the fields of etcd's StatusResponse, for metrics and health checks."""

    @property
    def state(self) -> str:
        """The name of the member's state."""

    @property
    def alarm_names(self) -> set[str]:
        """The alarms that are on, of any member."""

    def health(self) -> dict[str, ApiError | None]:
        """Return the checks behind /livez and /readyz: name -> None if it passed, else why not."""


class Log(Protocol):
    """Logs an event of the catalogue."""

    def __call__(self, event: str, /, **fields: Any) -> None:
        """Log `event`."""


class Refused(Protocol):
    """Called when a request other than a write was refused."""

    def __call__(self, sink: Sink, method: int, arguments: Sequence[Any], error: ApiError, /) -> None:
        """Record who asked for what, and why it was refused."""


Job = Callable[[], Any]
Done = Callable[[BaseException | None], None]
"""Called on the loop when a job has ended, with its error or None."""


class Worker(Protocol):
    """Runs jobs one after the other, off the loop."""

    @property
    def busy_for_s(self) -> float:
        """How long the current job has run, or 0. The time that its completion waits for the loop does not count."""

    @property
    def took_s(self) -> float:
        """During a call of `done`: how long its job has run."""

    def submit(self, job: Job, done: Done) -> None:
        """Run `job` on the worker, then `done` on the loop with the job's exception or None."""

    def close(self) -> bool:
        """Finish what was submitted, and end. Return False if a job hangs on a disk that does not answer."""


class Network(Protocol):
    """Opens links to other members. A simulator has its own."""

    async def dial(self, url: str) -> Link:
        """Return a link with the subprotocol coord-peer.v1. Raises `LinkFailed`."""


class PeerHandler(Protocol):
    """The node, as its links see it. All calls are plain functions that fill inboxes and wake the loop."""

    def local_view(self) -> LocalView:
        """Return what a hello, or the answer to one, is checked against."""

    def hello(self, to: int, purpose: Purpose) -> Hello:
        """Return this node's hello to `to`, or to an unknown member if that is 0."""

    def remember_peer(self, member: int, incarnation: int, boot: int, nonce: int) -> None:
        """Record a member's identity. Nothing may depend on it before `wait_remembered` has returned (S1)."""

    async def wait_remembered(self, member: int) -> None:
        """Return when what is recorded of `member` is durable.

        Raises `DiskFullError`. Any other error of the disk ends the node.
        """

    def received(self, sender: int, messages: list[PeerMessage]) -> None:
        """Handle a member's messages, in order."""

    def introduced(self, peer: Introduction) -> None:
        """Note that a member said hello and was accepted. Its messages follow."""

    def receiving(self, member: int) -> None:
        """Note that a long message of `member` is arriving."""

    def link_up(self, member: int) -> None:
        """Note that this node's link to `member` is up."""

    def link_broken(self, member: int, is_refused: bool) -> None:
        """Note that a link with `member` ended, in either direction. What was on it may be lost.

        If `is_refused`, the link broke and the member's port refuses another one: its process has died (S10). That call
        comes after one with False.
        """

    def on_welcome(self, welcome: Welcome) -> None:
        """Handle the welcome of a member that has a cluster. It lists the members that its sender knows (S1)."""

    def refused(self, member: int, refusal: Refusal) -> None:
        """Note that a member refused this node's hello. Called at every try."""

    def on_evidence(self, member: int, evidence: RollbackEvidence | None) -> None:
        """Handle what a member reported of the logs, in case this node's disk was rolled back (S1)."""

    def on_hello_refused(self, hello: Hello, refusal: Refusal) -> None:
        """Note that this node refused a member, though that is the process at the member's registered address."""

    def cluster_status(self, hello: Hello) -> ClusterStatus | None:
        """Return what the answer to a probe says of this node's cluster (S49)."""

    def on_hello(self, hello: Hello, key: bytes) -> None:
        """Note a hello before it is checked. `key` is that of the dialer's certificate."""

    def on_other_cluster(self, urls: Sequence[str]) -> None:
        """Note that a member of another cluster has called. `urls` are its peer URLs, by its own word."""

    def on_keyless(self, known: Member, key: bytes) -> None:
        """Note which key answers at the peer URL of a member that has none yet (S52)."""

    def on_unknown_key(self, hello: Hello | None, peer: str) -> None:
        """Note that a link was refused for its key. `hello` is None if this node has dialed."""

    def on_empty(self, known: Member, empty: Member) -> None:
        """Note that an empty node answered at the peer URL of a member, which was `known` before the hello (S32)."""

    def report_unreachable(self, member: int) -> None:
        """Note that a member was dialed, and did not answer."""


class ReplicatorOwner(Protocol):
    """What a replicator needs from `Peers`."""

    handler: PeerHandler
    log: Log
    clock: Callable[[], float]
    randomness: random.Random
    is_stopping: bool

    async def open(self, member: int, urls: Sequence[str], purpose: Purpose) -> tuple[Link, Welcome, str]:
        """Return a new link to `member`, its welcome and the URL. Raises `LinkFailed`."""


class Prober(Protocol):
    """Finds out which process answers at a peer URL. `Peers` does this."""

    async def probe(self, urls: Sequence[str], timeout_s: float) -> list[Welcome | Refusal]:
        """Probe every URL, and return the answers. Welcomes also go to `PeerHandler.on_welcome`."""

    async def find_responder(self, member: int) -> Responder | None:
        """Return the process that answers as `member` at its registered peer URLs, or None."""


class ReceivingNode(Protocol):
    """The node, as the receiver of a snapshot sees it."""

    @property
    def member_id(self) -> int:
        """This member's id."""

    @property
    def raft_term(self) -> int:
        """Raft's current term."""

    @property
    def applied_index(self) -> int:
        """The last entry that is applied here."""

    def snapshot_received(self, message: SnapshotReceived, done: Callable[[bool], None]) -> None:
        """Install a snapshot that is verified and staged beside the store. `StorePort.switch` switches to it.

        `done` is called once: with True when it has become the state, or False if it is of no use. Until then, no other
        is staged.
        """


class SnapshotNode(ReceivingNode, Protocol):
    """The node, as its snapshotter sees it."""

    @property
    def first_index(self) -> int:
        """The first entry that the log still holds. A snapshot is of use only if it reaches the entry before."""

    def snapshot_sent(self, member: int, index: int) -> None:
        """Note that `member` has installed a snapshot at `index`."""

    def snapshot_failed(self, member: int) -> None:
        """Note that `member` did not get the snapshot that it needs."""


class SnapshotLinkHandler(Protocol):
    """Serves links that bring a snapshot."""

    async def receive(self, link: Link, sender: int) -> None:
        """Receive a snapshot on a link whose hello is done. Return when that has ended."""


class CaFiles(Protocol):
    """Where a host keeps its CA. Each coroutine raises `ConfigError`."""

    @property
    def hint(self) -> str:
        """What the operator has to copy, because the node cannot write it."""

    async def read(self) -> CaState:
        """Return the state on the disk."""

    async def save(self, state: CaState) -> None:
        """Write a state, and then the node's certificate by it."""

    async def new_successor(self, state: CaState) -> tuple[str, str, str]:
        """Return the arguments of `CaState.begun`."""
