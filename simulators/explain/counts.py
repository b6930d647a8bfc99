"""Checks the counts, revisions and times in the sentences about losses and deletes.

The sentences are read here, because a fold can make a false total out of facts that are each true.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final

from coord.explain.event import show_second
from coord.explain.facts import Facts
from coord.explain.incident import Incident
from simulators.explain.ground_truth import Truth
from simulators.explain.record import Line

_TOTAL: Final = re.compile(r"(at least )?([\d,]+) (?:times|losses)\b")
_KEYS: Final = re.compile(r"That deleted (at least )?([\d,]+) keys")
_VALUES: Final = re.compile(r"values? [^.]*? at (?:revision (\d+)|the revision before)([^.]*)\.")
_WRITE: Final = re.compile(r"(?:^|\. )(?:At (\S+), )?(?:(?!\. ).)*?\(revision (\d+)\)")
_COMPACTIONS: Final = ("store.compaction.started", "client.history.compacted")


def false_counts(incident: Incident, truth: Truth) -> Iterator[str]:
    """Yield what is false in the totals of an entry. A total must say "at least", or count all such events."""
    if (said := incident.facts) is None:
        return
    if any(one.is_lost for one in said.losses):
        every = [one.details for one in truth.find(["lost lock"], None, -inf, inf)]
        own = [one for one in every if one["lease"] in {loss.lease for loss in said.losses}]
    else:
        every = [one.details for one in truth.find(["deleted keys"], None, -inf, inf)]
        own = [one for one in every if one["revision"] in {loss.revision for loss in said.losses}]
    # A node may have suppressed the lines about further events of the same client.
    alike = [one for one in every if any(one["actor"] == known["actor"] for known in own)]
    for is_bound, count in _TOTAL.findall(incident.summary):
        if not _holds(count, min(len(own) + said.omitted, len(alike)), len(alike), is_bound=bool(is_bound)):
            yield "another number of times"
    for is_bound, count in _KEYS.findall(incident.summary):
        if not _holds(count, *(sum(one["keys"] for one in some) for some in (own, alike)), is_bound=bool(is_bound)):
            yield "another number of keys"


def _holds(count: str, known: int, total: int, *, is_bound: bool) -> bool:
    number = int(count.replace(",", ""))
    return number <= known if is_bound else number == total


def contradictions(incident: Incident, lines: Sequence[Line]) -> Iterator[str]:
    """Yield what an entry says against its own facts, or against the log `lines` from which it was made."""
    if (said := incident.facts) is None:
        return
    lines = [one for one in lines if one.get("cluster") == incident.cluster]
    compacted = max((one["revision"] for one in lines if one["event"] in _COMPACTIONS), default=0)
    for revision, reservation in _VALUES.findall(incident.summary):
        revisions = [int(revision)] if revision else [one.revision - 1 for one in said.losses]
        if "unless" not in reservation or min(revisions) < compacted:
            yield "the values may have been compacted"
        if revision and int(revision) not in {one.last_revision for one in said.losses}:
            yield "another last revision"
    if any(0 < one.last_revision < compacted for one in said.losses):
        yield "the values may have been compacted"
    yield from _false_times(incident.summary.removeprefix(said.label), said)
    closings = [one for one in lines if one["event"] == "lease.connection.closed"]
    expiries = [one for one in lines if one["event"] == "lease.holder.expired"]
    for loss in said.losses:
        if loss.closed_at_s and loss.closed_on not in {one["node"] for one in closings if loss.lease in one["leases"]}:
            yield "that member has logged no closed connection"
        renewals = {one.get("was_renewed") for one in expiries if one["lease"] == loss.lease}
        if loss.was_renewed not in (None, *renewals):
            yield "no line says whether it was renewed"


def _false_times(summary: str, said: Facts) -> Iterator[str]:
    for at, revision in _WRITE.findall(summary):
        times = {show_second(one.at_s) for one in said.losses if one.revision == int(revision)}
        if not times or (at not in times and (at or len(said.losses) + said.omitted > 1)):
            yield "a write lacks its own time"
