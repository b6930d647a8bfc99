"""Rules for nodes that refuse each other, or a caller."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from coord.observe.explain.event import LINK_UP, STARTED, Event, listed
from coord.observe.explain.logs import Finding, Logs, count_of, runs
from coord.observe.explain.rules.times import LOADED_S, RETRIES_S, ROUNDING_S, SETTLING_S
from coord.reasons import ReasonCode

_PASSING: Final = ("not-ready", "returning", "unknown-member", "removed", "not-added", "other-name", "unknown-key")
_COPIED: Final = ("copied", "earlier-start")
_PASSING_S: Final = 10.0
"""These refusals are a part of each start or change of members, until all have the news."""
_RELOADED: Final = "Nodes read new files themselves."
_TLS_ADVICE: Final[dict[str, str]] = {
    ReasonCode.TLS_SETTINGS: "Compare the TLS settings of both sides: http:// or https://, and the files.",
    # The other side often does not say what it dislikes, and a new certificate would not help if its CA file is wrong.
    ReasonCode.OWN_CERTIFICATE: "Check that the other side has the CA of that certificate in its CA file. "
    f"If it has, renew or replace the certificate. {_RELOADED}",
    ReasonCode.PEER_CERTIFICATE: "Renew or replace that certificate. Add its CA to the CA file only if you trust "
    f"everybody who has a certificate from that CA. {_RELOADED}",
}
_CHANGE_SEARCH_S: Final = 3 * _PASSING_S
"""A change of members causes refusals for so long."""
_OF_STARTS: Final = ("not-ready", "returning")
"""These pass without a change of members."""


def is_tls_refusal(event: Event) -> bool:
    """Return whether a connection has failed on a certificate, or on the settings of TLS."""
    return event.reason_code in _TLS_ADVICE


def _tls_reason(event: Event) -> str:
    return (event.text("error") or event.text("reason")).rstrip(".") if is_tls_refusal(event) else ""


def refused_certificates(logs: Logs) -> Iterator[Finding]:
    """`tls_refused`, for members and for callers at any port."""
    dials = [event for event in logs.named("peer.link.failed", "peer.link.refused") if _tls_reason(event)]
    members: list[Finding] = []
    for run in runs(dials, RETRIES_S, by_node=False):
        # With a foreign CA both sides refuse, so the member in most pairs comes before the one that is blamed most.
        pairs = Counter(name for pair in {frozenset((one.node, logs.other(one))) for one in run} for name in pair)
        blamed = Counter(logs.other(one) if one.reason_code == ReasonCode.PEER_CERTIFICATE else one.node for one in run)
        name = max(sorted(pairs), key=lambda one: (pairs[one], blamed[one]))
        told = next((one for one in run if one.node != name), run[0])
        later = logs.named(*LINK_UP, since_s=run[-1].at_s - ROUNDING_S)
        back = [one for one in later if (one.node, logs.other(one)) == (run[-1].node, logs.other(run[-1]))]
        back = [one for one in back if one.name == "peer.link.opened"][:1]
        cause = f"TLS between {name} and {listed(sorted(pairs.keys() - {name}))} was refused. "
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
            cause = f"TLS with a caller at {host or 'an unknown address'} failed at {listed(one.node for one in run)}: "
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
    """`peer_refused`, with the text of the refusal."""
    told = {event for finding in logs.findings for event in finding.events}
    by_code: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named("peer.hello.refused", "peer.link.refused"):
        near = logs.causes(_sides(logs, event), event.at_s)
        if cause := next((one for one in near if one.kind in ("disk_rollback", "disk_lost")), None):
            cause.events.append(event)
        elif event not in told and event.reason_code != ReasonCode.HELLO_TIMEOUT:  # a cut or a pause causes that
            by_code[event.text("code")].append(event)
    for code, events in by_code.items():
        for run in runs(events, RETRIES_S, by_node=False):
            began_s = run[0].at_s
            ended_s = max(logs.end_of([event]) for event in run)
            sides = [_sides(logs, event) for event in run]
            # With another cluster's data both sides refuse. The odd one is in most pairs.
            pairs = Counter(name for pair in set(map(frozenset, sides)) for name in pair)
            name = max(sorted({refused for refused, _ in sides}), key=pairs.__getitem__)
            if _may_pass(logs, name, run) or _may_be_old_hello(logs, name, run):
                continue
            if code not in _COPIED:
                ended_s = min(ended_s, _accepted_s(logs, name, run[-1]))
            reason = next(one.text("reason") for one, side in zip(run, sides, strict=True) if side[0] == name)
            refusing = listed(sorted(by for one, by in sides if one == name))
            text = f"{refusing} refused {name} ({code}): {reason.rstrip('.')}."
            alone = frozenset({name})
            remedy = "Mend what the refusal names."
            away = frozenset() if code in _COPIED else alone  # the member itself goes on beside its copy
            lasting = "It still lasts." if away else "No end is logged."  # a copy ends by itself
            yield Finding(
                kind="peer_refused",
                node=None if code == "malformed" else name,
                began_s=began_s,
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


def _may_be_old_hello(logs: Logs, name: str, run: list[Event]) -> bool:
    """A cut can hold up the hello of a process until its successor runs. It then looks like that of a copy."""
    first = run[0]
    is_one_moment = all(one.name == "peer.hello.refused" and one.at_s < first.at_s + LOADED_S for one in run)
    if first.text("code") not in _COPIED or not is_one_moment:
        return False
    links = logs.named(*LINK_UP, "peer.link.failed", since_s=first.at_s - LOADED_S, until_s=first.at_s + LOADED_S)
    return any(logs.other(one) == name for one in links) or any(one.is_down for one in logs.causes([name], first.at_s))


def _may_pass(logs: Logs, name: str, run: list[Event]) -> bool:
    """Return whether refusals may only be a part of a change. They are then listed among the warnings."""
    first = run[0]
    code = run[0].text("code")
    # A member that never had a link has a clock that nothing aligns. So the log with the refusal dates the removal.
    recent = logs.events_of(first.node, first.at_s - _PASSING_S, first.at_s + _PASSING_S)
    is_recent = any(one.name == "cluster.member.removed" for one in recent)
    is_recent |= bool(logs.offsets) and first.node == name
    is_long_gone = code == "removed" and not is_recent and logs.is_removed(name, first.at_s - _PASSING_S)
    starts = logs.named(STARTED, since_s=first.at_s - _PASSING_S, until_s=first.at_s)
    is_started_again = any(one.node == name and logs.is_removed(name, one.at_s, slack_s=0) for one in starts)
    if code not in _PASSING or _tls_reason(first) or is_long_gone or (code == "removed" and is_started_again):
        return False
    # A condition's end is logged only when it has been quiet for `_PASSING_S`. A crash can take the last lines with it.
    known_s = (
        min(logs.end_of([one]), logs.coverage.ran_until(one.node, one.at_s) - _PASSING_S) - one.at_s for one in run
    )
    if max(*known_s, *(one.seconds("lasted_ms") for one in run)) >= _PASSING_S:
        return False
    since_s = first.at_s - _CHANGE_SEARCH_S
    changes = logs.named(
        "cluster.member.added", "cluster.member.removed", since_s=since_s, until_s=run[-1].at_s + _PASSING_S
    )
    return code in _OF_STARTS or bool(changes) or not logs.coverage.is_whole(first.node, since_s, first.at_s)


def _sides(logs: Logs, event: Event) -> tuple[str, str]:
    """Return who was refused, and by whom."""
    if event.name == "peer.link.refused":
        return event.node, logs.other(event)
    return event.text("name") or f"a caller at {event.text('peer').rpartition(':')[0]}", event.node
