"""The part of the catalogue that is about Raft. See `events`."""

from __future__ import annotations

from typing import Final

from coord.observe.event_spec import Collector, Kind

INT, FLOAT, BOOL, TEXT, TEXTS, ID, IDS, KEY = Kind

RAFT_EVENTS: Final = Collector()
_debug, _info, _warn, _error = RAFT_EVENTS.debug, RAFT_EVENTS.info, RAFT_EVENTS.warn, RAFT_EVENTS.error

_info(
    "raft.state.restored",
    "The member restored its Raft state after a start.",
    vote=ID,
    commit=INT,
    last_index=INT,
    applied=INT,
    voters=IDS,
)
_info(
    "raft.role.changed",
    "This member changed its role.",
    from_role=TEXT,
    to_role=TEXT,
    reason=TEXT,
)
_info("raft.term.advanced", "This member moved to a higher term.", from_term=INT, to_term=INT, peer=ID, reason=TEXT)
_info("raft.leader.found", "This member now follows this leader.", leader=ID)
_warn("raft.leader.lost", "This member lost its leader.", leader=ID, reason=TEXT)
_info(
    "raft.campaign.planned",
    "This member will start an election soon, without waiting for its election timeout. Voters of different rank "
    "start at different times.",
    reason=TEXT,
    rank=INT,
    ticks=INT,
)
_info(
    "raft.election.started",
    "This member starts an election. With `pre` it first asks whether it could win, which does not disturb a leader.",
    pre=BOOL,
    reason=TEXT,
    last_index=INT,
    last_term=INT,
    voters=IDS,
)
_info("raft.election.won", "This member won the election.", votes=INT, quorum=INT)
_info(
    "raft.election.lost",
    "This member can no longer win the election.",
    pre=BOOL,
    votes=INT,
    refusals=INT,
    quorum=INT,
)
_info("raft.election.postponed", "This member would start an election, but may not do so yet.", reason=TEXT)
_info("raft.vote.granted", "This member voted for a candidate.", pre=BOOL, candidate=ID, last_index=INT, last_term=INT)
_info("raft.vote.refused", "This member refused a candidate its vote.", pre=BOOL, candidate=ID, reason=TEXT)
_info(
    "raft.vote.received",
    "A voter answered this candidate.",
    pre=BOOL,
    voter=ID,
    granted=BOOL,
    reason=TEXT,
    votes=INT,
    quorum=INT,
)
_warn(
    "raft.quorum.lost",
    "The leader did not hear from a quorum for an election timeout, and steps down.",
    heard=IDS,
    quorum=INT,
)
_info(
    "raft.transfer.started",
    "The leader hands over to a member, as soon as that member has the whole log.",
    to=ID,
    match=INT,
    last_index=INT,
)
_warn(
    "raft.leader.stuck",
    "The disk of the leader has been busy with one write for too long, and the leader hands over.",
    ms=FLOAT,
)
_warn("raft.leader.full", "The disk of the leader is full, but other members have space. The leader hands over.")
_info("raft.transfer.finished", "The leader stepped down, because the other member started its election.", to=ID)
_warn("raft.transfer.failed", "The leader did not hand over.", to=ID, reason=TEXT)
_info(
    "raft.configuration.applied",
    "The voters or learners changed. While `outgoing` is not empty, a decision also needs a quorum of those voters. "
    "`blank` members have not joined yet.",
    voters=IDS,
    outgoing=IDS,
    learners=IDS,
    blank=IDS,
)
_warn("raft.configuration.refused", "The leader refused to change the members.", limited=True, reason=TEXT)
_info(
    "raft.peer.probing",
    "The leader looks for the last entry that it has in common with a follower.",
    peer=ID,
    match=INT,
    reason=TEXT,
)
_info(
    "raft.peer.replicating",
    "The log of a follower matches, and the leader sends it new entries at once.",
    peer=ID,
    match=INT,
)
_warn(
    "raft.peer.snapshot",
    "A follower needs entries that the leader's log no longer has. It gets a snapshot.",
    peer=ID,
    match=INT,
    first_index=INT,
)
_info(
    "raft.append.refused",
    "This member refused entries because earlier ones are missing from its log. The leader sends those first.",
    limited=True,
    peer=ID,
    index=INT,
    hint=INT,
)
_warn(
    "raft.log.truncated",
    "This member removed entries that were never committed. A new leader has others in their place.",
    first=INT,
    last=INT,
)
_info("raft.snapshot.accepted", "A snapshot replaces the log of this member.", peer=ID, index=INT, last_index=INT)
_info(
    "raft.snapshot.ignored",
    "This member ignored a snapshot, because its log has everything in it.",
    peer=ID,
    index=INT,
    committed=INT,
)
