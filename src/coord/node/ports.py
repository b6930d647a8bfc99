"""The interfaces between the parts of a node, and between the node and its server.

All calls are plain functions on the loop, unless they say otherwise. They fill an inbox and return. `compose.py`
connects the parts.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import random
    from collections.abc import Iterable, Mapping, Sequence

    from coord.errors import ApiError
    from coord.mvcc.auth.store import Login
    from coord.node.identity.hello_check import BootId, Introduction, LocalView, Responder
    from coord.protocol.id_run import Ids
    from coord.protocol.peer.hello import Hello, Purpose, Refusal, Welcome
    from coord.protocol.peer.knowledge import Knowledge
    from coord.protocol.peer.messages import PeerMessage, SnapshotReceived
    from coord.store.data_directory import Identity, JoinMode
    from coord.store.peer_history import PeerHistory
    from coord.transport.link import Link
    from coord.types import Role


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
        """Tell whether so much waits to be sent that watches should use history."""


class ConnectedClient(Protocol):
    """A connection of a client."""

    program: str
    """What the client says of itself."""

    def logins(self) -> Iterable[Login]:
        """Return whose requests have come."""


class LoginsPort(Protocol):
    """What the server may know of users."""

    def admit(self, login: Login) -> None:
        """Raise `ApiError` if users count and this login does not, before a long request is decoded."""

    def has_password(self, name: str) -> bool:
        """Return True if there is such a user, and it is not one for certificates alone."""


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
        """True if only users are let in."""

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
        """Take a frame of writes. `decoded` is `body` decoded.

        The node checks each write, answers the refused ones and proposes the rest. Each write gets one reply, and a run
        of ids may get one for all.
        """

    def request(self, sink: Sink, request_id: int, method: int, timeout_ms: int, arguments: list[Any]) -> None:
        """Take any other request. One reply follows, except for CANCEL."""

    def verify_token(self, token: str, address: str) -> Login:
        """Return whom a token belongs to. Raises `ApiError`."""

    def forget(self, sink: Sink) -> None:
        """Drop the watches and waiting reads of a connection that has gone. Its writes go on."""

    def status(self) -> dict[str, Any]:
        """Return the fields of etcd's StatusResponse, for metrics and health checks."""

    def health(self) -> dict[str, ApiError | None]:
        """Return the checks behind /livez and /readyz: name -> None if it passed, else why not."""


class Log(Protocol):
    """Logs an event of the catalogue."""

    def __call__(self, event: str, /, **fields: Any) -> None:
        """Log `event`."""


class Refused(Protocol):
    """Learns that a request which is no write was refused."""

    def __call__(self, login: Login, method: int, error: ApiError, /) -> None:
        """Take who asked for what, and why it was refused."""


Job = Callable[[], Any]
Done = Callable[[BaseException | None], None]
"""Called on the loop when a job has ended, with its error or None."""


class Worker(Protocol):
    """Runs jobs one after the other, off the loop."""

    @property
    def is_quick(self) -> bool:
        """True if a short job might run at once, in its caller's place."""

    def submit(self, job: Job, done: Done, *, is_short: bool = False) -> None:
        """Run `job` on the worker, then `done` on the loop with the job's exception or None.

        A short job may be done when this returns.
        """

    def close(self) -> bool:
        """Finish what was submitted, and end. Return False if a job hangs on a disk that does not answer."""


class RaftLogPort(Protocol):
    """Raft's log, as the membership uses it."""

    @property
    def last_index(self) -> int:
        """The index of the last entry."""


class RaftPort(Protocol):
    """Raft, as the membership uses it; see `raft.core.Raft`."""

    @property
    def role(self) -> Role:
        """This member's role."""

    @property
    def term(self) -> int:
        """The current term."""

    @property
    def leader_id(self) -> int:
        """The leader, 0 if none is known."""

    @property
    def log(self) -> RaftLogPort:
        """The log."""

    def propose_configuration(self, data: bytes) -> tuple[int, int] | None:
        """Propose a configuration. Return the entry's (term, index), or None if it must wait (S12)."""

    def transfer(self, to: int = 0) -> int:
        """Begin to hand over the lead. Return the new leader, or 0 if that is impossible."""

    def progress(self) -> Mapping[int, tuple[int, bool, str]]:
        """Return (match, is active, stage) of the other members."""


class Network(Protocol):
    """The seam to sockets."""

    async def dial(self, url: str) -> Link:
        """Return a link with the subprotocol coord-peer.v1. Raises `LinkFailed`."""


class PeerHandler(Protocol):
    """The node, as its links see it. All calls are plain functions that fill inboxes and wake the loop."""

    def local_view(self) -> LocalView:
        """Return what a hello, or the answer to one, is checked against."""

    def hello(self, to: int, purpose: Purpose) -> Hello:
        """Return this node's hello to `to`, or to an unknown member if that is 0."""

    def remember_peer(self, member: int, incarnation: int, boot: int, nonce: int) -> None:
        """Make a member's identity durable before anything depends on it (S1). Blocks for one small write.

        Raises `DiskFullError`. Any other error of the disk ends the node.
        """

    def received(self, sender: int, messages: list[PeerMessage]) -> None:
        """Take a member's messages, in order."""

    def introduced(self, peer: Introduction) -> None:
        """Learn that a member said hello and was let in. Its messages follow."""

    def link_up(self, member: int) -> None:
        """Learn that this node's link to `member` is up."""

    def link_broken(self, member: int, is_refused: bool) -> None:
        """Learn that a link with `member` ended, in either direction. What was on it may be lost.

        If `is_refused`, the link broke and the member's port refuses another one: its process has died (S10). That call
        comes after one with False.
        """

    def on_welcome(self, welcome: Welcome) -> None:
        """Learn that a member of a cluster let this node in, and which members it knows (S1)."""

    def refused(self, member: int, refusal: Refusal) -> None:
        """Learn that a member does not let this node in. Called at every try."""

    def on_knowledge(self, member: int, knowledge: Knowledge | None) -> None:
        """Take what a member's hello said of logs that a disk may have forgotten (S1)."""

    def on_hello_refused(self, hello: Hello, refusal: Refusal) -> None:
        """Learn that this node refused a member, though that is the process at the member's registered address."""

    def report_unreachable(self, member: int) -> None:
        """Learn that a member was dialled, and cannot be asked now."""


class DialerOwner(Protocol):
    """What a dialer needs from `Peers`."""

    log: Log
    clock: Callable[[], float]
    randomness: random.Random

    async def open(self, member: int, urls: Sequence[str], purpose: Purpose) -> tuple[Link, Welcome, str]:
        """Return a new link to `member`, its welcome and the URL. Raises `LinkFailed`."""

    def link_up(self, member: int) -> None:
        """Learn that the link to `member` is up."""

    def link_broken(self, member: int, is_refused: bool) -> None:
        """Learn that the link ended or, if `is_refused`, that the member's process has died."""

    def refused(self, member: int, refusal: Refusal) -> None:
        """Learn that `member` does not let this node in."""

    def report_unreachable(self, member: int) -> None:
        """Learn that `member` was dialled without success."""


class ResponderFinder(Protocol):
    """Finds the process that is a member. `Peers` does this."""

    async def find_responder(self, member: int) -> Responder | None:
        """Return the process that answers as `member` at its registered peer URLs, or None."""


class Prober(Protocol):
    """Asks URLs who answers there. `Peers` does this."""

    async def probe(self, urls: Sequence[str], timeout_s: float) -> list[Welcome | Refusal]:
        """Ask every URL, and return the answers. Welcomes also go to `PeerHandler.on_welcome`."""


class Directory(Protocol):
    """The data directory, as it knows who this member and the others are."""

    identity: Identity

    @property
    def peers(self) -> Mapping[int, BootId]:
        """The incarnation, boot and nonce of each other member."""

    def decide(self, join_mode: JoinMode) -> None:
        """Make durable how this member entered its cluster."""

    def adopt(self, member: int) -> None:
        """Make durable which id this member was told."""

    def remember_peer(self, member: int, incarnation: int, boot: int, nonce: int) -> None:
        """Make durable who another member is."""


class PastKeeper(Protocol):
    """The data directory, as it remembers the members' past (S1)."""

    @property
    def history(self) -> PeerHistory:
        """What it remembers."""

    def remember_history(self, past: PeerHistory) -> None:
        """Make `past` durable. Blocks for one small write. Raises `DiskFullError`."""

    def begin_anew(self, incarnation: int) -> None:
        """Make durable that this directory goes on under a new incarnation. Raises `DiskFullError`."""


class VersionKeeper(Protocol):
    """The data directory, as it knows which releases may start on it."""

    def need(self, cluster_version: int) -> None:
        """Make durable which releases may start here. Blocks for one small write. Raises `DiskFullError`."""


class PeerMemory(PastKeeper, VersionKeeper, Protocol):
    """What the data directory remembers of the members (S1)."""

    @property
    def peers(self) -> Mapping[int, BootId]:
        """The incarnation, boot and nonce of each other member."""

    def remember_peer(self, member: int, incarnation: int, boot: int, nonce: int) -> None:
        """Make another member's identity durable. Blocks for one small write."""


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
        """Learn that `member` has installed a snapshot at `index`."""

    def snapshot_failed(self, member: int) -> None:
        """Learn that `member` did not get the snapshot that it needs."""


class SnapshotLinks(Protocol):
    """Opens links for snapshots. `Peers` does this."""

    async def open_snapshot_link(self, member: int) -> Link:
        """Return a separate link for a snapshot to `member`. Raises `LinkFailed`."""


class SnapshotTaker(Protocol):
    """Serves links that bring a snapshot."""

    async def receive(self, link: Link, sender: int) -> None:
        """Take a snapshot from a link whose hello is done. Return when that has ended."""
