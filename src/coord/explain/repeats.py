"""Merges the findings about a flapping link or a crash-looping process into one finding.

This runs after all rules, so the rules see each failure separately, and never mistake a series for one long outage.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from math import inf
from typing import Final

from attrs import evolve

from coord.explain.event import listed, span
from coord.explain.logs import Finding, Interval, Logs, joined

_TIMES_MIN: Final = 3
_APART_S_MAX: Final = 300.0


def with_repeats_joined(logs: Logs, findings: Sequence[Finding]) -> Iterator[Finding]:
    """Yield the findings, with each series of the same recurring fault merged into one finding.

    `findings` must be sorted by time.
    """
    repeated = [
        series for series in _series(one for one in findings if one.links) if _count(logs, series) >= _TIMES_MIN
    ]
    repeated += [series for series in _crash_loops(findings) if len(series) >= _TIMES_MIN]
    series_of = {one: series for series in repeated if _is_on_one_clock(logs, series) for one in series}
    for finding in findings:
        if finding not in series_of:
            yield finding
        elif finding is series_of[finding][0]:
            yield _join(logs, series_of[finding]) if finding.links else _join_deaths(series_of[finding])


def _is_on_one_clock(logs: Logs, series: list[Finding]) -> bool:
    """Return whether one clock has timed all findings. By clocks that differ, a single fault looks like several."""
    return bool(set.intersection(*({logs.on_clock_of(event.node) for event in one.events} for one in series)))


def _count(logs: Logs, series: list[Finding]) -> int:
    """Return how many times the links failed in a series of findings.

    This can exceed the number of findings: one finding covers several failures if its member had no leader in between.
    """
    losses = {event for one in series for event in one.events if event.name == "peer.link.lost"}
    by_witness = Counter((event.node, logs.other(event), event.text("direction")) for event in losses)
    return max([len(series), *by_witness.values()])


def _series(findings: Iterable[Finding]) -> Iterator[list[Finding]]:
    """Group findings about broken links into series that are close in time and probably have the same cause.

    Findings are grouped if one's set of links contains the other's, because a host with packet loss sometimes loses one
    link and sometimes all. Merely sharing a link is not enough, since the separate partitions of two hosts do that too.
    """
    current: dict[frozenset[frozenset[str]], list[Finding]] = {}
    for finding in findings:
        for links, series in list(current.items()):
            if finding.began_s > _last_sign_s(series[-1]) + _APART_S_MAX:
                yield current.pop(links)
        nested = [links for links in current if links <= finding.links or finding.links <= links]
        earlier = sorted((one for links in nested for one in current.pop(links)), key=lambda one: one.began_s)
        current[finding.links.union(*nested)] = [*earlier, finding]
    yield from current.values()


def _crash_loops(findings: Iterable[Finding]) -> Iterator[list[Finding]]:
    """Group process deaths into series that are close in time and have the same `cause` text.

    That text includes the member's name, so each series is about one member. A death with no known end is left out, so
    that it keeps its own incident and its advice.
    """
    current: dict[str, list[Finding]] = {}
    for death in (one for one in findings if one.kind == "member_died" and one.length and one.ended_s < inf):
        if death.cause in current and death.began_s > current[death.cause][-1].ended_s + _APART_S_MAX:
            yield current.pop(death.cause)
        current.setdefault(death.cause, []).append(death)
    yield from current.values()


def _join_deaths(series: list[Finding]) -> Finding:
    began_s = series[0].began_s
    ended_s = series[-1].ended_s
    longest = span(max(one.ended_s - one.began_s for one in series))
    return evolve(
        series[0],
        ended_s=ended_s,
        length=(
            f"That happened {len(series)} times in {span(ended_s - began_s)}. Each time, the member was back within "
            f"{longest}."
        ),
        events=[event for one in series for event in one.events],
        costs=[cost for one in series for cost in one.costs],
        elections=[event for one in series for event in one.elections],
        is_unwitnessed=any(one.is_unwitnessed for one in series),
        times=tuple(Interval(one.began_s, one.ended_s) for one in series),
    )


def _last_sign_s(finding: Finding) -> float:
    return finding.ended_s if finding.ended_s < inf else max(event.at_s for event in finding.events)


def _join(logs: Logs, series: list[Finding]) -> Finding:
    # Describe the series by the findings whose cause is known. The last ones may be of kind `unknown` merely because an
    # idle member's log ends too early to prove their cause.
    proven = [one for one in series if one.kind != "unknown"] or series
    first = proven[0]
    links = [link for one in proven for link in one.links]
    names = frozenset.union(*links)
    in_all = sorted(frozenset.intersection(*links))
    hub = in_all[0] if len(in_all) == 1 else None
    where = f"between {hub} and each of {listed(sorted(names - {hub}))}" if hub else f"between {listed(sorted(names))}"
    kind = first.kind
    node = first.node
    cause = first.cause
    if any(one.cause != cause for one in proven):
        node = hub
        cause = f"The {'connection' if len(names) == 2 else 'connections'} {where} failed."
        kind, cause = (kind, f"{cause} Cause unknown.") if kind == "unknown" else ("partition", cause)
    # If the end of one occurrence may be hidden in a gap in the logs, end it at its last event. Otherwise its open
    # interval would absorb all later occurrences.
    ends_s = {
        one: one.ended_s if one is series[-1] or logs.would_show_end(one) else _last_sign_s(one) for one in series
    }
    began_s = series[0].began_s
    length = f"That happened {_count(logs, series)} times in {span(max(map(_last_sign_s, series)) - began_s)}."
    advice = f"Check the MTU and packet loss {where}: small packets may pass while large ones do not."
    return Finding(
        kind=kind,
        node=node,
        began_s=began_s,
        ended_s=max(ends_s.values()),
        cause=cause,
        advice=f"{advice} {first.advice}" if kind == "unknown" else advice,
        events=[event for one in series for event in one.events],
        members=names,
        away=frozenset(name for one in series for name in one.away),
        costs=[cost for one in series for cost in one.costs],
        elections=[event for one in series for event in one.elections],
        length=length,
        lasting=first.lasting,
        witnesses=frozenset(name for one in series for name in one.witnesses),
        times=joined(Interval(one.began_s, ends_s[one]) for one in proven),
    )
