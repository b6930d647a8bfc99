"""Tells clusters apart. Their members may have the same names, and even the same ids."""

from __future__ import annotations

from collections import defaultdict
from math import inf
from typing import Final

from attrs import define, field

from coord.observe.explain.coverage import Run
from coord.observe.explain.event import Event

_RESTORED_REVISION_MIN: Final = 10**9
"""S27: a restore raises the revision by so much."""


@define
class Cluster:
    """The lines of one cluster. `replaced_s` is when one of its nodes began to serve a restored one."""

    runs: list[Run] = field(factory=list)
    events: list[Event] = field(factory=list)
    replaced_s: float = inf


def split_clusters(runs: list[Run], events: list[Event]) -> dict[str, Cluster]:
    """Return the clusters by their ids. The empty id has the lines whose cluster cannot be told."""
    early = {(run.node, one.first_s, one.first_seq): run for run in runs for one in run.stretches if not one.cluster}
    run_of = {event: run for event in events if (run := early.get((event.node, event.logged_s, event.seq)))}
    # A process that ends early never logs its cluster. Another run on its data directory tells it, or its name does.
    directories = {run: one.text("incarnation") for one, run in run_of.items() if one.name == "node.identity.loaded"}
    known: dict[tuple[str, str], set[str]] = defaultdict(set)
    for run in runs:
        if run.cluster:
            for key in (("", ""), (run.node, ""), (run.node, "" if run.is_mixed else directories.get(run, ""))):
                known[key].add(run.cluster)

    def only_cluster(node: str, directory: str = "") -> str:
        found = known[node, directory] or known[node, ""] or known["", ""]
        return min(found) if len(found) == 1 else ""

    clusters: dict[str, Cluster] = defaultdict(Cluster)
    ids = {run: run.cluster or only_cluster(run.node, directories.get(run, "")) for run in runs}
    for run in runs:
        if run.is_mixed and not only_cluster(run.node):
            ids[run], run.stretches = "", [one for one in run.stretches if one.cluster]
        if run.stretches:
            clusters[run.cluster or ids[run]].runs.append(run)
    for event in events:
        cluster = event.cluster or (ids[run_of[event]] if event in run_of else only_cluster(event.node))
        clusters[cluster].events.append(event)
    _find_restores(clusters)
    return dict(clusters)


def _find_restores(clusters: dict[str, Cluster]) -> None:
    for new in clusters.values():
        ready = next((event for event in new.events if event.name == "node.service.ready"), None)
        if ready is None or ready.number("revision") < _RESTORED_REVISION_MIN:
            continue
        for old in clusters.values():
            ends_s = [run.stretches[-1].last_s for run in old.runs if run.node == ready.node]
            if ends_s and max(ends_s) < ready.logged_s:
                old.replaced_s = min(old.replaced_s, ready.logged_s)
