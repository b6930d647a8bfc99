"""Rules for a data directory that was rolled back or emptied."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.event import ERRORS, LINK_UP, ROLLBACK_CODES, STARTED, Event
from coord.explain.logs import AT, Finding, Logs, RiskyAdvice, runs
from coord.explain.rules.downtimes import is_second_start
from coord.explain.rules.times import JUST_BEFORE_S, LOADED_S, SETTLING_S
from coord.reasons import ReasonCode

_STORED: Final = ("snapshot.file.finished", "wal.segment.released")
"""Events whose `index` is an entry that the store has reached. By S3, the write-ahead log has that entry on disk, so a
later start with a shorter log proves a disk rollback."""
_JOIN_S: Final = 60.0
"""A process that starts on an empty data directory reveals within this time which cluster it is meant to join."""
_SAME_LOSS_S: Final = 10.0


def _own_proofs(logs: Logs) -> Iterator[tuple[str, Event]]:
    """Yield the starts at which a member's own log shows that its data directory has lost data.

    Each start event comes with "older" if the directory was rolled back, or with "empty" if it was wiped.
    """
    boots: set[tuple[str, float]] = set()
    # For each data directory, the highest term and log index that are known to have been on its disk.
    synced: dict[str, tuple[float, float]] = {}
    starts: dict[str, Event] = {}
    served: set[str] = set()
    # The start events whose restored Raft state has been checked. A process restores its state only once.
    restored: set[Event] = set()
    for event in logs.named(STARTED, "raft.election.won", "raft.state.restored", "raft.leader.found", *_STORED):
        node = event.node
        before = starts.get(event.node)
        directory = before.text("incarnation") if before else ""
        is_same_run = before is not None and logs.coverage.ran_until(node, before.at_s) >= event.at_s
        term, index = synced.get(directory, (0, 0))
        if event.name == STARTED:
            if before and logs.coverage.ran_until(node, before.at_s) > event.at_s:
                del starts[node]
                # Ignore the start of a duplicate process, which was launched while the member's real process was still
                # running.
                continue
            starts[node] = event
            boot = (event.text("incarnation"), event.number("boot"))
            created = logs.named("node.identity.created", since_s=event.at_s - 1, until_s=event.at_s)
            if boot[0] and boot in boots:
                boots = {one for one in boots if one[0] != boot[0] or one[1] < boot[1]}
                synced.pop(boot[0], None)
                yield "older", event
            elif node in served and boot[1] == 1 and any(one.node == node for one in created):
                served.remove(node)
                yield "empty", event
            boots.add(boot)
        elif event.name != "raft.state.restored":
            served |= {node} if event.cluster == logs.cluster else set()
            if directory and is_same_run:
                # The term of a won election is known to be on disk, because a candidate syncs its term before it asks
                # for votes.
                term = event.term if event.name == "raft.election.won" else term
                synced[directory] = term, max(index, event.number("index"))
        elif before and is_same_run and before not in restored:
            restored.add(before)
            if event.term < term or event.number("last_index") < index:
                del synced[directory]
                yield "older", before


def _is_copy(logs: Logs, name: str, at_s: float) -> bool:
    """Return whether a second process ran on a copy of the member's data directory at about `at_s`.

    That looks like a disk rollback, but the member itself has lost nothing.
    """
    near = logs.named(
        "peer.member.copied",
        "peer.hello.refused",
        "peer.link.refused",
        since_s=at_s - SETTLING_S,
        until_s=at_s + SETTLING_S,
    )
    copies = (one for one in near if one.name == "peer.member.copied" or one.text("code") == "copied")
    return any(name == (logs.other(one) if is_by_refuser(one) else one.node) for one in copies)


def lost_disks(logs: Logs) -> Iterator[Finding]:
    """Yield a `disk_lost` finding for each member that restarted with an empty data directory.

    A member that had been removed before is not reported, because it was replaced on purpose. Nor is one that kept
    running while a second process was started with its name.
    """
    about: dict[str, list[Event]] = defaultdict(list)
    emptied = {start for what, start in _own_proofs(logs) if what == "empty" and start.text("member") != "0"}
    for start in (one for one in logs.named(STARTED) if one.number("boot") == 1 and not is_second_start(logs, one)):
        if logs.knows_voters(start.at_s - JUST_BEFORE_S) and not logs.is_removed(start.node, start.at_s, slack_s=0):
            # A process on an empty directory may be meant for a different cluster, so look for evidence that it belongs
            # to this one. A member that refuses a voter as `already-joined` also knows that voter's former directory.
            ran_s = max(logs.coverage.ran_until(start.node, start.at_s) - start.at_s, LOADED_S)
            names = ("cluster.member.added", "peer.hello.refused", *ERRORS)
            later = logs.named(*names, since_s=start.at_s, until_s=start.at_s + min(ran_s, _JOIN_S))
            own = [one for one in later if one.node == start.node and one.name != "peer.hello.refused"]
            is_ours = any(one.cluster or one.reason_code == ReasonCode.OTHER_DIRECTORY for one in own)
            refused = {one.text("name") for one in later if one.text("code") == "already-joined"}
            if (is_ours and start in emptied) or start.node in refused & logs.voters(start.at_s):
                about[start.node].append(start)
    for event in logs.named("cluster.member.emptied"):
        about[logs.other(event)].append(event)
    for name, events in about.items():
        for run in runs(sorted(events, key=AT), _SAME_LOSS_S, by_node=False):
            later = logs.named("cluster.member.promoted", *LINK_UP, since_s=run[-1].at_s)
            back = [one for one in later if logs.other(one) == name][:1]
            cause = f"{name} started with an empty data directory."
            if run[-1].name != STARTED:
                cause += " The leader began to add it again as a new member."
            alone = frozenset({name})
            advice = f"Find out why {name} lost its data, unless this was planned."
            ended_s = back[0].at_s if back else inf
            yield Finding(
                kind="disk_lost",
                node=name,
                began_s=run[0].at_s,
                ended_s=ended_s,
                cause=cause,
                advice=advice,
                events=run + back,
                members=alone,
                away=alone,
            )


def rollbacks(logs: Logs) -> Iterator[Finding]:
    """Yield a `disk_rollback` finding for each member that started on an older disk, or has lost log entries."""
    about: dict[str, list[Event]] = defaultdict(list)
    own = [start for what, start in _own_proofs(logs) if what == "older"]
    for event in sorted([*own, *logs.named("node.past.lost", "peer.hello.refused")], key=AT):
        if event.name != "peer.hello.refused":
            about[event.node].append(event)
        elif event.text("code") in ROLLBACK_CODES and not event.is_end:
            about[logs.other(event)].append(event)
    for name, events in about.items():
        ended_s = -inf
        for run in runs(events, SETTLING_S, by_node=False):
            is_told = run[-1].at_s <= ended_s or all(event.text("code") == "returning" for event in run)
            if not is_told and not _is_copy(logs, name, run[0].at_s) and not may_be_old_boot(logs, name, run):
                yield (finding := _rollback(logs, name, run))
                ended_s = finding.ended_s


def is_by_refuser(refusal: Event) -> bool:
    """Return whether a refusal was logged by the refusing side. A dialer can refuse the answer to its hello too."""
    return refusal.name == "peer.hello.refused" or refusal.line.get("is_own") is True


def may_be_old_boot(logs: Logs, name: str, run: list[Event]) -> bool:
    """Return whether these lines may only be about a hello that arrived after its sender had restarted.

    Such a hello has an old boot number too. But a member that was really rolled back is refused again, or says so.
    """
    until_s = run[0].at_s + LOADED_S
    if not all(is_by_refuser(one) and one.text("code") == "old-boot" and one.at_s < until_s for one in run):
        return False
    links = logs.named(*LINK_UP, since_s=run[0].at_s, until_s=until_s)
    has_ended = all(one.line.get("began") and logs.end_of([one]) < until_s for one in run if not one.is_end)
    return has_ended or any(logs.other(one) == name for one in links)


def _refusals(logs: Logs, name: str, since_s: float, until_s: float) -> list[Event]:
    """Return the lines in which other members refuse the member `name` for a rollback or for lost entries."""
    refusals = logs.named("peer.hello.refused", since_s=since_s, until_s=until_s)
    return [one for one in refusals if logs.other(one) == name and one.text("code") in ROLLBACK_CODES]


def _rollback(logs: Logs, name: str, run: list[Event]) -> Finding:
    began_s = run[0].at_s
    ended_s = run[-1].at_s
    back = []
    if noticed := [one for one in run if one.name != STARTED and one.text("code") != "returning"]:
        later = logs.named("node.past.regained", "cluster.member.published", *LINK_UP, since_s=noticed[-1].at_s)
        back = [one for one in later if (logs.other(one) or one.node) == name][:1]
        ended_s = max(ended_s, back[0].at_s) if back else inf
    refusals = _refusals(logs, name, began_s, ended_s)
    own = logs.named("peer.link.refused", since_s=began_s - SETTLING_S, until_s=run[-1].at_s + SETTLING_S)
    own = [one for one in own if one.node == name and not one.line.get("is_own")]
    if any(one.text("code") == "lost-entries" for one in (*run, *own)):
        cause = f"{name} has lost entries of its log."
        advice = f"Find out whether the disk of {name} was rolled back, or files of its log were deleted."
    else:
        cause = f"{name} started on an older copy of its disk."
        advice = (
            f"Find out what rolled back the disk of {name}, such as a VM snapshot. Use 'coord snapshot' for backups "
            "instead."
        )
    # Releases up to 0.10 do not log `can_rejoin`. The newest line counts, because the operator may have changed the
    # member's files or release between two starts.
    verdict = next((one for one in reversed(refusals) if isinstance(one.line.get("can_rejoin"), bool)), None)
    lasting = "The logs do not show that it has ended."
    remedy = ""
    if verdict is not None and not verdict.line["can_rejoin"]:
        cause += f" {verdict.node} found that it cannot rejoin by itself."
        remedy = RiskyAdvice(f"{verdict.node} says: {verdict.text('reason').rstrip('.')}.")
    elif verdict is not None:
        lasting = "It cannot vote until the other members accept it."
    elif refusals:
        remedy = f"The reason for the refusal says what to do, and --verbose shows it. {advice}"
    # A member that was removed and added again has the same name, but a new id.
    if back and all(back[0].text("member") in ("", one.text("member")) for one in refusals):
        cause += " The other members accepted it again."
    alone = frozenset({name})
    return Finding(
        kind="disk_rollback",
        node=name,
        began_s=began_s,
        ended_s=ended_s,
        cause=cause,
        advice=advice,
        events=run + back,
        members=alone,
        away=alone,
        lasting=lasting,
        remedy=remedy,
    )
