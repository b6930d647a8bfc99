"""Finds the periods in which a member's process was down, from its own log, its peers' and its host's."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from attrs import define, field

from coord.explain.clusters import ends_second_process
from coord.explain.event import DOWNTIME, ERRORS, HOST_ENDED, LINK_UP, STARTED, Event
from coord.explain.logs import Logs
from coord.explain.rules.outages import is_link_up
from coord.explain.rules.times import JUST_BEFORE_S, LOADED_S, NEWS_S, ROUNDING_S
from coord.observe.event_spec import LONG_STALL_S
from coord.reasons import ReasonCode

STALLS: Final = ("loop.wake.delayed", "lease.clock.delayed", "loop.turn.stalled")
STOPS: Final = ("node.shutdown.started", "node.shutdown.forced")
FAREWELLS: Final = (ReasonCode.NODE_STOPPED, ReasonCode.NODE_FAILED)
GONE: Final = "peer.process.gone"
ALIVE_LAG_S: Final = 7.0
"""A process can have lived this much longer than the last "still alive" timestamp that it saved to disk."""
_READY: Final = "node.service.ready"
_LATE_S: Final = 0.5
"""Other members may log the end of a process up to this much earlier or later than it really happened."""
_OUTLIVED_S: Final = 2.0
"""If a node keeps logging for this long after its host reported the end of a process, the report was about a different
process."""
_SIGNS_MAX: Final = 32


@define
class Downtime:
    """One period in which a member's process was down.

    `signs` are the events that show that the process ended. `start` is the event that proves that a new process
    started, and `back` is the event that shows that the new one works.
    """

    member: str
    signs: list[Event] = field(factory=list)
    start: Event | None = None
    back: Event | None = None
    skips_boots: bool = False
    served_s: float = -inf
    """When the process that ended last became ready, or last had a link to another member come up.

    It is set only if the next process's start is the first sign of the downtime. Otherwise, or if there was no such
    event, it is minus infinity."""


def is_failed_start(logs: Logs, event: Event) -> bool:
    """Return whether an event records the end of a process that never got as far as serving clients."""
    if ends_second_process(event) or (event.name == HOST_ENDED and event.line.get("is_start") is True):
        return True
    return event.name in (*ERRORS, HOST_ENDED) and logs.is_starting(event)


def downtimes(logs: Logs) -> Iterator[Downtime]:
    """Yield a `Downtime` for each time that a member's process ended."""
    about: dict[str, list[Event]] = defaultdict(list)
    names = (*STOPS, *ERRORS, HOST_ENDED, STARTED, _READY, GONE, *LINK_UP, "peer.link.lost", "peer.link.failed")
    for event in logs.named(*names):
        if member := logs.other(event) if event.name.startswith("peer.") else event.node:
            about[member].append(event)
    for member, events in about.items():
        yield from _downtimes(logs, member, events)


def is_read_late(logs: Logs, event: Event) -> bool:
    """Return whether `event` was logged just as its node resumed from a long stall.

    Such an event may be about a link that ended much earlier, so its time is unreliable. `peer.process.gone` never
    counts as late: it reports that a new connection was refused, not that an old link ended.
    """
    stalls = logs.named(*STALLS, since_s=event.at_s - _LATE_S, until_s=event.at_s + _LATE_S)
    return event.name != GONE and any(one.node == event.node and one.seconds() >= LONG_STALL_S for one in stalls)


def _is_end(logs: Logs, member: str, event: Event) -> bool:
    if event.node != member and is_read_late(logs, event):
        return False
    if event.name == GONE:
        # A firewall that rejects connections looks like a dead process. But in that case the supposedly dead member
        # keeps running, and logs the loss of its own links.
        near = logs.named(GONE, "peer.link.lost", since_s=event.at_s - _LATE_S, until_s=event.at_s + _LATE_S)
        is_mutual = any((one.node, logs.other(one), one.name) == (member, event.node, GONE) for one in near)
        has_run = logs.coverage.ran_until(member, event.at_s - _LATE_S) >= event.at_s + _LATE_S
        return not is_mutual and not (has_run and logs.coverage.has_info(member))
    if event.name == "peer.link.lost":
        # A member that was partitioned can receive a peer's shutdown notice late. So if the peer's own log covers this
        # time, rely on that log instead.
        is_late = logs.coverage.is_whole(member, event.at_s - _LATE_S, event.at_s + _LATE_S)
        return event.text("end") == "peer" and event.reason_code in FAREWELLS and not is_late
    if event.name == HOST_ENDED and logs.coverage.ran_until(member, event.at_s) > event.at_s + _OUTLIVED_S:
        return False
    return event.name in (*STOPS, *ERRORS, HOST_ENDED) and not is_failed_start(logs, event)


def _downtimes(logs: Logs, member: str, events: list[Event]) -> Iterator[Downtime]:
    down: Downtime | None = None
    known_id = ""
    known_boot = 0.0
    has_failed = False
    served_s = -inf
    for event in events:
        has_failed |= served_s == -inf and is_failed_start(logs, event)
        if _is_end(logs, member, event):
            if down and not down.start and _has_run_between(logs, down, event):
                yield down
                down = None
            elif down and down.start and _hides_return(logs, down.start, event):
                down.back = event
                yield down
                down = None
            down = down or Downtime(member)
            down.signs.append(event)
        elif event.name == STARTED:
            if _follows_a_process(logs, event, bool(down or known_boot)) and (down or not has_failed):
                down = down or Downtime(
                    member, skips_boots=0 < known_boot < event.number("boot") - 1, served_s=served_s
                )
                down.start = down.start or event
            known_id = ""
            known_boot = event.number("boot")
            served_s = -inf
        elif event.name == _READY or is_link_up(event):
            boot = event.number("boot")
            is_same_id = known_id in ("", event.text("member"))
            # A higher boot number on a link proves a restart that nobody observed. This is not needed if the member's
            # own log is complete, since that shows the restart itself.
            if is_same_id and 0 < known_boot < boot and not logs.coverage.is_whole(member, event.at_s, event.at_s):
                down = down or Downtime(member, skips_boots=True)
                down.start = down.start or event
            if down and (down.start or not (is_same_id and 0 < known_boot == boot)):
                down.back = event
                yield down
                down = None
            elif down and all(one.node != member for one in down.signs):
                down = None
            known_id, known_boot = (event.text("member"), boot) if boot else (known_id, known_boot)
            has_failed = False
            served_s = event.at_s
    if down:
        yield down


def is_second_start(logs: Logs, start: Event) -> bool:
    """Return whether a process started beside the member's real one, whose log goes on after that process's."""
    first_s = logs.coverage.run_at(start.node, start.at_s)[0]
    ready = logs.named(_READY, since_s=first_s, until_s=start.at_s) if first_s > -inf else ()
    return any(one.node == start.node and one.seq > start.seq and one.at_s < start.at_s for one in ready)


def _follows_a_process(logs: Logs, start: Event, is_known: bool) -> bool:
    """Return whether a start event proves that an earlier process of the member has ended.

    The start of a second process beside the running one, as on a copied directory, does not.
    """
    if is_second_start(logs, start):
        return False
    first_s = logs.coverage.run_at(start.node, start.at_s)[0]
    return is_known or logs.coverage.run_at(start.node, first_s - JUST_BEFORE_S)[0] > -inf


def _has_run_between(logs: Logs, down: Downtime, event: Event) -> bool:
    """Return whether `event` is about the end of a later process than the one in `down`.

    A node logs each kind of sign once per ended process, so a repeat means that a process ran in between, whose start
    is missing from the logs.
    """
    return any(
        (one.node, one.name, one.text("direction")) == (event.node, event.name, event.text("direction"))
        and one.name != HOST_ENDED
        and one.at_s + _LATE_S < event.at_s
        for one in down.signs[-_SIGNS_MAX:]
    )


def _hides_return(logs: Logs, start: Event, end: Event) -> bool:
    """Return whether a member ran Raft until its own line `end`, and a gap may hide that it became ready after `start`.

    That line is then the first to show that the member was back, and it begins another downtime.
    """
    return end.node == start.node and end.term > 0 and not logs.coverage.is_whole(end.node, start.at_s, end.at_s)


def next_sign_of_life(logs: Logs, name: str, since_s: float) -> float:
    """Return the first time after `since_s` at which the member evidently ran again, or infinity.

    This is for logs that lack the lines of its restart.
    """
    for event in logs.named("peer.link.lost", "raft.leader.lost", "peer.link.failed", since_s=since_s + NEWS_S):
        is_farewell = logs.other(event) == name and event.reason_code in FAREWELLS
        if is_farewell or (event.node == name and logs.coverage.ran_until(name, since_s) < event.at_s):
            return event.at_s
    return inf


def last_life(logs: Logs, down: Downtime) -> tuple[Event | None, float]:
    """Return the successor's `node.downtime.measured` event, and when the ended process was last known alive.

    After a disk rollback, that event reports a time that is too early. So if other log lines contradict the event, it
    is ignored, and the result is None and minus infinity.
    """
    start = down.start
    name = down.member
    if start is None or start.name != STARTED:
        return None, -inf
    run_s, next_run_s = logs.coverage.run_at(name, start.at_s)
    # A rolled-back disk repeats a boot number, so the line of a later process could pass for that of this one.
    back_s = down.back.at_s + LOADED_S if down.back else inf
    for told in logs.named(DOWNTIME, since_s=start.at_s, until_s=min(next_run_s, back_s)):
        is_ours = told.text("cluster_id") in ("0", logs.cluster)
        if (told.node, told.number("boot")) == (name, start.number("boot")) and is_ours:
            saved_s = told.at_s - told.seconds()
            own = logs.events_of(name, saved_s + ROUNDING_S, run_s - JUST_BEFORE_S)
            links = [one for one in logs.named(*LINK_UP, since_s=saved_s, until_s=run_s) if logs.other(one) == name]
            links = [one for one in links if one.number("boot") != start.number("boot")]
            alive_s = max([saved_s, *(one.at_s for one in (*own, *links))])
            if alive_s <= min(saved_s + ALIVE_LAG_S, run_s) and not any(one.name == STARTED for one in own):
                return told, alive_s
    return None, -inf
