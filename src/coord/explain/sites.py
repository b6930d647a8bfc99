"""Reports long round trips between members, and merges the incidents caused by the loss of a whole site."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations, product
from math import inf
from typing import Final

from coord.explain.event import listed, span
from coord.explain.evidence import EVIDENCE_MAX
from coord.explain.incident import Incident
from coord.explain.logs import Logs

_FAR_S: Final = 0.02
_TOGETHER_S: Final = 1.5
"""Members whose incidents begin within this time count as lost together. The start times are inexact, because an idle
link may have been silent for up to a second before the fault."""
_NOTICED_S: Final = 5.0
_LOSSES: Final = ("member_died", "member_paused", "unknown")
_ADVICE: Final = "Check what these members share: their site's power, and its network."


def _far_pairs(logs: Logs, at_s: float) -> dict[frozenset[str], float]:
    """Return the round trip time of each pair of members that were far apart at `at_s`.

    A pair with no logged round trip is close: members log a short one only if it was long before.
    """
    events = logs.named("peer.distance.measured", until_s=at_s)
    latest = {frozenset((one.node, logs.other(one))): one.seconds() for one in events}
    return {pair: seconds for pair, seconds in latest.items() if seconds >= _FAR_S}


def round_trip_notes(logs: Logs, at_s: float) -> Iterator[str]:
    """Yield a sentence with the long round trips, if there are any."""
    pairs = sorted(
        f"{span(seconds)} between {listed(sorted(pair))}"
        for pair, seconds in _far_pairs(logs, at_s).items()
        if not any(logs.is_removed(name, at_s) for name in pair)
    )
    if pairs:
        yield f"Round-trip times between members, as last logged: {'; '.join(pairs)}."


def with_sites_joined(logs: Logs, incidents: list[Incident]) -> list[Incident]:
    """Return the incidents, merged into one where all members of a site were lost at the same time.

    If that cost the cluster its quorum, the `quorum_lost` incident is merged in too.
    """
    groups: list[list[Incident]] = []
    for one in sorted(incidents, key=lambda one: one.began_s):
        if one.kind in _LOSSES and one.node and len(one.intervals) == 1:
            if not groups or one.began_s > groups[-1][0].began_s + _TOGETHER_S:
                groups.append([])
            groups[-1].append(one)
    for lost in groups:
        began_s = lost[0].began_s
        if distance_s := _distance_of_site(logs, {one.node or "" for one in lost}, began_s):
            quorums = [
                one for one in incidents if one.kind == "quorum_lost" and 0 <= one.began_s - began_s < _NOTICED_S
            ]
            parts = lost + quorums[:1]
            incidents = [*(one for one in incidents if one not in parts), _join(parts, distance_s)]
    return incidents


def _distance_of_site(logs: Logs, names: set[str], at_s: float) -> float:
    """Return the round trip time from the members `names` to the nearest other voter.

    Return 0 unless they form one whole site: at least two members that are close together, and far from all other
    voters.
    """
    if len(names) < 2:
        return 0.0
    far = _far_pairs(logs, at_s)
    if any(frozenset(pair) in far for pair in combinations(names, 2)):
        return 0.0
    return min((far.get(frozenset(pair), 0.0) for pair in product(names, logs.voters(at_s) - names)), default=0.0)


def _join(parts: list[Incident], distance_s: float) -> Incident:
    names = listed(sorted(one.node for one in parts if one.node))
    cause = (
        f"{names} became unavailable at the same time. Their round trip to the other members is {span(distance_s)}, "
        "so a whole site may have failed."
    )
    kinds = {one.kind for one in parts}
    kind = parts[-1].kind if len(kinds) == 1 or "quorum_lost" in kinds else "unknown"
    last = max(parts, key=lambda one: inf if one.ended_s is None else one.ended_s)
    whole = parts[0].began_s, last.ended_s
    lines = {str((line.get("node"), line.get("ts"), line["says"])): line for one in parts for line in one.evidence}
    return Incident(
        kind,
        None,
        *whole,
        " ".join([cause, *(one.summary for one in parts)]),
        " ".join([_ADVICE, *(one.advice for one in parts)]),
        tuple(sorted(lines.values(), key=lambda line: line["at"])[:EVIDENCE_MAX]),
        last.cluster,
        (whole,),
    )
