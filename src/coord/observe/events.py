"""The catalogue of log events: every event that a node can log, its level, its fields and what it means.

Names are `area.object.verb` and stable: people search and alert by them, so an event is never renamed and a
field never changes its meaning. Every decision is an event (a role, a vote, a refusal, a slowness); what
happens for each request is a counter of `metrics` instead. Events that a client can cause at will are
*limited*: at most `LIMITED_PER_S` a second are written, and the next one says how many were left out.

Pure cores give events out as data, `(name, fields)`; they may add `term` and `role` to any event, as they
were at the moment of the decision. Everything else that a line carries is added by `log.Log`.
`docs/reference/events.md` is made from this catalogue.
"""

from __future__ import annotations

from typing import Any, Final

from coord.observe.event_spec import Collector, EventSpec, Kind
from coord.observe.peer_events import PEER_EVENTS
from coord.observe.raft_events import RAFT_EVENTS
from coord.observe.security_events import SECURITY_EVENTS
from coord.observe.upgrade_events import UPGRADE_EVENTS

INT, FLOAT, BOOL, TEXT, TEXTS, ID, IDS, KEY = Kind

_COLLECTED: Final = Collector()
_debug, _info, _warn, _error = _COLLECTED.debug, _COLLECTED.info, _COLLECTED.warn, _COLLECTED.error

# The process and the node.
_info("node.process.started", "The process starts.", version=TEXT, python=TEXT, pid=INT, data_dir=TEXT)
_warn(
    "node.descriptors.limited",
    "The process may open only few files, and so accepts fewer clients. Raise the limit (LimitNOFILE=, 'ulimit -n').",
    limit=INT,
    connections=INT,
)
_info("node.identity.created", "The node created its identity in an empty data directory.", member=ID, incarnation=ID)
_info(
    "node.identity.loaded",
    "The node read its identity from its data directory. `boot` counts its starts.",
    member=ID,
    incarnation=ID,
    boot=INT,
)
_info(
    "node.service.ready",
    "The node has replayed its log and opened its ports, and now serves clients. With `auth`, only users are let in.",
    client_urls=TEXTS,
    peer_urls=TEXTS,
    revision=INT,
    auth=BOOL,
    ms=FLOAT,
)
_error(
    "node.process.failed",
    "The node ends because of an error. systemd starts it again.",
    actor=TEXT,
    error=TEXT,
)
_warn("node.directory.busy", "A command works on the data directory. The node starts when it has ended.", reason=TEXT)
_info(
    "node.arrival.waiting",
    "The member wants to join a cluster, and asks its peers until one accepts it.",
    urls=TEXTS,
    reasons=TEXTS,
)
_info(
    "node.arrival.joined",
    "The member joins the cluster of its peers. It counts in no quorum until the cluster has registered it.",
    member=ID,
    cluster_id=ID,
    answered=ID,
)
_error(
    "node.addresses.taken",
    "A restored node waits, because other nodes at the addresses of its members have another cluster.",
    reason=TEXT,
)
_info("node.shutdown.started", "The node was asked to stop, and accepts no new requests.", reason=TEXT)
_warn(
    "node.shutdown.forced",
    "The shutdown was cut short. No acknowledged write is lost.",
    reason=TEXT,
)
_info("node.shutdown.finished", "All acknowledged writes are on disk, and the process ends.", ms=FLOAT)

_warn(
    "client.login.refused",
    "Somebody gave a wrong password, a token that has ended, or the name of a user that does not exist.",
    limited=True,
    peer=TEXT,
    user=TEXT,
    reason=TEXT,
)
_warn(
    "client.write.denied",
    "A client wants to write, but has not logged in, its login has ended, or its user lacks the right. With `--audit`, "
    "a missing right is logged as `client.change.made`.",
    limited=True,
    peer=TEXT,
    user=TEXT,
    reason=TEXT,
)
_warn(
    "client.read.denied",
    "A client was refused a read, a watch, or another request that is no write. It has not logged in, its login has "
    "ended, or its user lacks the right.",
    limited=True,
    peer=TEXT,
    user=TEXT,
    operation=TEXT,
    reason=TEXT,
)
_info(
    "client.change.made",
    "A client of this member has changed something, or was refused: `outcome` is `done`, or the reason. Logged with "
    "`--audit`. Members log only their own clients.",
    user=TEXT,
    peer=TEXT,
    operation=TEXT,
    keys=TEXTS,
    revision=INT,
    outcome=TEXT,
)
_info(
    "client.order.given",
    "A client of this member has asked to change the members, the leader or the cluster version, or to save a backup. "
    "Logged with `--audit`. If its user lacks the right, `client.read.denied` follows.",
    user=TEXT,
    peer=TEXT,
    operation=TEXT,
    asked=TEXTS,
)
_warn(
    "node.root.reset",
    "Somebody on this host ran 'coord auth reset-root'. `reason` says why root has no new password yet, if so.",
    reason=TEXT,
)
_info(
    "watch.stream.denied",
    "A watch ended, because its user has lost the right to read the keys, or the login has ended.",
    limited=True,
    watch=INT,
    reason=TEXT,
)

# Configuration and the log itself.
_info(
    "config.options.loaded",
    "Which settings were set by flags, by the environment and by the file. All others have their defaults.",
    flags=TEXTS,
    environment=TEXTS,
    file=TEXTS,
)
_warn(
    "config.variable.unrecognized",
    "An environment variable COORD_… is not a setting. Check its spelling.",
    name=TEXT,
)
_warn("config.flag.ignored", "A flag was given several times, and only its last value counts.", reason=TEXT)
_warn(
    "config.bind.exposed",
    "Other machines can reach this address without a certificate. Whoever does can read and write everything, unless "
    "the address is for clients and users count.",
    url=TEXT,
)
_warn("log.lines.dropped", "Nobody read stderr for a while, and this many log lines were lost.", lines=INT)
_warn("log.library.warned", "A Python library logged a warning or an error.", limited=True, library=TEXT, text=TEXT)

# The cluster.
_info("cluster.identity.created", "These members found a new cluster.", members=IDS)
_info(
    "cluster.member.added",
    "A member was added. It receives the log; a learner has no vote yet.",
    member=ID,
    name=TEXT,
    peer_urls=TEXTS,
    learner=BOOL,
)
_info(
    "cluster.member.published",
    "A member joined with this data directory, and counts from now on. Or its name or client URLs changed.",
    member=ID,
    name=TEXT,
    incarnation=ID,
    client_urls=TEXTS,
)
_info("cluster.member.promoted", "A learner has caught up, and has a vote from now on.", member=ID, name=TEXT)
_info("cluster.member.updated", "The peer URLs of a member changed.", member=ID, peer_urls=TEXTS)
_info("cluster.member.removed", "A member was removed. Its id is never used again.", member=ID, name=TEXT)
_warn("cluster.member.refused", "The cluster refused to change its members.", change=TEXT, reason=TEXT)

_warn(
    "cluster.leader.missing",
    "This member has had no leader, or none that confirms its reads, for an election timeout or longer. "
    "It cannot reach the members in `missing`. Repeated every 30 s.",
    ms=FLOAT,
    missing=TEXTS,
    reason=TEXT,
)

_error(
    "node.past.lost",
    "The disk of this member was put back to an older copy, which lacks acknowledged writes. The member has no "
    "vote until the others have a leader and accept it again.",
    reason=TEXT,
    former=ID,
    incarnation=ID,
)
_info(
    "node.past.regained",
    "The cluster has accepted this member again after its disk went back in time. The log brings it up to date.",
    incarnation=ID,
)
_warn(
    "node.past.needed",
    "Every voter answers, but there is no leader without the members whose disks went back in time. They vote again, "
    "and only for the longest log.",
    members=IDS,
)
_warn(
    "node.past.unwritten",
    "The disk is full, and the member could not save what it learned about the logs of other members.",
    error=TEXT,
)
_warn(
    "node.membership.ended",
    "This member was removed from the cluster. Its node ends, and its data directory cannot be used again.",
    member=ID,
    name=TEXT,
)

# The write-ahead log.
_info(
    "wal.log.recovered",
    "The node has read its log after a start.",
    segments=INT,
    first_index=INT,
    last_index=INT,
    commit=INT,
    vote=ID,
    ms=FLOAT,
)
_warn(
    "wal.tail.torn",
    "A crash interrupted the last write to the log. That write was never acknowledged, and the node erases it.",
    file=TEXT,
    offset=INT,
    bytes=INT,
)
_info("wal.segment.rolled", "The log continues in a new file.", segment=INT, index=INT)
_info(
    "wal.segment.released",
    "Old files of the log are no longer needed, and will be used again.",
    segments=INT,
    index=INT,
)
_warn(
    "wal.sync.slow",
    "The disk is slow: writing and syncing the log took this long, and writes had to wait.",
    limited=True,
    ms=FLOAT,
    bytes=INT,
    entries=INT,
)
_error("wal.sync.failed", "A sync of the log failed. What is on the disk is unknown, so the node ends.", error=TEXT)
_warn("wal.disk.full", "The disk is full. The log cannot grow, and writes wait.", limited=True, error=TEXT)

# Consensus.
# The state machine and its store.
_info("store.environment.opened", "The node opened its store.", applied=INT, size_bytes=INT, ms=FLOAT)
_info("store.state.loaded", "The index of all keys is in memory.", keys=INT, revision=INT, applied=INT, ms=FLOAT)
_warn(
    "store.flush.slow",
    "The disk is slow: writing applied changes to the store took this long.",
    limited=True,
    ms=FLOAT,
    overlay_bytes=INT,
)
_error("store.flush.failed", "The node could not write to its store, and ends.", error=TEXT)
_warn("store.disk.full", "The disk is full. Applied changes wait in memory.", limited=True, error=TEXT)
_info("store.compaction.started", "The member starts to remove the history up to this revision.", revision=INT)
_info(
    "store.compaction.finished",
    "The history is removed, and its space can be used again.",
    revision=INT,
    records=INT,
    ms=FLOAT,
)
_error(
    "apply.write.raised",
    "A bug in coord made a write fail. The write changed nothing on any member. Please report it.",
    limited=True,
    index=INT,
    position=INT,
    error=TEXT,
)
_warn(
    "archive.disk.failed",
    "The member cannot write to --archive-dir. It tries again, and entries wait in memory meanwhile.",
    error=TEXT,
)
_info("archive.disk.recovered", "The member can write to --archive-dir again.")
_warn(
    "archive.entries.missing",
    "The archive of this member has a gap. Only the archive of another member lets a restore go beyond it, or a backup "
    "from after it.",
    first_index=INT,
    last_index=INT,
    reason=TEXT,
)
_info("compaction.automatic.proposed", "The leader starts an automatic compaction.", mode=TEXT, revision=INT)
_warn(
    "alarm.state.raised",
    "The leader raised an alarm: the cluster refuses some writes.",
    alarm=TEXT,
    member=ID,
    reason=TEXT,
)
_warn(
    "alarm.disk.full",
    "The disk of a member is full. The others go on without it, if those with space are a quorum.",
    member=ID,
)
_info("alarm.disk.cleared", "The disk of a member has space again.", member=ID)
_info("alarm.state.cleared", "The leader cleared an alarm.", alarm=TEXT, member=ID, reason=TEXT)
_info(
    "state.check.passed",
    "All members that reported have the same data at this index. `silent` members did not report: they were away, "
    "or run a release that cannot.",
    index=INT,
    members=IDS,
    silent=IDS,
    ms=FLOAT,
)
_error(
    "state.check.failed",
    "The data of these members differs from that of the majority. Without a majority all are named. The CORRUPT "
    "alarm stops writes until you replace them and run 'coord alarm disarm'.",
    index=INT,
    members=IDS,
    silent=IDS,
    hashes=TEXTS,
)

# Snapshots between members.
_info(
    "snapshot.state.installed",
    "A snapshot replaced the data of this member.",
    index=INT,
    log_term=INT,
    revision=INT,
    ms=FLOAT,
)
_info(
    "snapshot.state.outdated",
    "A snapshot arrived, but this member no longer needs it.",
    index=INT,
    applied=INT,
)

# Leases and watches.
_info(
    "lease.clock.started",
    "This leader starts to count down all leases, from their full TTL or from the remaining time in a checkpoint.",
    leases=INT,
    checkpointed=INT,
)
_debug(
    "lease.checkpoint.proposed",
    "Leases missed a renewal. The leader saves their remaining time, so that a new leader can go on from there.",
    leases=INT,
)
_debug(
    "lease.checkpoint.cleared",
    "Leases were renewed after a checkpoint. The leader clears the checkpoint before it answers.",
    leases=INT,
)
_info("lease.batch.expired", "Leases expired. The leader proposes to delete their keys.", leases=INT)
_warn(
    "lease.clock.delayed",
    "The node did not run for a while. That time does not count against any lease.",
    limited=True,
    ms=FLOAT,
)
_warn(
    "watch.client.lagging",
    "A client reads too slowly. Its watches get their events from the history.",
    limited=True,
    watches=INT,
    revision=INT,
)
_warn(
    "watch.stream.canceled",
    "A watch ended, because a compaction removed the revisions that it needed next.",
    limited=True,
    watch=INT,
    compact_revision=INT,
)
_info(
    "watch.stream.ended",
    "The node ended all its watches, because it cannot serve them at the moment.",
    watches=INT,
    reason=TEXT,
)

# Clients.
_info("client.listener.opened", "The node listens for clients.", url=TEXT)
_warn(
    "client.listener.paused",
    "The node cannot accept connections of clients for a moment.",
    limited=True,
    url=TEXT,
    error=TEXT,
    ms=FLOAT,
)
_debug("client.connection.opened", "A client connected.", peer=TEXT, connections=INT)
_debug("client.connection.closed", "A client disconnected.", peer=TEXT, connections=INT, reason=TEXT)
_warn("client.connection.refused", "The node refused a connection.", limited=True, peer=TEXT, status=INT, reason=TEXT)
_warn(
    "client.connection.dropped",
    "The node closed the connection of a client that was silent or broke the protocol.",
    limited=True,
    peer=TEXT,
    reason=TEXT,
)
_error(
    "client.connection.failed",
    "A bug in coord closed a connection. Please report it.",
    limited=True,
    peer=TEXT,
    error=TEXT,
)
_warn("client.message.refused", "A client sent an invalid message.", limited=True, peer=TEXT, error=TEXT)
_debug("http.request.served", "The node answered a plain HTTP request.", peer=TEXT, path=TEXT, status=INT)
_warn("http.check.failed", "A health check failed.", limited=True, check=TEXT, reason=TEXT)

# The loop.
_warn("loop.turn.stalled", "One step blocked the main loop for this long.", limited=True, task=TEXT, ms=FLOAT)
_warn(
    "loop.wake.delayed",
    "The process did not run for a while: it was paused, or the processor was busy.",
    limited=True,
    ms=FLOAT,
)
_error(
    "loop.watchdog.withheld",
    "The node is stuck, and stops feeding the watchdog of systemd, which then restarts it.",
    limited=True,
    reason=TEXT,
)

_ALL: Final = [*_COLLECTED.specs, *RAFT_EVENTS.specs, *PEER_EVENTS.specs, *SECURITY_EVENTS.specs, *UPGRADE_EVENTS.specs]
CATALOGUE: Final[dict[str, EventSpec]] = {spec.name: spec for spec in _ALL}
"""Every event by its name."""
assert len(CATALOGUE) == len(_ALL)


class MalformedEventError(ValueError):
    """An event that is not in the catalogue, or whose fields are not as catalogued: a mistake in the code."""


_TYPES: Final[dict[Kind, tuple[type, ...]]] = {
    Kind.INT: (int,),
    Kind.FLOAT: (int, float),
    Kind.BOOL: (bool,),
    Kind.TEXT: (str, BaseException),
    Kind.TEXTS: (list, tuple),
    Kind.ID: (int,),
    Kind.IDS: (list, tuple),
    Kind.KEY: (bytes,),
}


def check_event(name: str, fields: dict[str, Any]) -> EventSpec:
    """Return the event's spec; raise `MalformedEventError` unless name, fields and types are as catalogued.

    `term` and `role` may be added to any event. Tests log through this, so that a mistake is found before a
    node runs into it.
    """
    spec = CATALOGUE.get(name)
    if spec is None:
        raise MalformedEventError(f"{name} is not in the catalogue of coord.observe.events")
    given = fields.keys() - {"term", "role"}
    if given != spec.fields.keys():
        odd = ", ".join(sorted(given ^ spec.fields.keys()))
        raise MalformedEventError(f"{name} has the fields {', '.join(spec.fields)}; missing or unknown: {odd}")
    for field, kind in spec.fields.items():
        value = fields[field]
        if value is None:
            continue
        if not isinstance(value, _TYPES[kind]) or (kind is not Kind.BOOL and isinstance(value, bool)):
            raise MalformedEventError(f"{name}: {field} is a {kind.value}, not {value!r}")
    return spec
