"""The messages between members of a cluster. `frames` encodes and decodes them.

The first group is Raft's (thesis §3, §4, §6, §9.6). The second carries clients' requests to the leader (S14). Every
message names its sender and receiver, so that a link can refuse a message from another sender (S2).

Nobody changes a message. Yet those of each request are not frozen, because attrs would set each field by a call.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from attrs import define, frozen

VOTE_GRANTED: Final = ""
"""The `VoteReply.refusal` of a granted vote. Otherwise, it is the reason for the refusal, for the candidate's log."""


@frozen
class VoteRequest:
    """A candidate asks for a vote (thesis §3.4) or, with `is_pre`, whether it would get one (§9.6).

    The `term` of a pre-vote is the next one. `is_transfer` says that the leader asked for this election (§3.10), so a
    voter must not refuse because it hears a leader.
    """

    sender: int
    to: int
    term: int
    last_index: int
    last_term: int
    is_pre: bool = False
    is_transfer: bool = False


@frozen
class VoteReply:
    """The answer. `term` is that of the request if the vote is granted, and otherwise the voter's own."""

    sender: int
    to: int
    term: int
    is_pre: bool
    refusal: str = VOTE_GRANTED


@define(unsafe_hash=True)
class Append:
    """Entries after (`previous_index`, `previous_term`), with the leader's commit index (thesis §3.5).

    `entries` are `(index, term, data)`, without gaps.
    """

    sender: int
    to: int
    term: int
    previous_index: int
    previous_term: int
    commit: int
    entries: Sequence[tuple[int, int, bytes]]


@define(unsafe_hash=True)
class AppendReply:
    """The follower's log is durable and equal to the leader's up to `index`, unless `is_rejected`.

    A rejection repeats the request's `previous_index` as `index`. The hint is the highest index, with its term, at
    which the logs may agree (thesis §3.5).
    """

    sender: int
    to: int
    term: int
    index: int
    is_rejected: bool = False
    hint_index: int = 0
    hint_term: int = 0


@define(unsafe_hash=True)
class Heartbeat:
    """The leader is alive. `commit` is never above what the follower is known to hold.

    `round` is the newest ReadIndex round of the leader's term (thesis §6.4). The reply repeats it (S8).
    """

    sender: int
    to: int
    term: int
    commit: int
    round: int


@define(unsafe_hash=True)
class HeartbeatReply:
    """The follower heard round `round` of `term`, and follows.

    With `is_watched`, watches or reads there depend on its state, so it wants to hear of each commit at once.
    """

    sender: int
    to: int
    term: int
    round: int
    is_watched: bool


@define(unsafe_hash=True)
class ReadIndexRequest:
    """A follower asks for a read index (thesis §6.4). `round` is unique over all its boots (S8)."""

    sender: int
    to: int
    term: int
    round: int


@define(unsafe_hash=True)
class ReadIndexReply:
    """Round `round` is confirmed at `index`.

    With index 0, this member cannot confirm it, and the follower asks again.
    """

    sender: int
    to: int
    term: int
    round: int
    index: int


@frozen
class TimeoutNow:
    """The leader tells a voter to campaign at once (thesis §3.10)."""

    sender: int
    to: int
    term: int
    pins: bool | None = False
    """An operator has asked for this transfer. It is None from releases before 0.6, which do not say."""


@frozen
class SnapshotReceived:
    """A whole, checked snapshot from the leader is here as a file. This is never sent as a message.

    `index` and `log_term` are those of the snapshot. `term` was the leader's when it began to send.
    """

    sender: int
    to: int
    term: int
    index: int
    log_term: int


RaftMessage = (
    VoteRequest
    | VoteReply
    | Append
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | ReadIndexRequest
    | ReadIndexReply
    | TimeoutNow
    | SnapshotReceived
)


@define(unsafe_hash=True)
class Propose:
    """Entries of the sender's clients, for the leader to append (S14).

    `entries` are `(number, entry bytes)`. The number is also in the entry's header, and is unique over all boots.
    """

    sender: int
    to: int
    entries: Sequence[tuple[int, bytes]]


@define(unsafe_hash=True)
class Proposed:
    """The results of forwarded entries: `(number, term, index)`. Term and index are 0 if nothing was proposed.

    `leader` is the member to ask instead, or 0.
    """

    sender: int
    to: int
    results: Sequence[tuple[int, int, int]]
    leader: int


@frozen
class Call:
    """Any other request for the leader, such as a keep-alive or a change of members.

    `method` and `arguments` are those of coord.cddl's `request`. `user` is the client's, whom the sender has
    authenticated.
    """

    sender: int
    to: int
    id: int
    method: int
    timeout_ms: int
    arguments: list[Any]
    user: str = ""


@frozen
class CallReply:
    """The answer to the `Call` with this `id`: an encoded result, or an error `[code, text, details]`.

    With `is_unhandled`, the receiver did not lead, and did nothing.
    """

    sender: int
    to: int
    id: int
    result: bytes | None
    error: Sequence[Any] | None = None
    is_unhandled: bool = False


@frozen
class SpaceReport:
    """The disk space of the sender's store, for the leader (S16).

    `is_full` says that nothing more can be written there, whatever the quota is.
    """

    sender: int
    to: int
    in_use_bytes: int
    quota_bytes: int
    is_full: bool


@frozen
class HashReport:
    """Hashes of the sender's state after entry `index`, in the order of `coord.mvcc.state_hash.PARTS`.

    They are missing if a compaction or a snapshot came in between. The report goes only to the process that asked for
    it by a `HashRequest` in the log, because older releases do not know this message.
    """

    sender: int
    to: int
    index: int
    hashes: list[int]


@frozen
class BackupClaim:
    """The sender makes a scheduled backup or, without `is_under_way`, waits for its turn."""

    sender: int
    to: int
    is_under_way: bool


PeerMessage = RaftMessage | Propose | Proposed | Call | CallReply | SpaceReport | HashReport | BackupClaim
