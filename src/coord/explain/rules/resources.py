"""Rules for slow disks, full disks and overloaded nodes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from itertools import pairwise
from math import inf
from typing import Final

from coord.explain.event import STARTED, Event, listed, span
from coord.explain.logs import Finding, Interval, Logs, count_of, runs
from coord.explain.rules.actions import who_of
from coord.explain.rules.downtimes import STALLS
from coord.explain.rules.times import LOADED_S, REACTION_S, SETTLING_S
from coord.observe.event_spec import LONG_STALL_QUIET_S, LONG_STALL_S
from coord.reasons import ReasonCode

_STUCK: Final = "node.disk.stuck"
_CLIENTS_SHOWN: Final = 3
_LOAD_PERIOD_S: Final = 2.0
"""A `node.load.high` line describes the load during this much time before it."""
_SLOW_SYNC_S: Final = 1.0
_SLOW_SYNCS_S: Final = 2.0
"""Even a healthy disk is slow now and then. It is reported only if one sync took `_SLOW_SYNC_S`, a series of slow syncs
took at least this long in total, or a leader logged `raft.leader.stuck`."""
_PAUSED_SHARE: Final = 1 / 3
"""If the process was paused for more than this fraction of a slow sync's duration, the pause is blamed instead of the
disk."""
_OFTEN_SHARE: Final = 0.1
"""A series of slow syncs, none of which is slow enough to be reported by itself, must also take up at least this
fraction of the period that the series spans."""
_SAME_DISK_S: Final = 10.0
_SAME_OVERLOAD_S: Final = 15.0
"""Overload events that are at most this far apart are merged into one incident."""


def _was_paused(logs: Logs, event: Event) -> bool:
    """Return whether a pause of the process, and not the disk, may explain the slow operation in `event`."""
    since_s = event.at_s - event.seconds("lasted_ms") - event.seconds()
    stalls = logs.named(*STALLS, since_s=since_s, until_s=event.at_s + LOADED_S)
    is_long = any(one.node == event.node and one.seconds() > event.seconds() * _PAUSED_SHARE for one in stalls)
    near = [one for at_s in (since_s, event.at_s) for one in logs.causes([event.node], at_s)]
    pauses = [one for one in near if one.kind == "member_paused"]
    return any(is_long or one.is_repeated or one.ended_s < since_s < logs.may_last_until_s(one) for one in pauses)


def _excludes_pause(logs: Logs, event: Event) -> bool:
    """Return whether the log around a slow disk operation is complete enough that it would show a pause.

    The line about a pause can come after `event`, or well before it if the pause was only counted as a repeat.
    """
    since_s = event.at_s - event.seconds("lasted_ms") - event.seconds() - LONG_STALL_QUIET_S
    # There is no need to look further back than the start of the process, because stalls are never counted as repeats
    # across a restart.
    starts = logs.named(STARTED, since_s=since_s, until_s=event.at_s)
    since_s = max([since_s, *(one.at_s for one in starts if one.node == event.node)])
    return (
        event.name in STALLS or not event.seq or logs.coverage.has_no_gap(event.node, since_s, event.at_s + REACTION_S)
    )


def slow_disks(logs: Logs) -> Iterator[Finding]:
    """Yield `slow_disk` findings. Syncs that were slow because the process was paused are ignored.

    If a gap in the log could hide such a pause, the finding's kind is `unknown` instead.
    """
    slow = [
        event
        for event in logs.named("wal.sync.slow", "store.flush.slow", "raft.leader.stuck", _STUCK, *STALLS)
        if event.name not in STALLS or event.text("cause") == "disk"
        if not _was_paused(logs, event)
    ]
    for run in runs(slow, _SAME_DISK_S):
        syncs = [event for event in run if event.name == "wal.sync.slow"]
        name = run[0].node
        longest_s = max(event.seconds() for event in run)
        total_s = max([sum(one.seconds() for one in syncs if not one.is_end), *(e.seconds("total_ms") for e in syncs)])
        began_s = run[0].at_s - run[0].seconds()
        ended_s = max(logs.end_of([one]) for one in run)
        is_often = total_s >= max(_SLOW_SYNCS_S, (run[-1].at_s - began_s) * _OFTEN_SHARE)
        is_stuck = any(event.name == "raft.leader.stuck" for event in run)
        if longest_s < _SLOW_SYNC_S and not is_often and not is_stuck:
            continue
        what = "access" if all(event.name in STALLS for event in run) else "sync"
        cause = f"{name}'s disk took {span(longest_s)} for one {what}."
        hung = [one for one in run if one.name == _STUCK and logs.end_of([one]) == inf]
        if hung or all(one.name in (_STUCK, "raft.leader.stuck") for one in run):
            cause = f"{name}'s disk hung: a write had not completed after {span(longest_s)}."
        if count_of(syncs) > 1:
            cause += f" {count_of(syncs)} syncs were slow."
        alone = frozenset({name})
        # The member counts as unavailable only if its main loop was blocked on the disk for long, because it then sends
        # no heartbeats.
        away = alone if any(event.name in STALLS and event.seconds() >= LONG_STALL_S for event in run) else frozenset()
        advice = f"Check the disk of {name}."
        lasting = "The write is still hanging." if hung else ""
        kind = "slow_disk"
        if not any(_excludes_pause(logs, event) for event in run):
            kind = "unknown"
            cause = f"{cause} Log lines are missing, so the cause may instead be that the process of {name} was paused."
        yield Finding(
            kind=kind,
            node=name,
            began_s=began_s,
            ended_s=ended_s,
            cause=cause,
            advice=advice,
            events=run,
            members=alone,
            away=away,
            lasting=lasting,
            times=logs.intervals_of(run),
        )


def full_disks(logs: Logs) -> Iterator[Finding]:
    """Yield a `disk_full` finding for each period in which a member's disk was full.

    Every member logs the alarm, so this works even if the affected member could not write its own log.
    """
    about: dict[str, list[list[Event]]] = defaultdict(list)
    for event in logs.named("wal.disk.full", "store.disk.full", "alarm.disk.full", "alarm.disk.cleared"):
        times = about[logs.other(event) or event.node]
        is_over = not times or (
            times[-1][-1].name == "alarm.disk.cleared" and event.at_s > times[-1][-1].at_s + SETTLING_S
        )
        if not is_over:
            times[-1].append(event)
        elif event.name != "alarm.disk.cleared" and not event.is_end:
            times.append([event])
    for name, times in about.items():
        for run in times:
            is_over = run[-1].name == "alarm.disk.cleared" or run[-1].text("ended_by") == "quiet"
            began_s = run[0].at_s
            ended_s = run[-1].at_s if is_over else inf
            state = f"was full for {span(ended_s - began_s)}" if is_over and logs.is_unbroken(run) else "became full"
            if repeats := _repeats(run, ended_s):
                state = f"became full {len(repeats)} times"
            cause = f"The disk of {name} {state}."
            alarms = logs.named("alarm.state.raised", since_s=began_s - LOADED_S, until_s=ended_s)
            if alarms := [one for one in alarms if one.reason_code == ReasonCode.DISK_FULL]:
                cause += " The cluster refused writes that need space."
            advice = f"Free space on the disk of {name} outside its data directory, or give it a larger disk."
            yield Finding(
                kind="disk_full",
                node=name,
                began_s=began_s,
                ended_s=ended_s,
                cause=cause,
                advice=advice,
                events=run + alarms,
                members=frozenset({name}),
                lasting="It is still full.",
                alarm="NOSPACE",
                times=repeats,
            )


def _repeats(run: list[Event], ended_s: float) -> tuple[Interval, ...]:
    """Return the separate periods in which a disk was full, if it had free space in between, or else nothing.

    Only the leader's events are used, because other members may be replaying old alarms.
    """
    edges = [one for one in run if one.name.startswith("alarm.") and one.text("role") == "leader"]
    times = [Interval(run[0].at_s, ended_s)]
    for before, after in pairwise(edges):
        if (before.name, after.name) == ("alarm.disk.cleared", "alarm.disk.full"):
            times[-1:] = Interval(times[-1].began_s, before.at_s), Interval(after.at_s, ended_s)
    return tuple(times) if len(times) > 1 else ()


def _costliest(logs: Logs, run: list[Event]) -> Event | None:
    """Return the `node.load.high` event that names the client which used the most of a node's time.

    An overload with no logged end is counted up to the end of the node's log.
    """

    def spent_s(event: Event) -> float:
        until_s = min(logs.end_of([event]), max(logs.coverage.last_s(event.node), event.at_s))
        lasted_s = event.seconds("lasted_ms") if event.is_end else until_s - event.at_s
        return event.number("client_percent") * (lasted_s + _LOAD_PERIOD_S)

    return max((one for one in run if one.number("client_percent")), key=spent_s, default=None)


def _time_taken(event: Event) -> str:
    what = " of ".join(filter(None, [event.text("operation"), event.key("prefix", is_beginning=True)]))
    share = f"{event.number('client_percent'):.0f} % of the time of {event.node}"
    return f"The most expensive requests came from {who_of(event)}, and took {share}{f' ({what})' if what else ''}."


def overloads(logs: Logs) -> Iterator[Finding]:
    """Yield an `overload` finding when nodes had more work than they could handle.

    Requests also pile up behind other faults. That is reported as an overload only if some client's expensive requests
    really used up the node's time.
    """
    signs = [
        event
        for event in logs.named("node.load.high", *STALLS)
        if event.name not in STALLS or (event.text("cause") == "work" and event.seconds() >= LONG_STALL_S)
    ]
    for run in runs(signs, _SAME_OVERLOAD_S, by_node=False):
        costliest = _costliest(logs, run)
        faults = [one for one in logs.causes(logs.voters(run[0].at_s), run[0].at_s) if one.kind != "disk_full"]
        if faults and costliest is None:
            continue
        nodes = sorted({event.node for event in run})
        worst = max(run, key=lambda event: event.number("requests"))
        cause = f"{listed(nodes)} could not keep up with the load"
        cause += f" ({worst.number('requests'):.0f} requests per second)." if worst.number("requests") else "."
        if stalls := [event.seconds() for event in run if event.name in STALLS]:
            cause += f" A single step blocked the main loop for {span(max(stalls))}."
        advice = "Slow the busiest clients down, or spread them over the members. 'coord clients' lists them."
        if costliest is not None:
            cause += f" {_time_taken(costliest)}"
            advice = "Make that client send fewer requests, or request fewer keys."
            if costliest.text("operation") == "range":
                advice += " A sorted range reads all its keys, even with a limit."
        elif clients := worst.texts("clients"):
            cause += f" Most requests came from {'; '.join(clients[:_CLIENTS_SHOWN])}."
        away = frozenset(event.node for event in run if event.name in STALLS)
        began_s = run[0].at_s - run[0].seconds()
        latest = {event.node: event for event in run if event.name not in STALLS}.values()
        ends_s = [logs.process_end(one.node, one.at_s) for one in latest if not (one.is_end or one.line.get("began"))]
        ends_s += [logs.end_of([one]) for one in run if one.name not in STALLS]
        yield Finding(
            kind="overload",
            node=None,
            began_s=began_s,
            ended_s=max([run[-1].at_s, *ends_s]),
            cause=cause,
            advice=advice,
            events=run,
            members=frozenset(nodes),
            away=away,
            times=logs.intervals_of(run),
        )
