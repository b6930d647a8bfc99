"""The catalogue of log events: every event that a node can log, its level, its fields and what it means.

Names are `area.object.verb`. People search and alert by them, so an event is never renamed and a field never changes
its meaning. Every decision is an event (a role, a vote, a refusal, a slow disk). What happens for each request is a
counter in `metrics` instead. Events that a client can cause at will are *limited*: at most `LIMITED_PER_S` a second are
written, and the next one says how many were suppressed. An event that repeats while a state lasts is in `CONDITIONS`.

Pure cores return events as data, `(name, fields)`. They may add `term` and `role` to any event, as they were at the
moment of the decision. `log.Log` adds the other fields of a line.

`docs/reference/events.md` is generated from this catalogue.
"""

from __future__ import annotations

from functools import partial
from math import inf
from typing import Any, Final

from coord.observe.event_spec import Condition, EventSpec, Kind, Level

CATALOGUE: Final[dict[str, EventSpec]] = {}
"""Every event by its name."""


def _add(level: Level, name: str, meaning: str, /, *, limited: bool = False, **fields: Kind) -> None:
    assert name not in CATALOGUE
    CATALOGUE[name] = EventSpec(name, level, meaning, fields, limited)


_debug, _info, _warn, _error = (partial(_add, level) for level in Level)
INT, FLOAT, BOOL, TEXT, TEXTS, ID, IDS, KEY = Kind

LOSS_FIELDS: Final[dict[str, Any]] = dict.fromkeys(("names", "locks", "awaited", "services", "emptied"), TEXTS) | {
    "unexamined": INT
}
"""The log fields that describe which locks and service instances were lost when the keys of a lease were deleted."""
TAKEN_FIELDS: Final[dict[str, Any]] = {
    "lease": ID,
    "holder": TEXT,
    "holder_user": TEXT,
    "holder_peer": TEXT,
    "ids_differ": BOOL,
} | LOSS_FIELDS
"""The log fields for locks or service instances that another client took away: `LOSS_FIELDS`, plus the lease and the
identity of the client that held them."""

# fmt: off

# The process, its settings and its log.
_info("node.process.started", "The process starts.", version=TEXT, python=TEXT, pid=INT, data_dir=TEXT)
_warn("node.descriptors.limited",
      "The process may open only few files, and so accepts fewer clients. Raise the limit (LimitNOFILE=, "
      "'ulimit -n').",
      limit=INT, connections=INT)
_info("node.identity.created", "The node created its identity in an empty data directory.", member=ID, incarnation=ID)
_info("node.identity.loaded", "The node read its identity from its data directory. `boot` counts its starts.",
      member=ID, incarnation=ID, boot=INT)
_info("node.downtime.measured",
      "The process before this one was last known to be alive this long ago. Its `state` was `starting`, `serving`, "
      "`stopping` or `failed`. It ended up to a second later, or five if the host lost power. If the host has booted "
      "since, `uptime_ms` says when.",
      boot=INT, ms=FLOAT, state=TEXT, cluster_id=ID, uptime_ms=FLOAT)
_info("node.state.changed",
      "The member has another state, such as `joining` or `serving`. A running member checks that once a second.",
      state=TEXT, before=TEXT)
_info("node.service.ready",
      "The node has replayed its log and opened its ports, and now serves clients. `auth` says whether "
      "authentication is enabled.",
      client_urls=TEXTS, peer_urls=TEXTS, revision=INT, auth=BOOL, ms=FLOAT)
_error("node.process.failed",
       "The node ends because of an error. systemd starts it again, unless a setting is wrong.",
       actor=TEXT, error=TEXT)
_warn("node.directory.busy", "A command works on the data directory. The node starts when it has ended.", reason=TEXT)
_error("node.directory.unusable",
       "The directory of a setting cannot be written, lacks its disk, or will be deleted. `reason` says what to do.",
       setting=TEXT, reason=TEXT)
_info("node.directory.usable", "The directory of this setting is good now.", setting=TEXT)
_info("node.arrival.waiting",
      "The member has an empty data directory, and asks its peers until it can join or found a cluster.",
      urls=TEXTS, reasons=TEXTS)
_info("node.arrival.founding", "Every initial member has answered as empty. They found a new cluster.", members=TEXTS)
_info("node.arrival.joined",
      "The member joins the cluster of its peers. It counts in no quorum until the cluster has registered it.",
      member=ID, cluster_id=ID, answered=ID)
_info("node.restore.started",
      "In a pod: all members are empty, so this one restores the backup of the value `restore`.", file=TEXT)
_warn("node.restore.finished", "The backup is restored. The container restarts, and then the other members join it.",
      file=TEXT, revision=INT, keys=INT, notes=TEXTS)
_error("node.restore.failed", "The backup cannot be restored. The member tries again when the file changes.",
       file=TEXT, reason=TEXT)
_info("node.directory.retired",
      "In a pod: the data of the removed member moves to `path`, so that the pod can join again.", path=TEXT)
_error("node.addresses.taken",
       "A restored node waits, because other nodes at the addresses of its members have another cluster.",
       reason=TEXT)
_warn("cluster.successor.met",
      "Another cluster runs at this peer URL. The new one was recovered or restored to replace the old one, so one of "
      "them stops. If this repeats, the one that must stop runs an old release, does not reach the other, or "
      "does not know its key: stop it yourself.",
      old=ID, new=ID, url=TEXT)
_error("node.cluster.stopped",
       "This member serves nobody, because another cluster has taken the place of its own. It keeps its data.",
       stopped=ID, chosen=ID, reason=TEXT, remedy=TEXT)
_info("node.cluster.restored", "The node starts for the first time on the data of a restore or a recovery.",
      revision=INT)
_warn("node.cluster.resumed", "This member's cluster was chosen after all. It serves again, and the other one stops.",
      stopped=ID, chosen=ID)
_info("node.shutdown.started", "The node was asked to stop, and accepts no new requests.", reason=TEXT)
_warn("node.shutdown.forced", "The shutdown was cut short. No acknowledged write is lost.", reason=TEXT)
_info("node.shutdown.finished", "All acknowledged writes are on disk, and the process ends.", ms=FLOAT)
_info("cluster.token.used", "A host has shown a valid join token, and gets the CA's key.",
      name=TEXT, url=TEXT, peer=TEXT)
_info("cluster.key.replaced", "The cluster signs logins with a new key, as after a removal or a restore.", index=INT)
_warn("cluster.learner.expired",
      "A join was not finished before its token expired, and the host is silent. The leader removes its learner.",
      member=ID, name=TEXT)
_warn("cluster.members.unsaved",
      "The node cannot write --members-file, so a restore would take old members. Let it write to that directory.",
      file=TEXT, reason=TEXT)
_warn("node.root.reset",
      "Somebody on this host ran 'coord auth reset-root'. `reason` says why root has no new password yet, if so.",
      reason=TEXT)
_error("node.past.lost",
       "The disk of this member was rolled back to an older copy, which lacks acknowledged writes. The member has no "
       "vote until the others have a leader and accept it again.",
       reason=TEXT, former=ID, incarnation=ID)
_info("node.past.regained",
      "The cluster has accepted this member again after a disk rollback. The log brings it up to date.",
      incarnation=ID)
_warn("node.past.needed",
      "Every voter answers, but there is no leader without the members whose disks were rolled back. They vote "
      "again, and only for the longest log.",
      members=IDS)
_warn("node.past.unwritten",
      "The disk is full, and the member could not save what it learned about the logs of other members.",
      error=TEXT)
_warn("node.membership.ended",
      "This member was removed from the cluster. Its node ends, and its data directory cannot be used again.",
      member=ID, name=TEXT)
_info("node.directory.needs", "Only this release of coord and later ones can start on the data directory from now on.",
      version=INT, release=TEXT)
_warn("node.directory.full",
      "The disk is full, and the node cannot record which releases may start on its data directory. Free some "
      "space outside that directory: until then 'coord upgrade finish' and 'coord upgrade lower' do not complete on "
      "this member.",
      error=TEXT)
_info("node.service.available",
      "Under `coord etcd`: the node serves linearizable reads. The line has the words that etcd logs then.", msg=TEXT)
_info("node.directory.flat",
      "Under `coord etcd`: this directory keeps its data outside `member/`. To remove `member/` wipes nothing here.",
      data_dir=TEXT)
_info("node.conversion.started", "`coord etcd` converts what `etcdutl snapshot restore` has made.", file=TEXT)
_info("node.conversion.finished",
      "The restored data are converted. They are served when most of these members run with the same `backup`.",
      backup=TEXT, keys=INT, revision=INT, members=TEXTS)
_warn("node.fencing.uncertain",
      "A restore by etcd's tools, or --force-new-cluster, has raised the revision by a fixed jump. If another restore "
      "or recovery came after this data was saved, fencing tokens have fallen. Then stop all holders of locks, and set "
      "the tokens that your databases store to 0.",
      revision=INT)
_warn("node.cluster.forced",
      "--force-new-cluster has made this member a cluster of its own. Writes that only the dropped members had are "
      "lost. Take the flag out, and add members with empty data directories.",
      dropped=TEXTS, notes=TEXTS)
_info("config.options.loaded",
      "Which settings were set by flags, by the environment and by the file. All others have their defaults.",
      flags=TEXTS, environment=TEXTS, file=TEXTS)
_warn("config.variable.unrecognized",
      "An environment variable, or a key in etcd's YAML file, is not a setting of this command. Check its spelling.",
      name=TEXT)
_warn("config.variables.ignored",
      "Variables ETCD_… are set, and this node does not read them. `coord etcd` does, unless it has a --config-file.",
      names=TEXTS)
_info("config.settings.ignored", "These settings of etcd were accepted, and have no effect here.", names=TEXTS)
_info("http.listener.opened", "The node serves health checks and metrics at this URL.", url=TEXT)
_warn("config.unit.assumed", "A duration is a number without a unit. Check what it means, and add one: 30s, 12h or 1d.",
      name=TEXT, given=TEXT, means=TEXT)
_warn("config.flag.ignored", "A flag does not count, because something else overrides it.", reason=TEXT)
_info("config.reload.finished", "After SIGHUP, the node has read its settings again, and checks its certificates.",
      log_level=TEXT)
_error("config.reload.failed",
       "After SIGHUP, the node found wrong settings, and goes on with the old ones. Correct them before a restart.",
       error=TEXT)
_warn("config.restart.needed",
      "These settings have changed. Restart the node to apply them, but only one member at a time, and while the "
      "others are healthy.", names=TEXTS)
_warn("config.url.unserved",
      "The node advertises a URL that it does not serve. Unless a proxy passes it on, whoever finds the node by the "
      "list of members cannot reach it.",
      url=TEXT, reason=TEXT)
_warn("config.bind.exposed",
      "Other machines can reach this address without a certificate. Whoever does can read and write everything, "
      "unless the address is for clients and authentication is enabled.",
      url=TEXT)
_warn("log.lines.dropped", "Nobody read stderr for a while, and this many log lines were lost.", lines=INT)
_warn("log.file.failed",
      "The node cannot save its events in its data directory. It goes on, and tries again. After a restart, "
      "`coord explain` may need its log.",
      error=TEXT)
_warn("authors.file.failed",
      "The node cannot read or write its record of authors, `store/authors` in its data directory. It goes on, and "
      "tries again. `coord history` may not know who made some changes.",
      error=TEXT)
_warn("log.condition.ended",
      "The `condition` that began in line `began_seq` is over, since `quiet_ms`. Its event came `count` times in "
      "`lasted_ms`, and these took `total_ms` together. `ended_by` is `quiet`, `event`, `worse` or `shutdown`. The "
      "line has the level of that event, and the fields of its longest or last repeat.",
      condition=TEXT, began_seq=INT, count=INT, lasted_ms=FLOAT, total_ms=FLOAT, quiet_ms=FLOAT, ended_by=TEXT)
_warn("log.library.warned", "A Python library logged a warning or an error.", limited=True, library=TEXT, text=TEXT)
_warn("loop.turn.stalled",
      "One step blocked the main loop for this long. The main `cause` is `work`, `disk`, or `processor` if it got "
      "none. `was_stopped` means by a signal.",
      task=TEXT, ms=FLOAT, cause=TEXT, cpu_ms=FLOAT, disk_ms=FLOAT, was_stopped=BOOL)
_warn("loop.wake.delayed",
      "A tick came this late, so the process stalled at least as long. The fields are those of `loop.turn.stalled`.",
      ms=FLOAT, cause=TEXT, cpu_ms=FLOAT, disk_ms=FLOAT, was_stopped=BOOL)
_warn("node.clock.jumped",
      "The host's clock was set `ahead` or `back` by this time. Leases and elections do not depend on it.",
      direction=TEXT, ms=FLOAT)
_warn("node.load.high",
      "Clients have kept the main loop busy for seconds. `requests` counts those of a second, and `clients` made most. "
      "If costly requests took half of the time, `client` took most of that: `client_percent` of all the time, mainly "
      "with this `operation` on this `prefix`.",
      busy_percent=INT, requests=INT, clients=TEXTS, client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, prefix=KEY,
      client_percent=INT)
_error("loop.watchdog.withheld",
       "The node is stuck, and stops feeding the watchdog of systemd, which then restarts it.",
       reason=TEXT)

# The cluster and its members.
_info("cluster.identity.created", "These members bootstrap a new cluster.", members=IDS)
_info("cluster.member.added", "A member was added. It receives the log; a learner has no vote yet.",
      member=ID, name=TEXT, peer_urls=TEXTS, learner=BOOL)
_info("cluster.member.published",
      "A member joined with this data directory, and counts from now on. Or its name or client URLs changed.",
      member=ID, name=TEXT, incarnation=ID, client_urls=TEXTS)
_info("cluster.member.promoted", "A learner has caught up, and has a vote from now on.", member=ID, name=TEXT)
_info("cluster.member.updated", "The peer URLs of a member changed.", member=ID, peer_urls=TEXTS)
_info("cluster.member.removed", "A member was removed. Its id is never used again.", member=ID, name=TEXT)
_warn("cluster.member.emptied",
      "A member answers with an empty data directory. The leader removes it, and adds the node as a learner with a new "
      "id (`--auto-rejoin`).",
      member=ID, name=TEXT)
_warn("cluster.member.refused", "The cluster refused to change its members.", change=TEXT, reason=TEXT)
_info("node.tasks.listed", "After SIGUSR1: `count` tasks have this name and parent, and wait at this place.",
      name=TEXT, parent=TEXT, waits=TEXT, count=INT)
_warn("node.service.suspended",
      "This member has a leader, but is not current. It ends its watches and lock waits, so that their clients go to "
      "other members.",
      reason=TEXT)
_warn("node.disk.stuck", "A write to the disk has taken this long, and has not ended.", file=TEXT, ms=FLOAT)
_warn("cluster.leader.missing",
      "This member has had no leader, or none that confirms its reads, for an election timeout or longer. It cannot "
      "reach the members in `missing`.",
      ms=FLOAT, missing=TEXTS, reason=TEXT)
_info("cluster.version.changed",
      "The cluster version changed. Members may write the formats of this release from now on, and older releases "
      "are refused.",
      version=INT, before=INT, release=TEXT)
_warn("cluster.version.refused",
      "The upgrade could not finish by itself. The next attempt is after another `--finish-upgrade-after`.",
      reason=TEXT)

# Raft.
_info("raft.state.restored", "The member restored its Raft state after a start.",
      vote=ID, commit=INT, last_index=INT, applied=INT, voters=IDS)
_info("raft.role.changed", "This member changed its role.", from_role=TEXT, to_role=TEXT, reason=TEXT)
_info("raft.term.advanced", "This member moved to a higher term.", from_term=INT, to_term=INT, peer=ID, reason=TEXT)
_info("raft.leader.found", "This member now follows this leader.", leader=ID)
_info("raft.leader.suspected", "The leader is silent. This member asks the other voters whether they miss it too.",
      leader=ID, ticks=INT)
_info("raft.suspicion.suspended",
      "A leader was replaced, and came back within the election timeout. For the next 600 election timeouts, this "
      "member suspects no leader early. If that happens often, raise --suspicion-timeout.",
      leader=ID)
_warn("raft.leader.lost", "This member lost its leader.", leader=ID, reason=TEXT)
_info("raft.campaign.planned",
      "This member will start a fast election, without waiting for its election timeout. Voters of different rank "
      "start at different times.",
      reason=TEXT, rank=INT, ticks=INT)
_info("raft.election.started",
      "This member starts an election. With `pre` it is a pre-vote: it only asks whether it could win, which does "
      "not disturb a leader.",
      pre=BOOL, reason=TEXT, last_index=INT, last_term=INT, voters=IDS)
_info("raft.election.won", "This member won the election.", votes=INT, quorum=INT)
_info("raft.election.lost", "This member can no longer win the election.",
      pre=BOOL, votes=INT, refusals=INT, quorum=INT)
_info("raft.election.postponed", "This member would start an election, but may not do so yet.", reason=TEXT)
_info("raft.vote.granted", "This member voted for a candidate.", pre=BOOL, candidate=ID, last_index=INT, last_term=INT)
_info("raft.vote.refused", "This member refused a candidate its vote.", pre=BOOL, candidate=ID, reason=TEXT)
_info("raft.vote.received", "A voter answered this candidate.",
      pre=BOOL, voter=ID, granted=BOOL, reason=TEXT, votes=INT, quorum=INT)
_warn("raft.quorum.lost", "The leader did not hear from a quorum for an election timeout, and steps down.",
      heard=IDS, quorum=INT)
_info("raft.transfer.started", "The leader transfers leadership to a member, as soon as that member has the whole log.",
      to=ID, match=INT, last_index=INT)
_warn("raft.leader.stuck",
      "The disk of the leader has been busy with one write for too long, and the leader transfers leadership.",
      ms=FLOAT)
_warn("raft.leader.full",
      "The disk of the leader is full, but other members have space. The leader transfers leadership.")
_info("raft.leader.far",
      "The leader transfers leadership to a voter with a much shorter round trip to a quorum: `to_ms` against `ms`.",
      to=ID, ms=FLOAT, to_ms=FLOAT)
_info("raft.transfer.finished", "The leader stepped down, because the other member started its election.", to=ID)
_warn("raft.transfer.failed", "The leadership transfer failed.", to=ID, reason=TEXT)
_info("raft.configuration.applied",
      "The voters or learners changed. While `outgoing` is not empty, a decision also needs a quorum of those "
      "voters. `blank` members have not joined yet.",
      voters=IDS, outgoing=IDS, learners=IDS, blank=IDS)
_warn("raft.configuration.refused", "The leader refused to change the members.", limited=True, reason=TEXT)
_info("raft.peer.probing", "The leader looks for the last entry that it has in common with a follower.",
      peer=ID, match=INT, reason=TEXT)
_info("raft.peer.replicating", "The log of a follower matches, and the leader sends it new entries at once.",
      peer=ID, match=INT)
_warn("raft.peer.snapshot", "A follower needs entries that the leader's log no longer has. It gets a snapshot.",
      peer=ID, match=INT, first_index=INT)
_info("raft.append.refused",
      "This member refused entries because earlier ones are missing from its log. The leader sends those first.",
      limited=True, peer=ID, index=INT, hint=INT)
_warn("raft.log.truncated",
      "This member removed entries that were never committed. A new leader has others in their place.",
      first=INT, last=INT)
_info("raft.snapshot.accepted", "A snapshot replaces the log of this member.", peer=ID, index=INT, last_index=INT)
_info("raft.snapshot.ignored", "This member ignored a snapshot, because its log has everything in it.",
      peer=ID, index=INT, committed=INT)

# Links between members.
_info("peer.link.opened", "This node connected to a member.", member=ID, name=TEXT, url=TEXT, boot=INT)
_info("peer.link.accepted", "A member connected to this node.", member=ID, name=TEXT, peer=TEXT, boot=INT)
_info("peer.distance.measured", "The least recent round trip to a member has changed by 20 ms or more.",
      member=ID, name=TEXT, ms=FLOAT)
_warn("peer.link.lost", "A connection with a member ended. This node had opened it (`out`), or the member had (`in`).",
      member=ID, name=TEXT, direction=TEXT, end=TEXT, reason=TEXT, silent_ms=FLOAT)
_warn("peer.link.failed",
      "This node cannot connect to a member. With "
      "`is_unanswered`, the host accepted the connection but no process answered, as when that is paused.",
      member=ID, name=TEXT, error=TEXT, is_refused=BOOL, is_unanswered=BOOL, attempts=INT, ms=FLOAT)
_warn("peer.process.gone", "The process of a member has died: its connection broke, and its port refuses new ones.",
      member=ID, name=TEXT, error=TEXT)
_error("peer.link.refused", "A member refused the connection of this node. `reason` says what to do.",
       member=ID, name=TEXT, code=TEXT, reason=TEXT)
_warn("peer.hello.refused", "This node refused a connection at its peer port.",
      peer=TEXT, member=ID, name=TEXT, code=TEXT, reason=TEXT)
_info("peer.member.moved",
      "A member has answered with its registered key at a new address, and no longer at the known one. This node dials "
      "it there, and the leader puts the address into the log.",
      member=ID, name=TEXT, url=TEXT)
_warn("peer.member.copied",
      "Another process runs on a copy of this member's data directory, perhaps in a cloned virtual machine. This "
      "node refused it. Stop that process.",
      address=TEXT, boot=INT)
_debug("peer.hello.missing",
       "A connection to the peer port ended before the other side said who it is, as with a port check.",
       limited=True, peer=TEXT, reason=TEXT)
_warn("peer.message.refused", "A member sent an invalid message, and this node closed the connection.",
      limited=True, member=ID, peer=TEXT, error=TEXT)
_warn("peer.link.congested", "A member reads too slowly. This node dropped entries for it, and sends them again later.",
      member=ID, name=TEXT, dropped=INT, buffered_bytes=INT)
_error("peer.task.failed", "A bug in coord closed a connection between members. Please report it.",
       limited=True, member=ID, name=TEXT, error=TEXT)
_info("peer.listener.opened", "The node listens for other members.", url=TEXT)
_warn("peer.lookup.failed",
      "The name server gave no address for a member in time, so the node dials the last known ones. Check DNS.",
      host=TEXT, addresses=TEXTS, reason=TEXT)
_warn("peer.addresses.unsaved",
      "The node cannot save the members' IP addresses in its data directory. After a restart it needs DNS.",
      reason=TEXT)
_warn("peer.listener.paused", "The node cannot accept connections of other members for a moment.",
      url=TEXT, error=TEXT, ms=FLOAT)
_warn("peer.connection.refused", "This node refused an HTTP request or connection at its peer port.",
      peer=TEXT, status=INT, reason=TEXT)

# The write-ahead log and its archive.
_info("wal.log.recovered", "The node has read its log after a start.",
      segments=INT, first_index=INT, last_index=INT, commit=INT, vote=ID, ms=FLOAT)
_warn("wal.tail.torn",
      "A crash interrupted the last write to the log. That write was never acknowledged, and the node erases it.",
      file=TEXT, offset=INT, bytes=INT)
_info("wal.segment.rolled", "The log continues in a new file.", segment=INT, index=INT)
_info("wal.segment.released", "Old files of the log are no longer needed, and will be used again.",
      segments=INT, index=INT)
_warn("wal.sync.slow", "The disk is slow: writing and syncing the log took this long, and writes had to wait.",
      ms=FLOAT, bytes=INT, entries=INT)
_error("wal.sync.failed", "A sync of the log failed. What is on the disk is unknown, so the node ends.", error=TEXT)
_warn("wal.disk.full", "The disk is full. The log cannot grow, and writes wait.", error=TEXT)
_warn("archive.disk.failed",
      "The member cannot write to --archive-dir. It tries again, and entries wait in memory meanwhile.",
      error=TEXT)
_info("archive.disk.recovered", "The member can write to --archive-dir again.")
_warn("archive.entries.missing",
      "The archive of this member has a gap. Only the archive of another member lets a restore go beyond it, or a "
      "backup from after it.",
      first_index=INT, last_index=INT, reason=TEXT)

# The store, compaction, alarms and hash checks.
_info("store.environment.opened", "The node opened its store.", applied=INT, size_bytes=INT, ms=FLOAT)
_info("store.state.loaded", "The index of all keys is in memory.", keys=INT, revision=INT, applied=INT, ms=FLOAT)
_warn("store.flush.slow", "The disk is slow: writing applied changes to the store took this long.",
      ms=FLOAT, overlay_bytes=INT)
_error("store.flush.failed", "The node could not write to its store, and ends.", error=TEXT)
_warn("store.disk.full", "The disk is full. Applied changes wait in memory.", error=TEXT)
_info("store.compaction.started", "The member starts to remove the history up to this revision.", revision=INT)
_info("store.compaction.finished", "The history is removed, and its space can be used again.",
      revision=INT, records=INT, ms=FLOAT)
_info("store.repack.finished", "The member has replaced its store by a copy without the gaps of removed data.",
      before_bytes=INT, in_use_bytes=INT, ms=FLOAT)
_warn("store.repack.failed", "The member could not repack its store, so gaps still count against the quota.",
      error=TEXT)
_error("apply.write.raised",
       "A bug in coord made a write fail. The write changed nothing on any member. Please report it.",
       limited=True, index=INT, position=INT, error=TEXT)
_info("compaction.automatic.proposed", "The leader starts an automatic compaction.", mode=TEXT, revision=INT)
_warn("compaction.history.dropped",
      "A store is near its quota, so the history up to this revision was compacted before its retention had passed. "
      "The revision was `age_ms` old. Write less, or raise the quota.",
      revision=INT, age_ms=FLOAT, retention_ms=FLOAT, retention_revisions=INT)
_warn("compaction.history.filled",
      "History was compacted early, and `percent` of the newest bytes in the store are of keys that these users write. "
      "Limit them with `coord user limit NAME --write-bytes`.",
      users=TEXTS, percent=INT)
_warn("alarm.state.raised", "The leader raised an alarm: the cluster refuses some writes.",
      alarm=TEXT, member=ID, reason=TEXT)
_warn("alarm.disk.full", "The disk of a member is full. The others go on without it, if those with space are a quorum.",
      member=ID)
_info("alarm.disk.cleared", "The disk of a member has space again.", member=ID)
_info("alarm.state.cleared", "The leader cleared an alarm.", alarm=TEXT, member=ID, reason=TEXT)
_info("alarm.space.applied",
      "The NOSPACE alarms have changed, by the leader or by a client. They are on for these `members` now.",
      members=IDS)
_warn("alarm.corruption.applied",
      "The CORRUPT alarms have changed, by the leader or by a client. They are on for these `members` now.",
      members=IDS)
_info("state.check.passed",
      "All members that reported have the same data at this index. `silent` members did not report: they were down, "
      "or run a release that cannot.",
      index=INT, members=IDS, silent=IDS, ms=FLOAT)
_warn("state.check.interrupted",
      "The members' data was not compared, because compactions interrupted each try. If this repeats, compact less "
      "often.",
      index=INT)
_error("state.check.failed",
       "The data of these members differs from that of the majority. Without a majority all are named. The CORRUPT "
       "alarm stops writes until you replace those that are wrong and run 'coord alarm disarm'. If all are named, "
       "first find out which is right, keep that one, and replace the others.",
       index=INT, members=IDS, silent=IDS, hashes=TEXTS)

# Snapshots and scheduled backups.
_info("snapshot.state.installed", "A snapshot replaced the data of this member.",
      index=INT, log_term=INT, revision=INT, ms=FLOAT)
_info("snapshot.state.outdated", "A snapshot arrived, but this member no longer needs it.", index=INT, applied=INT)
_info("snapshot.file.started", "The member writes a snapshot of its data to a file, for a lagging member or a backup.")
_info("snapshot.file.finished", "The snapshot file is complete. It has the data as it was after this entry.",
      index=INT, log_term=INT, bytes=INT, ms=FLOAT)
_warn("snapshot.file.failed", "The member could not write the snapshot.", error=TEXT)
_info("snapshot.transfer.started",
      "This member sends a snapshot to a member that needs entries which the log no longer has.",
      member=ID, index=INT, bytes=INT)
_info("snapshot.transfer.finished", "The other member has installed the snapshot.",
      member=ID, index=INT, bytes=INT, ms=FLOAT)
_warn("snapshot.transfer.failed", "The other member did not get the snapshot. This member tries again.",
      member=ID, error=TEXT)
_info("snapshot.receipt.started", "This member receives a snapshot from the leader.", member=ID, index=INT, bytes=INT)
_info("snapshot.receipt.finished", "The snapshot is complete, and its checksums are right.",
      member=ID, index=INT, bytes=INT, ms=FLOAT)
_warn("snapshot.receipt.refused", "This member refused a snapshot.", member=ID, index=INT, reason=TEXT)
_warn("snapshot.receipt.failed", "This member could not receive or install a snapshot.",
      member=ID, index=INT, error=TEXT)
_info("backup.file.started", "The member begins a scheduled backup.", directory=TEXT)
_info("backup.file.finished",
      "The backup was read back, and has its name. It has all keys as they were at this revision.",
      file=TEXT, revision=INT, bytes=INT, ms=FLOAT)
_warn("backup.file.failed", "The member could not make a backup. It tries again within ten minutes.", error=TEXT)
_warn("backup.file.kept", "The new backup is good, but old ones could not be removed.", error=TEXT)
_info("backup.file.pruned", "Old backups can be removed again.")
_warn("backup.schedule.late", "A scheduled backup is late. The last one is `seconds` old, or -1 if there is none.",
      seconds=INT, reason=TEXT)

# Leases and watches.
_info("lease.clock.started",
      "This leader starts to count down all leases, from their full TTL or from the remaining time in a checkpoint.",
      leases=INT, checkpointed=INT)
_debug("lease.checkpoint.proposed",
       "Leases missed a renewal. The leader saves their remaining time, so that a new leader can go on from there.",
       leases=INT)
_debug("lease.checkpoint.cleared",
       "Leases were renewed after a checkpoint. The leader clears the checkpoint before it answers.",
       leases=INT)
_info("lease.holder.expired",
      "A lease expired, with the `locks` that it held and those that it `awaited`. The lease was not renewed for "
      "`silent_ms`, a time that is counted from the last `renewal`, or is a lower bound: "
      "from this leader's `election`, or from a "
      "`checkpoint` of the leader before. The leader itself stalled for `stalled_ms` of it. Of very many locks, some "
      "stay `unexamined`, and are in neither list. `services` have lost an instance, and those in `emptied` their "
      "last one. `names` has all that it held, as programs call it. `was_renewed` says whether this leader has ever "
      "renewed the lease.",
      lease=ID, client=TEXT, user=TEXT, peer=TEXT, ttl_s=INT, silent_ms=FLOAT, counted_from=TEXT, stalled_ms=FLOAT,
      was_renewed=BOOL, **LOSS_FIELDS, keys=INT)
_warn("lease.mass.expired", "More leases expired than are logged one by one. `holders` of them held locks.",
      leases=INT, holders=INT, **LOSS_FIELDS, clients=TEXTS, silent_ms=FLOAT, counted_from=TEXT)
_info("lease.batch.expired", "Leases expired. The leader proposes to delete their keys.", leases=INT)
_info("lease.connection.closed",
      "A connection closed while the node was not stopping. Each of the `leases` was renewed over that connection, or "
      "was granted over it and has a lock or an instance. The leases still live, and the client may have reconnected. "
      "`user` is given if the leases are those of a user of that connection.",
      client=TEXT, user=TEXT, peer=TEXT, leases=IDS)
_warn("lease.clock.delayed", "The node did not run for a while. That time does not count against any lease.",
      ms=FLOAT)
_info("watch.stream.denied",
      "A watch ended, because its user has lost the permission to read the keys, or its token is no longer valid.",
      limited=True, watch=INT, peer=TEXT, user=TEXT, code=TEXT, reason=TEXT)
_warn("watch.client.lagging",
      "A client reads too slowly. Its watchers are unsynced, and get their events from the history.",
      client=TEXT, user=TEXT, peer=TEXT, watches=INT, revision=INT)
_warn("watch.stream.canceled", "A watch ended, because a compaction removed the revisions that it needed next.",
      limited=True, watch=INT, compact_revision=INT)
_info("watch.stream.ended", "The node ended all its watches, because it cannot serve them at the moment.",
      watches=INT, reason=TEXT)

# Clients, authentication and TLS.
_warn("client.login.refused",
      "Somebody gave a wrong password, an expired token, or the name of a user that does not exist.",
      limited=True, peer=TEXT, user=TEXT, reason=TEXT)
_warn("client.write.denied",
      "A client wants to write, but has not logged in, its token has expired, or its user lacks the permission. "
      "With `--audit`, a missing permission is also logged as `client.change.made`.",
      limited=True, peer=TEXT, user=TEXT, code=TEXT, reason=TEXT)
_warn("client.read.denied",
      "A client was refused a read, a watch, or another request that is no write. It has not logged in, its token "
      "has expired, or its user lacks the permission. A renewal of `leases` is also logged if a limit refuses it. "
      "`key_lease` is the hexadecimal number at the end of the key, if any. For the key of a lock, that is its lease.",
      limited=True, peer=TEXT, user=TEXT, operation=TEXT, code=TEXT, reason=TEXT, client=TEXT, leases=IDS,
      key_lease=ID)
_info("client.call.failed",
      "A call of etcd's API failed. Its client got etcd's text, `error`. Few clients show the details, which have the "
      "`reason`.",
      peer=TEXT, error=TEXT, reason=TEXT)
_info("client.change.made",
      "A client of this member has changed something, or was refused: `outcome` is `done`, or the reason. Logged "
      "with `--audit`, and always for `coord locks break`. Members log only their own clients. For a transaction, "
      "`branch` is `success` or `failure`, and `keys` are those that this branch writes. `detail` names a lease, an "
      "alarm, or the like. With `no_key_changed`, the `revision` is that of an earlier write. `lock` is the key of a "
      "lock that was broken. The line of a break also has the fields of `client.lease.revoked`.",
      user=TEXT, peer=TEXT, operation=TEXT, keys=TEXTS, revision=INT, outcome=TEXT, branch=TEXT, detail=TEXT, lock=TEXT,
      client=TEXT, no_key_changed=BOOL, **TAKEN_FIELDS)
_info("client.keys.deleted",
      "One write has deleted a range from `start` to `end`, the keys of another client's `lease`, or 1,000 keys or "
      "more. A revert that deletes keys is logged too. All the keys begin with `prefix`. The member of its client logs "
      "this. For a lease that expired, and for an import, the leader does.",
      client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, keys=INT, prefix=KEY, start=KEY, end=KEY, revision=INT,
      lease=ID)
_info("client.lease.revoked",
      "A client of this member has revoked the lease of another client, the `holder`. The lease held or awaited the "
      "`locks`, and only awaited those in `awaited`. The other lists are those of `lease.holder.expired`. "
      "`ids_differ` means that the node knows the id of the client that was granted the lease, and that this client "
      "has another id, or none.",
      client=TEXT, user=TEXT, peer=TEXT, **TAKEN_FIELDS)
_info("client.lock.deleted",
      "A client of this member has deleted keys of locks or instances that belong to another client, or has deleted "
      "its own ones as a part of a range. Each holder gets a line, with the fields of `client.lease.revoked`.",
      client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, revision=INT, **TAKEN_FIELDS)
_info("client.session.lost",
      "A client says that it lost its session `ago_ms` ago, with these `locks` and `services`. This is the client's "
      "own word. The `cause` is `paused`, `blocked`, `refused`, `unanswered` or `ended`, and `reason` is the text of "
      "its error.",
      client=TEXT, user=TEXT, peer=TEXT, lease=ID, cause=TEXT, reason=TEXT, ago_ms=FLOAT, ttl_s=INT, names=TEXTS,
      locks=TEXTS, services=TEXTS)
_info("client.revision.reported",
      "A client says that it had `seen` a revision, and has then `found` the cluster at a lower one. That happens if "
      "the disks of all members return from snapshots. This is the client's own word, which changes nothing.",
      client=TEXT, user=TEXT, peer=TEXT, seen=INT, found=INT)
_info("client.history.compacted", "A client of this member has compacted the history up to this revision.",
      client=TEXT, user=TEXT, peer=TEXT, revision=INT)
_info("log.rate.reached",
      "A user or one of its programs causes too many lines of this `kind`. Further ones are only counted, as repeats "
      "of this event.",
      kind=TEXT, client=TEXT, user=TEXT)
_info("client.access.changed",
      "A client of this member has changed a user or a role. `users` are the first 64 whom that concerns. With "
      "`is_loss`, they have lost a permission or a password.",
      client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, users=TEXTS, of_role=TEXT, keys=TEXT, is_loss=BOOL)
_info("client.quota.changed",
      "A client of this member has set the limits of a prefix. Without `bytes` and `keys`, it has removed the quota.",
      client=TEXT, user=TEXT, peer=TEXT, prefix=KEY, bytes=INT, keys=INT)
_warn("client.quota.exceeded",
      "A write of a client of this member was refused, because it would exceed the quota of a prefix. `unit` is "
      "`bytes` or `keys`.",
      client=TEXT, user=TEXT, peer=TEXT, prefix=KEY, unit=TEXT, used=INT, limit=INT)
_warn("client.size.exceeded",
      "A request was refused, because it is larger than the `limit` in bytes. Split it, or raise `--max-request-bytes` "
      "on all nodes.",
      client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, prefix=KEY, limit=INT)
_warn("cluster.quota.dropped",
      "The cluster version was lowered to one without quotas, so this prefix has lost its limits. Set them again after "
      "the next upgrade.",
      prefix=KEY, bytes=INT, keys=INT)
_warn("client.limit.delayed",
      "A request waits, because its user is at a limit of `coord user limit`. `limit` names it, and `allowed` is its "
      "value.",
      client=TEXT, user=TEXT, peer=TEXT, limit=TEXT, allowed=INT)
_warn("client.limit.refused",
      "A request was refused, or a connection closed, because its user is at a limit of `coord user limit`.",
      client=TEXT, user=TEXT, peer=TEXT, limit=TEXT, allowed=INT)
_info("client.connection.ended", "An operator has closed a connection with `coord clients close`.",
      limited=True, client=TEXT, user=TEXT, peer=TEXT, reason=TEXT)
_info("client.order.given",
      "A client of this member has asked to change the members, the leader or the cluster version, or to save a "
      "backup. A backup is logged only with `--audit`. `client.order.ended` follows.",
      client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, asked=TEXTS)
_info("client.order.ended",
      "Such an order has ended: `outcome` is `done`, or the reason. A backup is done when its client has all of it.",
      client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, asked=TEXTS, outcome=TEXT)
_info("client.listener.opened", "The node listens for clients.", url=TEXT)
_warn("client.listener.paused", "The node cannot accept connections of clients for a moment.",
      url=TEXT, error=TEXT, ms=FLOAT)
_debug("client.connection.opened", "A client connected.", peer=TEXT, connections=INT)
_debug("client.connection.closed", "A client disconnected.", peer=TEXT, connections=INT, reason=TEXT)
_warn("client.connection.refused", "The node refused a connection.", peer=TEXT, status=INT, reason=TEXT)
_warn("client.connection.dropped", "The node closed the connection of a client that was silent or broke the protocol.",
      limited=True, client=TEXT, user=TEXT, peer=TEXT, reason=TEXT)
_warn("client.connection.evicted",
      "The buffers of all clients took too much memory, so the node closed a connection that held much of it. Its "
      "client did not read its answers, or did not complete its requests.",
      limited=True, client=TEXT, user=TEXT, peer=TEXT, held_bytes=INT, total_bytes=INT)
_error("client.connection.failed", "A bug in coord closed a connection. Please report it.",
       limited=True, peer=TEXT, error=TEXT)
_error("client.request.failed", "A bug in coord ended a request, and the node goes on. Please report it.",
       limited=True, operation=TEXT, error=TEXT)
_warn("client.request.slow",
      "A request took 300 ms or more: in a `queue` of this node, for the `sync` of its log, for a `quorum` or the "
      "leader, to `apply` entries or to read, and to `send` the answer. `requests` writes came in one frame of size "
      "`bytes`, and the first is described. For a read, `bytes` are those of the answer.",
      client=TEXT, user=TEXT, peer=TEXT, operation=TEXT, prefix=KEY, outcome=TEXT, requests=INT, bytes=INT, ms=FLOAT,
      queue_ms=FLOAT, sync_ms=FLOAT, quorum_ms=FLOAT, apply_ms=FLOAT, send_ms=FLOAT)
_warn("client.message.refused", "This node refused a client's message.", limited=True, peer=TEXT, error=TEXT)
_warn("client.write.postponed",
      "The log takes no lines, so `--audit-strict` refuses writes at this node. Free the log's disk, or repair its "
      "reader.",
      peer=TEXT)
_debug("http.request.served", "The node answered a plain HTTP request.", peer=TEXT, path=TEXT, status=INT)
_warn("http.check.failed", "A health check failed.", check=TEXT, reason=TEXT)
_warn("tls.certificate.ending",
      "A certificate of this node, a CA certificate or a CRL expires soon or is not valid now (0 days). Replace its "
      "files: the node reads them again by itself. After `coord init`, run `coord ca rotate` before the CA expires.",
      file=TEXT, used_for=TEXT, days=INT)
_warn("client.certificate.ending",
      "The certificate of a program expires soon. After that, the program cannot connect. Give it a new one, such as "
      "from `coord cert client`. After `coord init`, also run `coord cert register`.",
      user=TEXT, peer=TEXT, days=INT)
_info("tls.ca.changed",
      "The node has taken a step of `coord ca rotate`. The phase says whether the new CA is only trusted, is signing, "
      "or is the only one (done).",
      step=INT, phase=TEXT)
_warn("tls.files.refused", "New TLS files cannot be used or created. The node goes on with what it read before.",
      reason=TEXT)
_warn("tls.secret.changed", "In a pod: the Secret of the CA has changed. The reason says what to do.", reason=TEXT)
_warn("tls.key.slow",
      "With this key, each new client holds up the node several times as long as with P-256, which `coord cert` "
      "makes.",
      file=TEXT, kind=TEXT)
_warn("tls.setting.weak", "TLS protects less than it could here.", reason=TEXT)

# fmt: on

_TIMED: Final = Condition(is_timed=True)
_STALL: Final = Condition(is_timed=True, is_stall=True)
_LEADER_FOUND: Final = ("raft.leader.found", "raft.election.won")
_VOTING: Final = Condition(until=_LEADER_FOUND, is_decision=True)
_CATCHING_UP: Final = Condition(("peer", "reason", "term"), ("raft.peer.replicating",), quiet_s=65, is_decision=True)
_SENT: Final = ("snapshot.transfer.finished",)
_INSTALLED: Final = ("snapshot.state.installed",)
_BACKED_UP: Final = ("backup.file.finished",)

CONDITIONS: Final[dict[str, Condition]] = {
    "node.directory.full": Condition(),
    "node.arrival.waiting": Condition(("reasons",), ("node.arrival.founding", "node.arrival.joined"), quiet_s=65),
    "node.load.high": Condition(("client", "user", "peer")),
    "node.service.suspended": Condition(("reason",), quiet_s=3),
    "node.disk.stuck": Condition(("file",), quiet_s=5),
    "node.past.unwritten": Condition(),
    "loop.turn.stalled": _STALL,
    "loop.wake.delayed": _STALL,
    "loop.watchdog.withheld": Condition(quiet_s=35),
    "cluster.leader.missing": Condition(until=_LEADER_FOUND, quiet_s=3),
    "client.quota.exceeded": Condition(("prefix", "unit", "user", "peer")),
    "client.size.exceeded": Condition(("user", "peer")),
    "cluster.version.refused": Condition(("reason",), ("cluster.version.changed",), quiet_s=inf),
    "raft.role.changed": _VOTING,
    "raft.election.started": _VOTING,
    "raft.election.lost": _VOTING,
    "raft.vote.granted": _VOTING,
    "raft.vote.refused": _VOTING,
    "raft.vote.received": _VOTING,
    "raft.leader.stuck": Condition(),
    "raft.leader.full": Condition(),
    "raft.transfer.failed": Condition(is_decision=True),
    "raft.peer.probing": _CATCHING_UP,
    "raft.peer.snapshot": _CATCHING_UP,
    "peer.link.failed": Condition(("member", "error"), ("peer.link.opened",)),
    "peer.link.refused": Condition(("member", "code"), ("peer.link.opened",)),
    "peer.link.congested": Condition(("member",)),
    "peer.hello.refused": Condition(("peer", "member", "code")),
    "cluster.successor.met": Condition(("old", "new", "url")),
    "peer.member.copied": Condition(("boot",)),
    "peer.lookup.failed": Condition(("host",)),
    "peer.addresses.unsaved": Condition(),
    "peer.listener.paused": Condition(("url",)),
    "peer.connection.refused": Condition(("peer", "reason")),
    "wal.sync.slow": _TIMED,
    "wal.disk.full": Condition(),
    "archive.disk.failed": Condition(until=("archive.disk.recovered",), quiet_s=inf),
    "store.flush.slow": _TIMED,
    "store.disk.full": Condition(),
    "authors.file.failed": Condition(),
    "store.repack.failed": Condition(until=("store.repack.finished",), quiet_s=65),
    "snapshot.file.started": Condition(until=("snapshot.file.finished",), quiet_s=65, is_decision=True),
    "snapshot.file.failed": Condition(("error",), ("snapshot.file.finished",), quiet_s=65),
    "snapshot.transfer.started": Condition(("member",), _SENT, quiet_s=65, is_decision=True),
    "snapshot.transfer.failed": Condition(("member", "error"), _SENT, quiet_s=65),
    "snapshot.receipt.started": Condition(("member",), _INSTALLED, quiet_s=65, is_decision=True),
    "snapshot.receipt.refused": Condition(("reason",), _INSTALLED, quiet_s=65),
    "snapshot.receipt.failed": Condition(("error",), _INSTALLED, quiet_s=65),
    "backup.file.started": Condition(until=_BACKED_UP, quiet_s=inf, is_decision=True),
    "backup.file.failed": Condition(("error",), _BACKED_UP, quiet_s=inf),
    "backup.file.kept": Condition(until=("backup.file.pruned",), quiet_s=inf),
    "backup.schedule.late": Condition(until=_BACKED_UP, quiet_s=inf),
    "lease.clock.delayed": _STALL,
    "log.rate.reached": Condition(("kind", "user"), quiet_s=65),
    "watch.client.lagging": Condition(("client", "peer")),
    "client.request.slow": Condition(("client", "peer", "operation"), is_timed=True),
    "client.limit.delayed": Condition(("user", "limit")),
    "client.limit.refused": Condition(("user", "limit")),
    "client.listener.paused": Condition(("url",)),
    "client.connection.refused": Condition(("peer", "reason")),
    "client.write.postponed": Condition(),
    "client.call.failed": Condition(("peer", "error", "reason"), is_decision=True),
    "http.check.failed": Condition(("check",), quiet_s=35),
    # For `cluster.members.unsaved` and the two `tls.*` events below, `quiet_s` is longer than the interval at which the
    # node retries or checks again. The event then counts as one ongoing condition, and is not logged anew at each
    # attempt.
    "cluster.members.unsaved": Condition(quiet_s=125),
    "tls.files.refused": Condition(quiet_s=660, is_decision=True),
    "tls.setting.weak": Condition(quiet_s=3_660, is_decision=True),
}
"""The events that repeat for as long as some state lasts. Only the first occurrence is logged. The repeats are counted,
and summarized in a `log.condition.ended` line."""


class MalformedEventError(ValueError):
    """An event that is not in the catalogue, or whose fields do not match it. This is a bug."""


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
    """Return the event's spec; raise `MalformedEventError` unless name, fields and types match the catalogue.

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
