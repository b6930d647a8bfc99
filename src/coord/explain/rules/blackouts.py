"""Rules for a quorum that was lost all at once, as in a power cut, so that no member could log the loss."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.event import DOWNTIME, LINK_UP, STARTED, Event, listed, span
from coord.explain.logs import Finding, Logs, has_booted
from coord.explain.rules.downtimes import ALIVE_LAG_S
from coord.explain.rules.outages import LEADER_KNOWN

_CRASH_LAG_S: Final = 1.5
_ADVICE: Final = "Keep members on hosts and power supplies that do not fail together."


def blackouts(logs: Logs) -> Iterator[Finding]:
    """Yield `quorum_lost` findings for outages that no running member observed.

    They are inferred from when each process was last known to be alive, or from a restarted member that cannot reach
    enough others.
    """
    downs = [one for one in logs.findings if one.is_down and one.kind != "member_paused"]
    latest = list({one.node: one for one in downs}.values())
    told_s = -inf
    for down in downs:
        found = _down_together(logs, down.began_s) if down.began_s > told_s else None
        if found:
            told_s = found.ended_s
            yield found
    for down in latest:
        if down.ended_s > told_s and (found := _back_alone(logs, down, latest)):
            yield found
            return


def _start(down: Finding) -> Event | None:
    return next((one for one in down.events if one.name == STARTED), None)


def _is_quorum(some: set[str], voters: set[str]) -> bool:
    return 2 * len(some & voters) > len(voters)


def _down_together(logs: Logs, began_s: float) -> Finding | None:
    """Return a `quorum_lost` finding if a process's end at `began_s` left too few voters running.

    This applies only if at least one of the processes ended without any other node observing it.
    """
    voters = logs.voters(began_s)
    # Each process may have lived a little longer than its last "still alive" timestamp. So also count the processes
    # that appear to end shortly after `began_s`.
    near = dict.fromkeys([*logs.about(voters, began_s), *logs.about(voters, began_s + ALIVE_LAG_S)])
    causes = [one for one in near if one.is_down and _down_until_s(one) > max(began_s, one.began_s) + _lag_s(one)]
    early = {name for one in causes for name in one.away if one.began_s <= began_s}
    if len(voters) < 2 or _is_quorum(voters - early, voters) or not any(one.is_unwitnessed for one in causes):
        return None
    first_back_s = min(map(_down_until_s, causes))
    back = logs.named(*LEADER_KNOWN, since_s=min(began_s + max(map(_lag_s, causes)), first_back_s))[:1]
    if not back or back[0].at_s < first_back_s:
        return None
    causes = [one for one in causes if one.began_s < first_back_s]
    away = {name for one in causes for name in one.away}
    ended_s = back[0].at_s
    cause = (
        "All voters were down at once."
        if away == voters
        else f"With {listed(sorted(away))} down, too few voters were running for a quorum."
    )
    cause += f" The cluster had no leader for at most {span(ended_s - began_s)}."
    if len(booted := sorted({one.node or "" for one in causes if has_booted(one.events, one.began_s)})) > 1:
        cause += f" The hosts of {listed(booted)} rebooted during that time, which suggests a power failure."
    events = [event for one in causes for event in one.events if event.name == DOWNTIME]
    events += [*back, *logs.named("cluster.leader.missing", since_s=began_s, until_s=ended_s)]
    return Finding(
        kind="quorum_lost",
        node=None,
        began_s=began_s,
        ended_s=ended_s,
        cause=cause,
        advice=_ADVICE,
        events=events,
        members=frozenset(voters),
        away=frozenset(away),
    )


def _lag_s(down: Finding) -> float:
    """Return by how much a process can have outlived its last saved "still alive" timestamp.

    The lag is larger if the host rebooted, because unsynced timestamps are then lost.
    """
    return ALIVE_LAG_S if has_booted(down.events, -inf) else _CRASH_LAG_S


def _down_until_s(down: Finding) -> float:
    """Return the time of the restart up to which a member is known to have been down, or minus infinity."""
    return start.at_s if (start := _start(down)) and not down.is_undated else -inf


def _back_alone(logs: Logs, down: Finding, latest: list[Finding]) -> Finding | None:
    """Return an ongoing `quorum_lost` finding if a member has restarted but cannot reach enough other voters."""
    name = down.node or ""
    start = _start(down)
    if start is None or logs.named(*LEADER_KNOWN, since_s=start.at_s):
        return None
    complaints = [one for one in logs.named("cluster.leader.missing", since_s=start.at_s) if one.node == name]
    if not (logs.has_quorum_now is False or (complaints and logs.coverage.is_whole(name, start.at_s, inf))):
        return None
    voters = logs.voters(inf)
    linked = {logs.other(one) for one in logs.named(*LINK_UP, since_s=start.at_s)}
    gone = {one for one in voters - linked - {name} if _is_gone(logs, one, down, start)}
    witnessed = {one.node for one in latest if one.ended_s == inf}
    if name not in voters or _is_quorum(voters - gone, voters) or gone <= witnessed:
        return None
    missing = listed(sorted(gone))
    cause = (
        f"{name} is back, but has not reached {missing}. That leaves too few of the {len(voters)} voters for a quorum."
    )
    if gone <= logs.nodes:
        cause += " The logs do not show the missing members running since then."
    dials = [one for one in logs.named("peer.link.failed", since_s=start.at_s) if logs.other(one) in gone]
    return Finding(
        kind="quorum_lost",
        node=None,
        began_s=start.at_s,
        ended_s=inf,
        cause=cause,
        advice=_ADVICE,
        events=[start, *dials, *complaints],
        members=frozenset(voters),
        away=frozenset(gone),
        lasting="The quorum is still lost. No write succeeds.",
        remedy=f"Bring back {missing}.",
        is_beyond_repair=True,
    )


def _is_gone(logs: Logs, other: str, down: Finding, start: Event) -> bool:
    """Return whether the member `other` is down as well, and not merely unreachable from the restarted member."""
    if logs.coverage.last_s(other) >= start.at_s:
        return False
    if logs.has_quorum_now is False:
        return True
    dials = [one for one in logs.named("peer.link.failed", since_s=start.at_s) if logs.other(one) == other]
    if not dials or not logs.coverage.has_info(other):
        return False
    # The log of the member `other` ends before the restart, but may just be truncated. Conclude that `other` is down if
    # its port refuses connections, or if no node logged the restarted member's death. A running member would have
    # logged that death, and it is unlikely that all logs end early by chance.
    return down.is_unwitnessed or dials[-1].line.get("is_refused") is True
