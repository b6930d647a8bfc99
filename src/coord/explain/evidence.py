"""Builds the evidence of an incident: its log events in causal order, each with a short description."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container
from typing import Any, Final

from coord.explain.event import HOST_ENDED, Event, show_time, span
from coord.explain.logs import Logs
from coord.observe.event_spec import Kind
from coord.observe.events import CATALOGUE, ENTRY_FIELDS
from coord.text.printable import printable

EVIDENCE_MAX: Final = 120
_SKEW_S: Final = 0.06
"""After their offsets are corrected, the nodes' clocks may still differ by this much. A whole election can take less,
so events this close together are ordered by their step in the election, and not by time."""

_FRAME: Final = frozenset({
    "ts", "level", "event", "node", "cluster", "term", "role", "seq", "began", "suppressed", "reason_code",
    "condition", "began_seq", "count", "lasted_ms", "total_ms", "quiet_ms", "ended_by", "debug_lines", "run",
    *ENTRY_FIELDS,
})  # fmt: skip

SAYS: Final = {
    HOST_ENDED: "its host says: {text}",
    "node.process.started": "runs coord {version}",
    "node.identity.created": "finds its data directory empty",
    "node.arrival.waiting": "waits for its peers: {reasons}",
    "node.arrival.founding": "bootstraps a cluster",
    "node.arrival.joined": "joins the cluster",
    "node.cluster.stopped": "stops serving in favor of cluster {chosen}",
    "node.cluster.restored": "starts on restored or recovered data",
    "node.cluster.resumed": "serves again, in place of cluster {stopped}",
    "cluster.successor.met": "finds another cluster at {url}",
    "node.disk.stuck": "has waited {ms} for a write to the {file}",
    "cluster.identity.created": "bootstraps the cluster",
    "cluster.member.added": "adds {member}",
    "cluster.member.promoted": "promotes {member} to a voter",
    "cluster.member.updated": "changes the peer URLs of {member}",
    "cluster.member.emptied": "finds the data directory of {member} empty",
    "cluster.version.changed": "moves to cluster version {version}",
    "snapshot.state.installed": "installs a snapshot",
    "snapshot.file.finished": "has written a snapshot at entry {index}",
    "wal.segment.released": "has its store on disk up to entry {index}",
    "client.change.made": "applies {operation} for {peer}: {detail}",
    "alarm.corruption.applied": "applies a change of the alarm CORRUPT",
    "node.identity.loaded": "starts (boot {boot})",
    "node.downtime.measured": "was last alive {ms} ago, {state}",
    "client.lease.revoked": "revokes the lease {lease} at the request of {peer}",
    "client.lock.deleted": "deletes keys of the lease {lease} at the request of {peer}",
    "client.session.lost": "is told that {peer} lost the lease {lease}: {cause}",
    "client.revision.reported": "is told that {peer} saw the revision go back from {seen} to {found}",
    "log.rate.reached": "suppresses further log lines of {kind}",
    "client.keys.deleted": "deletes {keys} keys in revision {revision}",
    "client.keys.reverted": "reverts {keys} keys in revision {revision}",
    "client.quota.exceeded": "refuses a write to {prefix}, which uses {used} of {limit} {unit}",
    "client.access.changed": "applies {operation}",
    "watch.stream.denied": "cancels a watch of {user}: {reason}",
    "node.service.ready": "serves clients",
    "node.shutdown.started": "is asked to stop: {reason}",
    "node.shutdown.finished": "has stopped",
    "node.process.failed": "exits: {error}",
    "node.membership.ended": "was removed",
    "node.past.lost": "learns that its disk has lost data",
    "node.past.regained": "is accepted again",
    "node.load.high": "is overloaded: {requests} requests per second",
    "loop.wake.delayed": "did not run for {ms}",
    "loop.turn.stalled": "is blocked for {ms} by one step",
    "lease.clock.started": "starts to count down the leases",
    "lease.clock.delayed": "did not run for {ms}",
    "lease.batch.expired": "proposes to expire {leases} leases",
    "lease.connection.closed": "sees the connection of {peer} close, which had used the leases {leases}",
    "lease.holder.expired": "expires the lease of {client}, which held {locks}",
    "lease.mass.expired": "expires {leases} leases, which held {locks}",
    "cluster.member.published": "accepts {member}",
    "cluster.member.removed": "removes {member}",
    "cluster.leader.missing": "has no leader: {reason}",
    "raft.state.restored": "loads its Raft state",
    "raft.configuration.applied": "applies a membership change",
    "raft.term.advanced": "moves to a higher term",
    "raft.leader.found": "follows {leader} (term {term})",
    "raft.leader.lost": "loses the leader {leader}: {reason}",
    "raft.leader.stuck": "has waited {ms} for its disk, and transfers leadership",
    "raft.leader.full": "has a full disk, and transfers leadership",
    "raft.leader.far": "needs {ms} to reach a quorum, and transfers leadership to {to}, which is closer to a quorum",
    "raft.transfer.started": "transfers leadership to {to}",
    "raft.quorum.lost": "loses contact with a quorum, and steps down",
    "raft.election.started": "asks for {pre}votes: {reason}",
    "raft.election.won": "wins term {term} with {votes} votes",
    "raft.election.lost": "gets too few {pre}votes",
    "raft.vote.granted": "gives {candidate} its {pre}vote",
    "raft.vote.refused": "refuses {candidate} its {pre}vote: {reason}",
    "raft.vote.received": "counts {granted} from {voter}: {votes} of {quorum} {pre}votes",
    "peer.link.opened": "connects to {member}",
    "peer.link.accepted": "accepts a connection from {member}",
    "peer.distance.measured": "has a round trip of {ms} to {member}",
    "peer.link.lost": "loses a connection with {member}: {reason}",
    "peer.link.failed": "cannot reach {member}: {error}",
    "peer.link.refused": "cannot link to {member}: {reason}",
    "peer.hello.refused": "refuses {member}: {reason}",
    "peer.process.gone": "finds that the process of {member} is gone",
    "peer.connection.refused": "refuses {peer}: {reason}",
    "client.connection.refused": "refuses {peer}: {reason}",
    "client.connection.dropped": "drops {peer}: {reason}",
    "client.connection.evicted": "drops {peer}, which holds {held_bytes} bytes",
    "watch.client.lagging": "has {watches} watches that fall behind",
    "wal.sync.slow": "takes {ms} for a disk sync",
    "wal.sync.failed": "cannot sync: {error}",
    "wal.disk.full": "has no space for its log",
    "store.flush.slow": "takes {ms} to flush its store",
    "store.flush.failed": "cannot flush: {error}",
    "store.disk.full": "has no space for its store",
    "alarm.disk.full": "learns that the disk of {member} is full",
    "alarm.disk.cleared": "learns that {member} has space again",
    "alarm.state.raised": "raises the alarm {alarm}: {reason}",
    "alarm.state.cleared": "clears the alarm {alarm}",
    "alarm.space.applied": "applies a change of the alarm NOSPACE",
}
"""For each event, the template of the phrase that describes it in an incident's evidence. This is also a filter: of the
events at level info, the rules see only those listed here, and the actions of clients."""


def _keys(event: Event) -> dict[str, str]:
    """Return the event's fields that hold store keys, decoded to the text that the application wrote."""
    kinds = CATALOGUE[event.name].fields if event.name in CATALOGUE else {}
    return {name: event.key(name) for name, kind in kinds.items() if kind is Kind.KEY and event.text(name)}


def own_fields(logs: Logs, event: Event, left_out: Container[str] = ()) -> str:
    """Format the event's own fields as "name: value, ...", with member ids replaced by member names.

    The fields that every line has, such as `ts` and `node`, are omitted, and so are those in `left_out`.
    """
    keys = _keys(event)
    shown = {
        name: keys.get(name) or logs.name(event.text(name)) or " ".join(map(logs.name, event.texts(name))) or value
        for name, value in event.line.items()
        if name not in _FRAME and name not in left_out and value not in ("", None, [])
    }
    return printable(", ".join(f"{name}: {value}" for name, value in shown.items()))


def _says(logs: Logs, event: Event) -> str:
    if event.name not in SAYS:
        return f"logs {'the end of ' if event.is_end else ''}{event.name} ({own_fields(logs, event)})"
    words: dict[str, str] = defaultdict(lambda: "?")
    for name, value in event.line.items():
        words[name] = event.text(name) or ", ".join(event.texts(name)) or str(value)
    words.update(_keys(event))
    for name in ("member", "leader", "candidate", "voter", "to"):
        words[name] = logs.name(words[name])
    words["detail"] = event.text("detail")
    words["locks"] = ", ".join(event.texts("names") or event.texts("locks")) or "no lock"
    words["ms"] = span(event.seconds())
    words["reason"] = event.text("reason")
    words["pre"] = "pre-" if event.line.get("pre") is True else ""
    words["granted"] = "a yes" if event.line.get("granted") is True else "a no"
    text = SAYS[event.name].format_map(words).removesuffix(": ")
    return f"{text} (the last of {event.number('count'):.0f} times)" if event.is_end else text


def _step(event: Event) -> tuple[int, int]:
    """Return a sort key, (term, step), that puts the events of an election into their logical order.

    A pre-vote is logged with the previous term, so it sorts after all other steps of that term.
    """
    steps = ("raft.election.started", "raft.vote.granted", "raft.vote.received", "raft.election.won")
    name = event.name.replace("vote.refused", "vote.granted")
    if name == "raft.leader.found":
        return event.term, len(steps)
    if name not in steps:
        return 0, 0
    return event.term, steps.index(name) + 10 * (event.line.get("pre") is True)


def evidence(logs: Logs, events: list[Event]) -> tuple[dict[str, Any], ...]:
    """Return the events as the evidence lines of an incident, each with the added fields `at` and `says`.

    If there are more than `EVIDENCE_MAX`, those in the middle are left out. Each node's events keep their own order.
    Events of different nodes that are almost simultaneous are ordered by their step in the election.
    """
    ordered = sorted(dict.fromkeys(events), key=lambda event: (event.at_s, event.seq))
    if len(ordered) > EVIDENCE_MAX:
        ordered = ordered[: EVIDENCE_MAX * 3 // 4] + ordered[-EVIDENCE_MAX // 4 :]
    lanes: dict[str, list[Event]] = defaultdict(list)
    for event in reversed(ordered):
        lanes[event.node].append(event)
    lines = []
    at_s = 0.0
    while heads := [lane[-1] for lane in lanes.values() if lane]:
        first_s = min(event.at_s for event in heads)
        event = min((one for one in heads if one.at_s <= first_s + _SKEW_S), key=lambda one: (_step(one), one.at_s))
        lanes[event.node].pop()
        at_s = max(at_s, event.at_s)
        lines.append({**event.line, "at": show_time(at_s), "says": _says(logs, event)})
    return tuple(lines)
