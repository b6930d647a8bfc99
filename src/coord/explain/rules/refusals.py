"""Rules for connections that a node refused, from other members or from clients."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.event import LINK_UP, ROLLBACK_CODES, STARTED, Event, listed
from coord.explain.logs import Finding, Logs, count_of, runs
from coord.explain.rules.directories import is_by_refuser, may_be_old_boot
from coord.explain.rules.times import LOADED_S, RETRIES_S, ROUNDING_S, SETTLING_S
from coord.protocol.peer.hello import RefusalCode
from coord.reasons import ReasonCode

_PASSING: Final = (
    "not-ready", "returning", "unknown-member", "removed", "not-added", "other-name", "unknown-key", "already-joined",
)  # fmt: skip
_EARLIER: Final = "earlier-start"
_COPIED: Final = ("copied", _EARLIER)
_EXITS: Final = (*_COPIED, *(code for code in RefusalCode if code.is_final))
"""A process that is refused with one of these codes may exit by itself."""
_PASSING_S: Final = 10.0
"""Some refusals of a peer's connection, whose codes are listed in `_PASSING`, are normal during a start or a membership
change, until all members have learned of it. They become an incident if they last this long."""
_RELOADED: Final = "Nodes reload changed TLS files automatically."
_TLS_ADVICE: Final[dict[str, str]] = {
    ReasonCode.TLS_SETTINGS: (
        "Compare the TLS settings of both sides: the URL scheme (http:// or https://), and the certificate, key and "
        "CA files."
    ),
    # The advice names two possible fixes, because the other side often does not say why it rejected the certificate,
    # and a new certificate would not help if its CA file is wrong.
    ReasonCode.OWN_CERTIFICATE: (
        "Check that the other side has the CA of that certificate in its CA file. If it does, renew or replace the "
        f"certificate. {_RELOADED}"
    ),
    ReasonCode.PEER_CERTIFICATE: (
        "Renew or replace that certificate. Add its CA to the CA file only if you trust everyone who has a "
        f"certificate from that CA. {_RELOADED}"
    ),
}


def is_tls_refusal(event: Event) -> bool:
    """Return whether a connection has failed on a certificate, or on the settings of TLS."""
    return event.reason_code in _TLS_ADVICE


def _tls_reason(event: Event) -> str:
    return (event.text("error") or event.text("reason")).rstrip(".") if is_tls_refusal(event) else ""


def refused_certificates(logs: Logs) -> Iterator[Finding]:
    """Yield `tls_refused` findings for TLS failures between members, and with other callers at any port."""
    dials = [event for event in logs.named("peer.link.failed", "peer.link.refused") if _tls_reason(event)]
    members: list[Finding] = []
    for run in runs(dials, RETRIES_S, by_node=False):
        # If one member has the wrong CA, both sides refuse each other. So blame the member that appears in the most
        # failing pairs, and only on a tie the one whose certificate was rejected most often.
        pairs = Counter(name for pair in {frozenset((one.node, logs.other(one))) for one in run} for name in pair)
        blamed = Counter(logs.other(one) if one.reason_code == ReasonCode.PEER_CERTIFICATE else one.node for one in run)
        name = max(sorted(pairs), key=lambda one: (pairs[one], blamed[one]))
        told = next((one for one in run if one.node != name), run[0])
        later = logs.named(*LINK_UP, since_s=run[-1].at_s - ROUNDING_S)
        back = [one for one in later if (one.node, logs.other(one)) == (run[-1].node, logs.other(run[-1]))]
        back = [one for one in back if one.name == "peer.link.opened"][:1]
        cause = f"TLS connections between {name} and {listed(sorted(pairs.keys() - {name}))} were refused. "
        cause += f"{told.node} says: {_tls_reason(told)}."
        alone = frozenset({name})
        ended_s = back[0].at_s if back else logs.end_of(run)
        advice = _TLS_ADVICE[told.reason_code]
        members.append(
            Finding(
                kind="tls_refused",
                node=name,
                began_s=run[0].at_s,
                ended_s=ended_s,
                cause=cause,
                advice=advice,
                events=run + back,
                members=alone,
                away=alone,
            )
        )
    yield from members
    callers: dict[tuple[str, str], list[Event]] = defaultdict(list)
    for event in logs.named("client.connection.refused", "peer.connection.refused"):
        is_member = event.name.startswith("peer.") and any(
            one.began_s - SETTLING_S <= event.at_s <= one.ended_s + SETTLING_S for one in members
        )
        if _tls_reason(event) and not is_member:
            callers[event.text("peer").rpartition(":")[0], _tls_reason(event)].append(event)
    for (host, _), events in callers.items():
        for run in runs(events, RETRIES_S, by_node=False):
            cause = f"TLS connections from {host or 'an unknown address'} failed on {listed(one.node for one in run)}: "
            cause += f"{_tls_reason(run[0])}. Refused connections: {count_of(run)}."
            yield Finding(
                kind="tls_refused",
                node=None,
                began_s=run[0].at_s,
                ended_s=logs.end_of(run),
                cause=cause,
                advice=_TLS_ADVICE[run[0].reason_code],
                events=run,
            )


def refused_peers(logs: Logs) -> Iterator[Finding]:
    """Yield a `peer_refused` finding, which quotes the reason, when members keep refusing a peer's connection."""
    told = {event for finding in logs.findings for event in finding.events}
    by_code: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named("peer.hello.refused", "peer.link.refused"):
        near = logs.causes(_sides(logs, event), event.at_s)
        if cause := next((one for one in near if one.kind in ("disk_rollback", "disk_lost")), None):
            cause.events.append(event)
        # Skip hello timeouts, which are caused by a partition or a pause, and are not real refusals.
        elif event not in told and event.reason_code != ReasonCode.HELLO_TIMEOUT and _has_known_sides(event):
            by_code[event.text("code")].append(event)
    for code, events in by_code.items():
        for run in runs(events, RETRIES_S, by_node=False):
            ended_s = max(logs.end_of([event]) for event in run)
            sides = [_sides(logs, event) for event in run]
            # If one member has another cluster's data, both sides refuse each other. The misconfigured member is the
            # one that appears in the most pairs.
            pairs = Counter(name for pair in set(map(frozenset, sides)) for name in pair)
            name = max(sorted({refused for refused, _ in sides}), key=pairs.__getitem__)
            are_old = all(_may_be_old_hello(logs, name, one) for one in run)
            if _may_pass(logs, name, run) or are_old or may_be_old_boot(logs, name, run):
                continue
            if code not in _COPIED:
                ends_s = (min(logs.end_of([event]), _accepted_s(logs, name, event)) for event in run)
                ended_s = min(max(ends_s), _accepted_s(logs, name, run[-1]))
            # The run may begin with the refusal of another member for the same reason.
            first = next(one for one, side in zip(run, sides, strict=True) if side[0] == name)
            refusing = listed(sorted(by for one, by in sides if one == name))
            text = f"{refusing} refused {name} ({code}): {first.text('reason').rstrip('.')}."
            alone = frozenset({name})
            remedy = "Fix the problem given as the reason for the refusal."
            # If a process on a copied data directory was refused, the real member keeps running, so it is not
            # unavailable.
            away = frozenset() if code in _COPIED else alone
            # The end of a refusal is logged only some seconds after the refused process has exited.
            lasting = "The logs do not show that it has ended." if code in _EXITS else "It is still ongoing."
            yield Finding(
                kind="peer_refused",
                node=None if code == "malformed" else name,
                began_s=first.at_s,
                ended_s=ended_s,
                cause=text,
                advice="",
                events=run,
                members=alone,
                away=away,
                lasting=lasting,
                remedy=remedy,
            )


def _accepted_s(logs: Logs, name: str, refusal: Event) -> float:
    """Return when the node that has refused a member next accepted it, or infinity."""
    links = logs.named("peer.link.accepted", since_s=refusal.at_s)
    return next((one.at_s for one in links if one.node == refusal.node and logs.other(one) == name), inf)


def _may_be_old_hello(logs: Logs, name: str, refusal: Event) -> bool:
    """Return whether a refusal of a supposed copy may have been caused by a delayed hello message.

    A partition can delay the hello of a process until that member has restarted. The stale hello then looks as if it
    came from a process on a copy of the data directory.
    """
    code, at_s = refusal.text("code"), refusal.at_s
    if code not in _COPIED or not is_by_refuser(refusal) or refusal.seconds("lasted_ms") >= LOADED_S:
        return False
    # With this code, the node itself was in doubt. Only a log that goes on without a new link rules out the restart.
    if code == _EARLIER and not logs.coverage.is_whole(refusal.node, at_s, at_s + LOADED_S):
        return True
    links = logs.named(*LINK_UP, "peer.link.failed", since_s=at_s - LOADED_S, until_s=at_s + LOADED_S)
    return any(logs.other(one) == name for one in links) or any(one.is_down for one in logs.causes([name], at_s))


def _may_pass(logs: Logs, name: str, run: list[Event]) -> bool:
    """Return whether these refusals may be just a temporary side effect of a start or a membership change.

    They are then listed as minor warnings, and not as an incident.
    """
    first = run[0]
    code = run[0].text("code")
    # The clock of a member that never had a link has not been compared with the others. So look for the removal in the
    # same log that has the refusal.
    recent = logs.events_of(first.node, first.at_s - _PASSING_S, first.at_s + _PASSING_S)
    is_recent = any(one.name == "cluster.member.removed" for one in recent)
    is_recent |= logs.on_clock_of(first.node) != logs.nodes
    is_long_gone = code == "removed" and not is_recent and logs.is_removed(name, first.at_s - _PASSING_S)
    starts = logs.named(STARTED, since_s=first.at_s - _PASSING_S, until_s=first.at_s)
    # A first start can seem to come after the removal, because the clock of a new member may not be aligned either.
    starts = [one for one in starts if one.number("boot") != 1 or first.node != name]
    is_started_again = any(one.node == name and logs.is_removed(name, one.at_s, slack_s=0) for one in starts)
    # A process with an emptied directory exits at its first refusal, and its log is then often missing. The refusal is
    # all that tells of the lost disk. Only the leader knows for certain that the member has not been replaced since.
    is_by_leader = any(one.text("role") == "leader" and logs.other(one) == name for one in run)
    if code == "already-joined" and is_by_leader and name in logs.voters(first.at_s) - logs.nodes:
        return False
    if code not in _PASSING or _tls_reason(first) or is_long_gone or (code == "removed" and is_started_again):
        return False
    # Work out how long the refusals are known to have lasted. Their end is logged only after `_PASSING_S` without a
    # repeat, and a crash can lose that line, so the last `_PASSING_S` of a process's log prove nothing.
    known_s = (
        min(logs.end_of([one]), logs.coverage.ran_until(one.node, one.at_s) - _PASSING_S) - one.at_s for one in run
    )
    # A member that restarts may learn of a change any time later, so even a change long ago can be the cause.
    return max(*known_s, *(one.seconds("lasted_ms") for one in run)) < _PASSING_S


def _has_known_sides(event: Event) -> bool:
    """Return whether a line shows which side has refused the other.

    Both sides of a handshake check for a rolled-back disk, and a dialer of 0.10 or earlier does not log which one did.
    """
    return event.name != "peer.link.refused" or "is_own" in event.line or event.text("code") not in ROLLBACK_CODES


def _sides(logs: Logs, event: Event) -> tuple[str, str]:
    """Return the names of the refused side and of the refusing side of a refused peer connection."""
    if event.name == "peer.link.refused":
        return (logs.other(event), event.node) if event.line.get("is_own") else (event.node, logs.other(event))
    return event.text("name") or f"a caller at {event.text('peer').rpartition(':')[0]}", event.node
