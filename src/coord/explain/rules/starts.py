"""Rules for a process that started but never got as far as serving clients."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.clusters import ends_second_process
from coord.explain.event import ERRORS, HOST_ENDED, LINK_UP, STARTED, Event, counted
from coord.explain.logs import Finding, Logs, RiskyAdvice
from coord.explain.rules.downtimes import is_failed_start, next_sign_of_life
from coord.explain.rules.times import LOADED_S

_ERRORS_SHOWN: Final = 3


def failed_starts(logs: Logs) -> Iterator[Finding]:
    """Yield one `start_failed` finding for each series of failed attempts to start a member."""
    failing: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named(*ERRORS, HOST_ENDED, "node.service.ready", *LINK_UP):
        name = logs.other(event) if event.name in LINK_UP else event.node
        if is_failed_start(logs, event) and event.text("cause") != "stop":
            if name in failing and _is_second(logs, failing[name][-1]) and not _is_second(logs, event):
                yield _failed_start(logs, name, failing.pop(name), event.at_s)
            failing[name].append(event)
        elif name in failing and event.name not in (*ERRORS, HOST_ENDED):
            yield _failed_start(logs, name, failing.pop(name), event.at_s)
    for name, events in failing.items():
        yield _failed_start(logs, name, events, next_sign_of_life(logs, name, events[-1].at_s))


def _is_second(logs: Logs, failure: Event) -> bool:
    """Return whether the failed process was a duplicate, started while the member was already running."""
    return ends_second_process(failure) or logs.coverage.ran_until(failure.node, failure.at_s) > failure.at_s + LOADED_S


def waiting_starts(logs: Logs) -> Iterator[Finding]:
    """Yield a `warning` finding for a node whose log ends while it is still waiting to join its cluster."""
    waits = logs.named("node.arrival.waiting", "node.arrival.founding", "node.arrival.joined", STARTED, *ERRORS)
    for name, last in {event.node: event for event in waits}.items():
        is_last = logs.coverage.is_whole(name, last.at_s, inf)
        if last.name == "node.arrival.waiting" and is_last:
            cause = f"{name} has an empty data directory, and waited for its peers: {'; '.join(last.texts('reasons'))}."
            advice = RiskyAdvice(
                "Start the other members, or fix the reported problem. Check that the data disks are mounted. If all "
                "members have lost their data, stop them, and restore a backup with 'coord init --from BACKUP' or "
                "'coord snapshot restore'."
            )
            yield Finding(
                kind="warning",
                node=name,
                began_s=last.at_s,
                ended_s=inf,
                cause=cause,
                advice=advice,
                events=[last],
                lasting="Its log ends there.",
            )


def _failed_start(logs: Logs, name: str, events: list[Event], ended_s: float) -> Finding:
    told = [one for one in events if one.text("error")] or events
    errors = list(dict.fromkeys((one.text("error") or one.text("text")).rstrip(".") for one in told))
    tries = max(sum(one.name == ERRORS[0] for one in events), sum(one.text("cause") == "exit" for one in events))
    often = f" {counted(tries, 'time')}" if tries > 1 else ""
    cause = f"{name} failed to start{often}: {'; '.join(errors[-_ERRORS_SHOWN:])}."
    alone = frozenset({name})
    last_s = events[-1].at_s
    advice = ""
    if _is_second(logs, events[-1]):
        cause = f"{cause} Another process of {name} was running at the time."
        ended_s = last_s
        alone = frozenset()
        advice = "If that other process is serving, leave it and its data alone."
    elif ended_s < inf:
        # The member was seen running after its failed start. Say that a later start succeeded only if its log shows
        # one, because otherwise an earlier process may have been running all along.
        ready = logs.named("node.service.ready", since_s=last_s, until_s=ended_s + LOADED_S)
        cause += (
            " A later start succeeded."
            if any(one.node == name for one in ready)
            else f" {name} was seen running later."
        )
    remedy = f"Fix the cause of the error, and start {name} again."
    return Finding(
        kind="start_failed",
        node=name,
        began_s=events[0].at_s,
        ended_s=ended_s,
        cause=cause,
        advice=advice,
        events=events,
        members=alone,
        away=alone,
        lasting="The logs show no later start.",
        remedy=remedy,
    )
