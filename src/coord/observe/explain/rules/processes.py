"""Rules for a process that ended or did not run, and for a disk that was rolled back."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from attrs import define, field

from coord.observe.event_spec import LONG_STALL_QUIET_S, LONG_STALL_S
from coord.observe.explain.event import Event, span
from coord.observe.explain.logs import Finding, Logs, count_of, runs
from coord.observe.explain.rules.outages import LINK_UP, silent_since

STALLS: Final = ("loop.wake.delayed", "lease.clock.delayed", "loop.turn.stalled")
_ROLLBACK_CODES: Final = ("lost-entries", "old-boot", "returning")
_OWN_ENDS: Final = ("node.shutdown.started", "node.process.failed", "wal.sync.failed", "store.flush.failed")
_STARTED: Final = "node.identity.loaded"


@define
class _Downtime:
    member: str
    events: list[Event] = field(factory=list)
    back: Event | None = None
    has_restarted: bool = False


def _downtimes(logs: Logs, member: str, events: list[Event]) -> Iterator[_Downtime]:
    """Yield each time that a member's process ended. A higher `boot` proves it even if nobody saw the end."""
    down, known = None, ("", 0.0)
    for event in events:
        if event.name in (*_OWN_ENDS, "peer.process.gone"):
            down = down or _Downtime(member)
            down.events.append(event)
            continue
        process = event.text("member"), event.number("boot")
        is_new = bool(known[1] and process[1]) and (process[0] != known[0] or process[1] > known[1])
        if is_new or (event.name == _STARTED and (down or logs.has_logged(member, -inf, event.at_s - 60))):
            down = down or _Downtime(member)
            down.events.append(event)
            down.has_restarted = True
        if down and event.name != _STARTED:
            # A firewall that rejects looks like a dead process, until the same process answers again.
            is_same = known[1] or logs.has_logged(member, down.events[0].at_s - 0.5, down.events[0].at_s + 0.5)
            if down.has_restarted or (process[1] and not is_same):
                down.back = event
                yield down
                down = None
            elif process[1] and all(one.node != member for one in down.events):
                down = None
        if process[1] and (is_new or not known[1] or event.name == _STARTED):
            known = process
    if down and (
        down.has_restarted
        or down.events[0].node == member
        or not logs.has_logged(member, down.events[0].at_s + 0.5, inf)
    ):
        yield down


def ended_processes(logs: Logs) -> Iterator[Finding]:
    """`member_died`, `member_restarted` and `disk_rollback`."""
    about: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named(*_OWN_ENDS, _STARTED, "node.service.ready", "peer.process.gone", *LINK_UP):
        about[logs.other(event) if event.name.startswith("peer.") else event.node].append(event)
    downs = [
        _ended(logs, down)
        for member, events in about.items()
        for down in _downtimes(logs, member, events)
        if member and not logs.is_removed(member, down.events[0].at_s)
    ]
    for rollback in _rollbacks(logs):
        # The restart was a part of the rollback.
        for down in downs:
            if down.node == rollback.node and down.began_s <= rollback.began_s <= down.ended_s + 5:
                rollback.began_s, rollback.events = down.began_s, down.events + rollback.events
                downs.remove(down)
                break
        yield rollback
    yield from downs


def _ended(logs: Logs, down: _Downtime) -> Finding:
    name, first = down.member, down.events[0]
    near = logs.named("peer.link.lost", since_s=first.at_s - 0.5, until_s=first.at_s + 0.1)
    lost = [event for event in near if logs.other(event) == name]
    began_s = min(event.at_s for event in (first, *lost))
    if first.name not in (*_OWN_ENDS, "peer.process.gone"):
        began_s, lost = silent_since(logs, name, first.at_s)
    errors = [event.text("error") for event in down.events if event.name in _OWN_ENDS[1:]]
    farewells = {event.text("reason") for event in lost if event.text("end") == "peer"}
    kind, advice = "member_died", f"Read the last lines of the log of {name}, and mend what they name."
    if first.name == "node.shutdown.started" or (not errors and farewells & {"the node stops", ""}):
        kind, advice = "member_restarted", "Nothing needs to be done, if this was planned."
        cause = f"{name} was stopped in order."
    elif errors or "the node has failed" in farewells:
        cause = f"{name} ended because of an error" + (f": {errors[0].rstrip('.')}." if errors else ".")
    else:
        cause = f"The process of {name} died without a shutdown."
        advice = f"Look on the host of {name} for a kill, a lack of memory (dmesg) or a reboot."
    is_unwitnessed = first.name == _STARTED and not lost
    if down.back is None:
        cause, advice = f"{cause} It is not back.", f"Start {name} again. {advice if kind == 'member_died' else ''}"
    elif not is_unwitnessed:
        cause += f" It was back after {span(down.back.at_s - began_s)}."
    ended_s, events = (down.back.at_s, [down.back]) if down.back else (inf, [])
    alone, events, advice = frozenset({name}), lost + down.events + events, advice.strip()
    return Finding(kind, name, began_s, ended_s, cause, advice, events, alone, alone, is_unwitnessed=is_unwitnessed)


def _rollbacks(logs: Logs) -> Iterator[Finding]:
    about: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named("node.past.lost", "peer.hello.refused"):
        if event.name == "node.past.lost":
            about[event.node].append(event)
        elif event.text("code") in _ROLLBACK_CODES and not event.is_end:
            about[logs.other(event)].append(event)
    for name, events in about.items():
        ended_s = -inf
        for run in runs(events, 5, by_node=False):
            if run[0].at_s <= ended_s or all(event.text("code") == "returning" for event in run):
                continue
            later = logs.named("node.past.regained", "cluster.member.published", since_s=run[0].at_s)
            back = next((one for one in later if (logs.other(one) or one.node) == name), None)
            ended_s = back.at_s if back else inf
            cause = f"{name} started on an older copy of its disk, which lacks acknowledged writes. "
            cause += "The others brought it up to date." if back else "It has no vote until the others accept it."
            advice = (
                f"Find out what rolled the disk of {name} back, such as a VM snapshot. Restore by 'coord snapshot'."
            )
            alone, evidence = frozenset({name}), [*run, back] if back else run
            yield Finding("disk_rollback", name, run[0].at_s, ended_s, cause, advice, evidence, alone, alone)


def pauses(logs: Logs) -> Iterator[Finding]:
    """`member_paused`, by the member's own word. A stall for work or for the disk belongs to other rules."""
    told = [event for event in logs.named(*STALLS) if event.seconds() >= LONG_STALL_S]
    for run in runs(told, LONG_STALL_QUIET_S):
        if any(event.text("cause") in ("work", "disk") for event in run) and not any(
            event.text("cause") == "processor" for event in run
        ):
            continue
        # The end of a condition repeats the longest stall, but has the time of the last one.
        stalls = [event for event in run if not event.is_end] or run
        name, longest = run[0].node, max(event.seconds() for event in run)
        began_s = min(event.at_s - event.seconds() for event in stalls)
        ended_s = run[-1].at_s
        times = count_of([event for event in run if event.name == run[0].name])
        cause = f"{name} did not run for {span(longest)}."
        if ended_s - began_s > longest + 1:
            cause += f" It stalled {times} times in {span(ended_s - began_s)}."
        if any(event.line.get("was_stopped") is True for event in run):
            cause += " A signal had stopped its process."
        alone = frozenset({name})
        yield Finding("member_paused", name, began_s, ended_s, cause, pause_advice(name), run, alone, alone)


def pause_advice(name: str) -> str:
    """Return the next step after a pause."""
    return f"Check the host of {name} for a stopped process, a paused VM, swapping or a CPU limit."
