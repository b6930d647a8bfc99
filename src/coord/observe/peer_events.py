"""The part of the catalogue that is about other members: links, and snapshots on their way. See `events`."""

from __future__ import annotations

from typing import Final

from coord.observe.event_spec import Collector, Kind

INT, FLOAT, BOOL, TEXT, TEXTS, ID, IDS, KEY = Kind

PEER_EVENTS: Final = Collector()
_debug, _info, _warn, _error = PEER_EVENTS.debug, PEER_EVENTS.info, PEER_EVENTS.warn, PEER_EVENTS.error

# Links between members.
_info("peer.link.opened", "This node connected to a member.", member=ID, name=TEXT, url=TEXT, boot=INT)
_info("peer.link.accepted", "A member connected to this node.", member=ID, name=TEXT, peer=TEXT, boot=INT)
_warn(
    "peer.link.lost",
    "A connection with a member ended. This node had opened it (`out`), or the member had (`in`).",
    member=ID,
    name=TEXT,
    direction=TEXT,
    end=TEXT,
    reason=TEXT,
)
_warn(
    "peer.link.failed",
    "This node cannot connect to a member. It logs the first attempt, and later ones less and less often.",
    member=ID,
    name=TEXT,
    error=TEXT,
    is_refused=BOOL,
    attempts=INT,
    ms=FLOAT,
)
_warn(
    "peer.process.gone",
    "The process of a member has died: its connection broke, and its port refuses new ones.",
    member=ID,
    name=TEXT,
    error=TEXT,
)
_error(
    "peer.link.refused",
    "A member refused the connection of this node. `reason` says what to do.",
    member=ID,
    name=TEXT,
    code=TEXT,
    reason=TEXT,
)
_warn(
    "peer.hello.refused",
    "This node refused a connection at its peer port.",
    limited=True,
    peer=TEXT,
    member=ID,
    name=TEXT,
    code=TEXT,
    reason=TEXT,
)
_warn(
    "peer.member.copied",
    "Another process runs on a copy of this member's data directory, perhaps in a cloned virtual machine. This "
    "node refused it. Stop that process.",
    limited=True,
    address=TEXT,
    boot=INT,
)
_debug(
    "peer.hello.missing",
    "A connection to the peer port ended before the other side said who it is, as with a port check.",
    limited=True,
    peer=TEXT,
    reason=TEXT,
)
_warn(
    "peer.message.refused",
    "A member sent an invalid message, and this node closed the connection.",
    limited=True,
    member=ID,
    peer=TEXT,
    error=TEXT,
)
_warn(
    "peer.link.congested",
    "A member reads too slowly. This node dropped entries for it, and sends them again later.",
    limited=True,
    member=ID,
    name=TEXT,
    dropped=INT,
    buffered_bytes=INT,
)
_error(
    "peer.task.failed",
    "A bug in coord closed a connection between members. Please report it.",
    limited=True,
    member=ID,
    name=TEXT,
    error=TEXT,
)

_info("peer.listener.opened", "The node listens for other members.", url=TEXT)
_warn(
    "peer.listener.paused",
    "The node cannot accept connections of other members for a moment.",
    limited=True,
    url=TEXT,
    error=TEXT,
    ms=FLOAT,
)
_warn(
    "peer.connection.refused",
    "This node refused an HTTP request or connection at its peer port.",
    limited=True,
    peer=TEXT,
    status=INT,
    reason=TEXT,
)

# Snapshots on their way to other members.
_info("snapshot.file.started", "The member writes a snapshot of its data to a file, for a late member or a backup.")
_info(
    "snapshot.file.finished",
    "The snapshot file is complete. It has the data as it was after this entry.",
    index=INT,
    log_term=INT,
    bytes=INT,
    ms=FLOAT,
)
_warn("snapshot.file.failed", "The member could not write the snapshot.", error=TEXT)
_info(
    "snapshot.transfer.started",
    "This member sends a snapshot to a member that needs entries which the log no longer has.",
    member=ID,
    index=INT,
    bytes=INT,
)
_info(
    "snapshot.transfer.finished",
    "The other member has installed the snapshot.",
    member=ID,
    index=INT,
    bytes=INT,
    ms=FLOAT,
)
_warn(
    "snapshot.transfer.failed",
    "The other member did not get the snapshot. This member tries again.",
    member=ID,
    error=TEXT,
)
_info("snapshot.receipt.started", "This member receives a snapshot from the leader.", member=ID, index=INT, bytes=INT)
_info(
    "snapshot.receipt.finished",
    "The snapshot is complete, and its checksums are right.",
    member=ID,
    index=INT,
    bytes=INT,
    ms=FLOAT,
)
_warn("snapshot.receipt.refused", "This member refused a snapshot.", member=ID, index=INT, reason=TEXT)
_warn(
    "snapshot.receipt.failed", "This member could not receive or install a snapshot.", member=ID, index=INT, error=TEXT
)

# Backups by schedule.
_info("backup.file.started", "The member begins a backup by schedule.", directory=TEXT)
_info(
    "backup.file.finished",
    "The backup was read back, and has its name. It has all keys as they were at this revision.",
    file=TEXT,
    revision=INT,
    bytes=INT,
    ms=FLOAT,
)
_warn("backup.file.failed", "The member could not make a backup. It tries again within ten minutes.", error=TEXT)
_warn("backup.file.kept", "The new backup is good, but old ones could not be removed.", error=TEXT)
_warn(
    "backup.schedule.late",
    "A backup by schedule is late. The last one is `seconds` old, or -1 if there is none.",
    seconds=INT,
    reason=TEXT,
)
