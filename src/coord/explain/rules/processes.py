"""Rules for a member's process that ended, restarted or was paused."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.event import ERRORS, HOST_ENDED, LINK_UP, STARTED, Event, span
from coord.explain.logs import Finding, Logs, count_of, has_booted, runs
from coord.explain.rules.directories import lost_disks, rollbacks
from coord.explain.rules.downtimes import (
    FAREWELLS,
    GONE,
    STALLS,
    STOPS,
    Downtime,
    downtimes,
    is_read_late,
    last_life,
    next_sign_of_life,
)
from coord.explain.rules.outages import LEADER_UNHEARD, PROMPT_S, is_link_up, silent_since
from coord.explain.rules.successors import answers_without_serving, without_stops
from coord.explain.rules.times import JUST_BEFORE_S, LOADED_S, NEWS_S, REACTION_S, SETTLING_S
from coord.observe.event_spec import LONG_STALL_QUIET_S, LONG_STALL_S
from coord.reasons import ReasonCode

_MISSED_S_MIN: Final = 0.3
"""The shortest stall that can cost a leader its leadership, because a quorum may give up on a leader that is silent for
this long."""
_SHUTDOWN_S: Final = 2.0
_SETUP_S: Final = 5.0
_FINISHED: Final = "node.shutdown.finished"
_ADD_LOG: Final = "Run 'coord explain' with the complete log of {0}."
_ASK_HOST: Final = "Check on the host of {0} why its process exited."
_READ_LOG: Final = "Read the last lines of the log of {0}, and fix the problem that they report."
_LOOK_AT_HOST: Final = (
    "Check on the host of {0} whether the process was killed, memory ran out (dmesg), or the host rebooted."
)
_HOST_CAUSES: Final = {
    "watchdog": ("{0} hung, so systemd's watchdog killed it.", "Check the disk and the host of {0}, and its log."),
    "memory": ("{0} was killed because it ran out of memory (OOM).", "Give {0} more memory, or raise MemoryMax=."),
    "timeout": ("{0} took too long to start or stop, so systemd terminated it.", _READ_LOG),
}
_SECOND_BOOT: Final = 2
_REMOVAL_LAG_S: Final = 10.0
"""Another member may apply and log a member's removal up to this long after the removed member's process has ended."""


def ended_processes(logs: Logs) -> Iterator[Finding]:
    """Yield a finding for each time that a member's process ended, or lost data on its disk.

    The kinds are `member_died`, `member_restarted`, `member_upgraded`, `disk_rollback`, `disk_lost` and `unknown`. A
    process that ended because its member was removed, or because another cluster replaced its own, is left out.
    """
    ends = (down for down in without_stops(logs, downtimes(logs)) if not any(map(_tells_removal, down.signs)))
    downs = [one for one in (_ended(logs, down) for down in ends) if not _was_removed(logs, one)]
    for loss in (*rollbacks(logs), *lost_disks(logs)):
        # A member finds its disk rolled back or lost when it restarts. Merge the finding for that restart into the
        # finding for the disk, so that they are reported as one incident.
        for down in reversed(downs):
            is_same = not {one for one in down.events if one.name == STARTED}.isdisjoint(loss.events)
            is_near = down.node == loss.node and down.began_s <= loss.began_s <= down.ended_s + SETTLING_S
            if is_same or (is_near and down.kind != "member_died"):
                loss.began_s = down.began_s
                loss.events = down.events + loss.events
                # After a lost disk the old member may never return, so its downtime has no end. Keep the end of the
                # disk loss then, which is when a replacement with the same name joined.
                if loss.kind != "disk_lost" or down.ended_s < inf:
                    loss.ended_s = max(loss.ended_s, down.ended_s)
                downs.remove(down)
            if is_same or is_near:
                break
        yield loss
    yield from downs


def _was_removed(logs: Logs, down: Finding) -> bool:
    """Return whether a process ended because its member was removed from the cluster.

    The other members may log the removal slightly after the process ended, so some slack is allowed. There is none for
    a killed process, because a removal makes a process exit by itself.
    """
    has_failed = any(one.name in ERRORS or one.reason_code == ReasonCode.NODE_FAILED for one in down.events)
    is_killed = down.kind == "member_died" and not has_failed
    return logs.is_removed(down.node or "", down.began_s, slack_s=0 if is_killed else NEWS_S)


def _tells_removal(event: Event) -> bool:
    return event.name == STOPS[0] and event.reason_code == ReasonCode.MEMBER_REMOVED


def _ended(logs: Logs, down: Downtime) -> Finding:
    name = down.member
    events = [*down.signs, *filter(None, (down.start, down.back))]
    first = events[0]
    # A host that loses power does not close its links, so the first sign of the death can come much later, when its
    # port refuses connections. Date the downtime from when its links went silent.
    began_s, lost = silent_since(logs, name, first.at_s)
    last_s = logs.coverage.ran_until(name, began_s)
    if down.signs and (first.node == name or last_s > began_s + LOADED_S):
        began_s = first.at_s
    elif last_s < first.at_s:
        began_s = max(began_s, last_s)
    if first.name == STARTED:
        lived = logs.events_of(name, began_s, logs.coverage.run_at(name, first.at_s)[0] - JUST_BEFORE_S)
        began_s = lived[-1].at_s if lived else began_s
    ups = logs.named(*LINK_UP, since_s=first.at_s - NEWS_S, until_s=first.at_s - JUST_BEFORE_S)
    linked_s = max((one.at_s for one in ups if logs.other(one) == name), default=first.at_s - NEWS_S)
    # A busy host closes the sockets of a dead process slowly, so link losses shortly afterwards count too. Use a
    # shorter window if the member is already back, because a later loss may concern the new process.
    again = logs.named(*LINK_UP, since_s=first.at_s, until_s=first.at_s + NEWS_S)
    is_back = down.start or any(logs.other(one) == name for one in again)
    near = logs.named("peer.link.lost", since_s=linked_s, until_s=first.at_s + (REACTION_S if is_back else NEWS_S))
    lost = [one for one in lost if one.at_s >= began_s] + [one for one in near if logs.other(one) == name]
    if first.name == STARTED:
        # Once a member has a link to the new process, the link losses that it logs are about that process, so ignore
        # them.
        linked = {one.node: one.at_s for one in reversed(again) if logs.other(one) == name}
        lost = [one for one in lost if one.at_s <= linked.get(one.node, inf)]
    saved, alive_s = last_life(logs, down)
    kind, cause, advice = _how_it_ended(logs, down, lost, saved.text("state") if saved else "")
    if kind != "unknown" and not _has_own_log(logs, down):
        # Without the member's own log, date its downtime from the first event that shows that its process had ended.
        # Until then, the process may have been running behind a partition.
        began_s = max(began_s, first.at_s - PROMPT_S)
    cause = cause.replace("{0}", name, 1)
    advice = (_ASK_HOST if advice is _ADD_LOG and name in logs.nodes else advice).format(name)
    is_unwitnessed = not down.signs and not lost
    ended_s = down.back.at_s if down.back else inf if down.start else next_sign_of_life(logs, name, events[-1].at_s)
    if saved:
        began_s = alive_s if is_unwitnessed else max(began_s, min(alive_s, first.at_s))
        events = [*events, saved]
        if kind == "member_died" and has_booted([saved], began_s):
            cause += " Its host has rebooted since."
    length = ""
    if is_unwitnessed and not saved:
        shown = "it last logged" if began_s < first.at_s else "it came back"
        cause += f" No log shows when it went down, so the time shown is when {shown}."
    elif down.back and logs.is_removed(name, ended_s, slack_s=0):
        # The member was removed from the cluster before it came back. Leave the end of its downtime open, because
        # `Logs.add` then sets it to the time of the removal.
        ended_s = inf
    elif down.back and not is_unwitnessed and _has_own_log(logs, down) and logs.is_unbroken(events):
        length = f"It was back after {span(ended_s - began_s)}."
    elif ended_s < inf:
        length = f"It was back within {span(ended_s - began_s)}."
    lasting = "It has not come back."
    remedy = f"Start {name} again. {'' if kind == 'member_restarted' else advice}"
    if ended_s == inf and answers_without_serving(logs, name, events[-1].at_s):
        lasting = "It responded again later, but was not serving this cluster."
        remedy = _READ_LOG.format(name)
    elif down.start:
        remedy = _READ_LOG.format(name)
    alone = frozenset({name})
    return Finding(
        kind=kind,
        node=name,
        began_s=began_s,
        ended_s=ended_s,
        cause=cause,
        advice=advice,
        events=lost + events,
        members=alone,
        away=alone,
        is_unwitnessed=is_unwitnessed,
        lasting=lasting,
        remedy=remedy,
        is_down=True,
        length=length,
        is_change=kind == "member_upgraded" or (kind == "member_restarted" and _ends_setup(logs, down, began_s)),
    )


def _ends_setup(logs: Logs, down: Downtime, at_s: float) -> bool:
    """Return whether a restart is the one that `coord init` performs while it sets up a cluster.

    That command enables authentication in a first process, and then starts the node again for its clients.
    """
    if not down.start or down.start.number("boot") != _SECOND_BOOT or logs.voters(at_s) != {down.member}:
        return False
    changes = logs.named("client.access.changed", since_s=at_s - _SETUP_S, until_s=at_s)
    return any(one.text("operation") == "auth_enable" for one in changes)


def _how_it_ended(logs: Logs, down: Downtime, lost: list[Event], state: str) -> tuple[str, str, str]:
    """Determine how a process ended, and return the finding's kind, cause and advice.

    The texts have `{0}` in place of the member's name. `state` is the last state that the process saved, such as
    `serving`.
    """
    signs = [one for one in down.signs if not down.start or one.at_s <= down.start.at_s]
    host = {event.text("cause"): event for event in signs if event.name == HOST_ENDED}
    errors = [event.text("error").rstrip(".") for event in signs if event.name in ERRORS]
    told = [one for one in (*lost, *signs) if one.name == "peer.link.lost" and not is_read_late(logs, one)]
    proven = [one for one in told if _is_confirmed(one, signs)]
    farewells = {one.reason_code for one in proven if one.text("end") == "peer"}
    for cause in sorted(host.keys() & _HOST_CAUSES.keys(), key=list(_HOST_CAUSES).index):
        return "member_died", *_HOST_CAUSES[cause]
    if errors:
        return "member_died", f"{{0}} exited because of an error: {errors[0]}.", _READ_LOG
    if "stop" in host or any(one.name == STOPS[0] for one in signs):
        return _stopped(logs, down)
    is_orderly = ReasonCode.NODE_STOPPED in farewells or any(one.name in STOPS for one in signs)
    is_orderly |= state == "stopping" and not host
    is_orderly |= bool(down.start and not host and _has_own_log(logs, down) and _follows_a_shutdown(logs, down.start))
    if (is_orderly or ReasonCode.NODE_FAILED in farewells) and not host and _may_be_removed(logs, down):
        return (
            "unknown",
            "{0} exited. Cause unknown: it may have been stopped, or removed from the cluster.",
            _ADD_LOG,
        )
    if is_orderly:
        return _stopped(logs, down)
    if ReasonCode.NODE_FAILED in farewells:
        return "member_died", "{0} exited because of an error.", _READ_LOG
    died = "The process of {0} died without a clean shutdown."
    if exited := host.get("exit"):
        return "member_died", f"{died} systemd says: {exited.text('text').rstrip('.')}.", _LOOK_AT_HOST
    # A process that shuts down cleanly announces that in its log, and on each link that it opened. So a link that ends
    # without the announcement suggests a crash, but only if it was read to its end: a busy peer can get a socket error
    # before it has read the announcement.
    is_abrupt = any((one.text("direction"), one.reason_code) == ("in", ReasonCode.END_OF_STREAM) for one in proven)
    is_abrupt |= state == "serving"
    # If the process announced its exit on any link, it did not crash, however its other links ended.
    is_abrupt &= not farewells
    if (is_abrupt or _would_show_shutdown(logs, down)) and not any(one.reason_code in FAREWELLS for one in told):
        return "member_died", died, _LOOK_AT_HOST
    what = (
        "The port of {0} refused connections."
        if any(one.name == GONE for one in signs)
        else "{0} closed its connections to the other members."
    )
    what = "{0} was started again." if down.start else what
    return "unknown", f"{what} Cause unknown: no log shows why its process exited.", _ADD_LOG


def _follows_a_shutdown(logs: Logs, start: Event) -> bool:
    """Return whether the process before this `start` logged at least part of a clean shutdown."""
    before_s = logs.coverage.run_at(start.node, start.at_s)[0] - JUST_BEFORE_S
    since_s = max(logs.coverage.run_at(start.node, before_s)[0], logs.coverage.ran_since(start.node, before_s))
    steps = logs.named(STOPS[0], _FINISHED, STARTED, since_s=since_s, until_s=start.at_s)
    own = [one.name for one in steps if one.node == start.node and one is not start]
    return bool(own) and own[-1] != STARTED


def _has_own_log(logs: Logs, down: Downtime) -> bool:
    """Return whether the member's own log is complete from the process that ended to the start of the next."""
    if not down.start or down.start.name != STARTED or down.skips_boots:
        return False
    before_s = logs.coverage.run_at(down.member, down.start.at_s)[0] - JUST_BEFORE_S
    since_s = down.served_s if was_waiting(logs, down.member, before_s) else before_s
    return logs.coverage.is_whole(down.member, min([since_s, *(one.at_s for one in down.signs)]), down.start.at_s)


def _would_show_shutdown(logs: Logs, down: Downtime) -> bool:
    """Return whether the member's log would show a clean shutdown, had there been one.

    The log must cover the process from its start, or for longer than a shutdown takes. A shorter fragment could lie
    entirely within a shutdown.
    """
    if not down.start or not _has_own_log(logs, down):
        return False
    # No event shows how this process ended. If any member's log has a gap at the time of the restart, whatever caused
    # that gap may also have lost the lines about a clean shutdown.
    if not down.signs and any(logs.coverage.is_in_gap(node, down.start.at_s) for node in logs.nodes):
        return False
    since_s = logs.coverage.ran_since(
        down.member, logs.coverage.run_at(down.member, down.start.at_s)[0] - JUST_BEFORE_S
    )
    return since_s == -inf or logs.coverage.ran_until(down.member, since_s) > since_s + _SHUTDOWN_S


def _is_confirmed(lost: Event, signs: list[Event]) -> bool:
    """Return whether the node that logged a lost link also found the peer's port closed at that time.

    Without that, the loss may have been noticed late, or may concern a process on a copy of the member's directory.
    """
    return any((one.name, one.node) == (GONE, lost.node) and abs(one.at_s - lost.at_s) < NEWS_S for one in signs)


def _may_be_removed(logs: Logs, down: Downtime) -> bool:
    """Return whether the process may have exited because its member was removed from the cluster.

    To its peers, a removed member's exit looks like any other. A removal is ruled out if the member was still a voter,
    or if its id was seen again later.
    """
    gone = next((one for one in down.signs if one.name == GONE), None)
    if gone is None:
        is_new = down.start is not None and down.start.number("boot") == 1
        return down.back is None or is_new or logs.was_ever_removed(down.member)
    member = gone.text("member")
    later = logs.named(*LINK_UP, "peer.link.failed", since_s=gone.at_s)
    is_back = any(is_link_up(one) and one.text("member") == member for one in later)
    is_voter = logs.knows_voters(gone.at_s, among=member) and not logs.is_removed(
        down.member, gone.at_s, slack_s=_REMOVAL_LAG_S
    )
    return not is_back and not is_voter


def was_waiting(logs: Logs, name: str, at_s: float) -> bool:
    """Return whether the member's process had started but was not yet serving at `at_s`.

    A process that is stopped in that state logs no shutdown.
    """
    steps = logs.named(
        "node.process.started", "node.service.ready", since_s=logs.coverage.run_at(name, at_s)[0], until_s=at_s
    )
    return [one.name for one in steps if one.node == name] == ["node.process.started"]


def _stopped(logs: Logs, down: Downtime) -> tuple[str, str, str]:
    if down.back and down.signs:
        starts = [one for one in logs.named("node.process.started", until_s=down.back.at_s) if one.node == down.member]
        old = [one.text("version") for one in starts if one.at_s < down.signs[0].at_s]
        if old and old[-1] != (new := starts[-1].text("version")):
            return "member_upgraded", f"{{0}} was restarted, and changed from coord {old[-1]} to {new}.", ""
    forced = [f" Its shutdown was cut short: {one.text('reason')}." for one in down.signs if one.name == STOPS[1]]
    cause = f"{{0}} was stopped.{forced[0]}" if forced else "{0} was shut down cleanly."
    return "member_restarted", cause, "If this was planned, no action is needed."


def _cost_the_lead(logs: Logs, stall: Event) -> bool:
    if stall.is_end or stall.seconds() < _MISSED_S_MIN:
        return False
    lost = logs.named("raft.leader.lost", since_s=stall.at_s - stall.seconds() / 2, until_s=stall.at_s)
    return any(logs.name(one.text("leader")) == stall.node and one.reason_code in LEADER_UNHEARD for one in lost)


def pauses(logs: Logs) -> Iterator[Finding]:
    """Yield `member_paused` findings from the stalls that a member logged itself.

    Stalls caused by the member's own work or by its disk are left to other rules.
    """
    told = [event for event in logs.named(*STALLS) if event.seconds() >= LONG_STALL_S or _cost_the_lead(logs, event)]
    for run in runs(told, LONG_STALL_QUIET_S):
        if any(event.text("cause") in ("work", "disk") for event in run) and not any(
            event.text("cause") == "processor" for event in run
        ):
            continue
        name = run[0].node
        intervals = logs.intervals_of(run)
        began_s = intervals[0].began_s
        ended_s = intervals[-1].ended_s
        cause = f"{name} did not run for {span(max(event.seconds() for event in run))}."
        if len(intervals) > 1:
            times = count_of([event for event in run if event.name == run[0].name])
            cause += f" It stalled {max(times, len(intervals))} times in {span(ended_s - began_s)}."
        if any(event.line.get("was_stopped") is True for event in run):
            cause += " A signal had stopped its process."
        alone = frozenset({name})
        yield Finding(
            kind="member_paused",
            node=name,
            began_s=began_s,
            ended_s=ended_s,
            cause=cause,
            advice=pause_advice(name),
            events=run,
            members=alone,
            away=alone,
            is_down=len(intervals) == 1,
            times=intervals,
        )


def pause_advice(name: str) -> str:
    """Return the advice for a member whose process was paused."""
    return f"Check the host of {name} for a stopped process, a paused VM, swapping or a CPU limit."
