"""The last rule, which reports every warning and error that no finding covers, with its text and count."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf
from typing import Final

from coord.explain.event import Event, counted, level_of, listed
from coord.explain.evidence import SAYS, own_fields
from coord.explain.logs import Finding, Logs, count_of, runs
from coord.explain.rules.times import LOADED_S
from coord.observe.events import CATALOGUE, CONDITIONS

_OF_LINKS: Final = ("peer.link.lost", "peer.link.failed", "peer.process.gone")
_OF_LEADERS: Final = ("raft.leader.lost", "raft.quorum.lost", "cluster.leader.missing")
_COMMON: Final = (
    "config.", "raft.", "wal.tail.torn", "node.descriptors.limited", "tls.key.slow", "tls.setting.weak",
    "client.request.slow", "http.check.failed", "cluster.member.refused", "watch.stream.canceled", "node.clock.jumped",
    "peer.clock.skewed",
)  # fmt: skip
"""Names and name prefixes of warnings that healthy clusters log too, which are therefore reported as minor. So are most
warnings that another rule has examined and found harmless."""
_OF_FAULTS: Final = ("node.service.", "node.past.", "node.directory.full", "snapshot.", "peer.link.congested")
"""Name prefixes of warnings that are expected while their member has a fault or is joining. At such times they are
reported as minor, and not as incidents."""
_WRONG_PORT: Final = (400, 505)
"""The HTTP statuses with which the peer port refuses a coord client and a gRPC client that connected to it by
mistake."""
_ELECTION_S_MAX: Final = 3.0
_APART_S: Final = 86_400.0
_TEXTS_MAX: Final = 3


def _may_lack_quorum(logs: Logs, event: Event) -> bool:
    """Return whether a member had no leader for long, at a time when its log has a gap.

    The gap prevents a `quorum_lost` finding, which needs proof, so the event itself must be shown instead.
    """
    if event.name != "cluster.leader.missing":
        return False
    is_long = logs.end_of([event]) - event.at_s + event.seconds() > _ELECTION_S_MAX
    return is_long and not logs.coverage.has_no_gap(event.node, event.at_s - event.seconds() - LOADED_S, event.at_s)


def _still_lacks_leader(logs: Logs, event: Event) -> bool:
    """Return whether `event` begins a time without a leader that has not ended, and that no lasting fault explains.

    Its reason may be the only record of what keeps the member out, such as a changed address after a restart.
    """
    node = event.node
    if event.name != "cluster.leader.missing" or logs.end_of([event]) < inf or logs.is_removed(node, inf):
        return False
    # The end may be among missing lines: in a gap, or after the end of a log whose member made new links later.
    links = logs.named("peer.link.opened", "peer.link.accepted", since_s=logs.coverage.last_s(node) + LOADED_S)
    if not logs.coverage.is_whole(node, event.at_s, inf) or node in map(logs.other, links):
        return False
    return not any(one.ended_s == inf and (node in one.away or one.kind == "quorum_lost") for one in logs.findings)


def _is_symptom(logs: Logs, event: Event) -> bool:
    if event.name in _OF_LINKS:
        members = {event.node, logs.other(event)}
    elif event.name in _OF_LEADERS and not _may_lack_quorum(logs, event):
        members = {event.node, logs.name(event.text("leader")), *event.texts("missing")}
    else:
        return False
    return any(one.away or one.is_change for one in logs.about(members, event.at_s))


def _is_joining(logs: Logs, event: Event) -> bool:
    """Return whether `event` was logged while its node was joining the cluster, and the join later succeeded.

    Fetching the cluster's data can take a new member a long time.
    """
    steps = logs.named("node.arrival.joined", "cluster.member.published")
    own = [one for one in steps if one.node == event.node == logs.other(one)]
    return any(
        joined.name == "node.arrival.joined" != published.name and joined.at_s <= event.at_s <= published.at_s
        for joined, published in pairwise(own)
    )


def _follows_faults(logs: Logs, run: list[Event]) -> bool:
    return all(
        one.is_end or logs.causes({one.node, logs.other(one)}, one.at_s) or _is_joining(logs, one) for one in run
    )


def other_events(logs: Logs, since_s: float, until_s: float) -> Iterator[Finding]:
    """Yield a `warning` or `error` finding for the events that no other rule explains, without naming a cause."""
    told = {event for finding in logs.findings for event in finding.events + finding.elections}
    left: dict[tuple[str, bool], list[Event]] = defaultdict(list)
    for event in logs.events:
        is_wanted = event.at_s <= until_s and (event.at_s >= since_s or logs.end_of([event]) >= since_s)
        if is_wanted and level_of(event.name, event.line):
            lasts = _still_lacks_leader(logs, event)
            if lasts or not (event in told or _is_symptom(logs, event)):
                left[event.name, lasts].append(event)
    for (name, lasts), events in left.items():
        for run in runs(events, _APART_S, by_node=False):
            if count_of(run) or not any(logs.start_of(end) for end in run):
                yield _finding(logs, name, run, lasts=lasts)


def _finding(logs: Logs, name: str, run: list[Event], *, lasts: bool) -> Finding:
    nodes = sorted({event.node for event in run})
    kind = level_of(name, run[0].line)
    cause = f"{listed(nodes)} logged {name} {counted(max(count_of(run), 1), 'time')}"
    # Pick one example for each distinct reason: the event that took longest, or else the last. Events without a reason
    # get one example for each host.
    examples = {one.text("error") or one.text("reason") or one.host: one for one in sorted(run, key=Event.seconds)}
    texts = "; ".join(own_fields(logs, event) for event in list(examples.values())[-_TEXTS_MAX:])
    cause += f" ({texts})." if texts else "."
    meaning = (
        CATALOGUE[name].meaning if name in CATALOGUE else "This release of coord has no description of that event."
    )
    if name in ("peer.hello.refused", "peer.link.refused"):
        # This refusal of a peer's connection is harmless, or the rule `refused_peers` would have reported it. Add a
        # caution, because the refusal's own text may tell the user to empty the data directory of a healthy member.
        meaning = (
            "This refusal is normal for a short time during node starts, network partitions and membership changes. "
            "Follow the advice in its reason only if it persists."
        )
    is_passing = name in SAYS and name != "client.connection.refused" and not (lasts or _may_lack_quorum(logs, run[-1]))
    is_passing &= not (name == "peer.connection.refused" and any(one.number("status") in _WRONG_PORT for one in run))
    is_passing |= name.startswith(_OF_FAULTS) and _follows_faults(logs, run)
    is_minor = (kind == "warning" and (is_passing or name.startswith(_COMMON))) or name == "peer.link.refused"
    ended_s = max(logs.end_of([event]) for event in run)
    # Say that it still lasts only if some event would have ended the condition at once. Other conditions are logged as
    # ended only after a quiet period, so they may already be over. A member without a leader logs little, so its log
    # may also have been cut short unnoticed.
    state = (
        "It is still ongoing."
        if name in CONDITIONS and CONDITIONS[name].until and not lasts
        else "The logs do not show that it has ended."
    )
    node = nodes[0] if len(nodes) == 1 else None
    lasting = "" if is_minor or ended_s < inf else state
    return Finding(
        kind=kind,
        node=node,
        began_s=run[0].at_s,
        ended_s=ended_s,
        cause=cause,
        advice=meaning,
        events=run,
        lasting=lasting,
        is_minor=is_minor,
    )
