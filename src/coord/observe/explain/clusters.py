"""Tells clusters apart. Their members may have the same names, and even the same ids."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import defaultdict
from itertools import pairwise
from math import inf
from operator import attrgetter
from typing import Final

from attrs import define, evolve, field

from coord.observe.explain.coverage import Run
from coord.observe.explain.event import Event, level_of
from coord.observe.explain.fields import read_cluster
from coord.reasons import ReasonCode

_LOGGED: Final = attrgetter("logged_s")
_RESTORED_REVISION_MIN: Final = 10**9
"""S27: a restore raises the revision by at least so much."""
_FAMILY: Final = slice(-8, None)
"""The digits of a cluster's id that a restore keeps."""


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
    for event, run in run_of.items():
        if event.name == "node.arrival.joined" and not run.cluster and not run.is_mixed:
            run.cluster = read_cluster(event.line.get("cluster_id"))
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
    _forget_outlived(ids, {run for run in runs if directories.get(run) and known[run.node, directories[run]]})
    # A founder on another directory than that of the cluster's member has begun another cluster.
    founders = {run for one, run in run_of.items() if founds(one) and run in directories and not run.cluster}
    ids |= {run: "" for run in founders if known[run.node, ""] and not known[run.node, directories[run]]}
    for before, run, after in zip(runs, runs[1:], runs[2:], strict=False):
        if not ids[run] and before.node == after.node and ids[before] == ids[after]:
            ids[run] = ids[before] if run.stretches[0].first_place == before.stretches[-1].last_place + 1 else ""
    for run in runs:
        if run.is_mixed and not only_cluster(""):
            ids[run] = ""
            run.stretches = [one for one in run.stretches if one.cluster]
        if run.stretches:
            clusters[run.cluster or ids[run]].runs.append(run)
    for event in events:
        cluster = event.cluster or (ids[run_of[event]] if event in run_of else only_cluster(event.node))
        clusters[cluster].events.append(event)
    for one in clusters.values():
        _drop_second_processes(one)
    _find_restores(clusters)
    return dict(clusters)


def ends_second_process(event: Event) -> bool:
    """Return whether a process says that its member runs already. An idle member logs nothing that would show it."""
    return event.reason_code == ReasonCode.SECOND_PROCESS


def _drop_second_processes(cluster: Cluster) -> None:
    """Keep only their warnings and errors. Their other lines would read as a restart of the member."""
    ends = {(one.node, one.logged_s, one.seq) for one in cluster.events if ends_second_process(one)}
    second = {
        run
        for run in cluster.runs
        if (run.node, run.stretches[-1].last_s, run.stretches[-1].last_seq) in ends
        and all(later.follows(one.last_seq) for one, later in pairwise(run.stretches))
    }
    lines: set[Event] = set()
    for run in second:
        first = run.stretches[0]
        last = run.stretches[-1]
        begin = bisect_left(cluster.events, first.first_s, key=_LOGGED)
        during = cluster.events[begin : bisect_right(cluster.events, last.last_s, key=_LOGGED)]
        lines.update(one for one in during if one.node == run.node and first.first_seq <= one.seq <= last.last_seq)
    cluster.runs = [run for run in cluster.runs if run not in second]
    cluster.events = [one for one in cluster.events if one not in lines or level_of(one.name, one.line)]


def founds(event: Event) -> bool:
    """Return whether an event names the first voters of a cluster."""
    return event.name == "raft.state.restored" and not event.term and bool(event.texts("voters"))


def _forget_outlived(ids: dict[Run, str], certain: set[Run]) -> None:
    """A name does not tell the cluster of a run, if that cluster has fallen silent and another has begun since."""
    times: dict[str, list[float]] = defaultdict(list)
    for run in ids:
        if run.cluster:
            times[run.cluster] += [run.stretches[0].first_s, run.stretches[-1].last_s]
    last_s = {cluster: max(found) for cluster, found in times.items()}
    newest_s = max(map(min, times.values()), default=-inf)
    for run, cluster in ids.items():
        if (
            cluster
            and not run.cluster
            and run not in certain
            and last_s[cluster] < min(newest_s, run.stretches[0].first_s)
        ):
            ids[run] = ""


def _addresses(cluster: Cluster) -> set[str]:
    urls = {url for event in cluster.events for url in event.texts("peer_urls")}
    urls |= {event.text("url") for event in cluster.events if event.name == "peer.link.opened"}
    return {url for url in urls if "//0.0.0.0" not in url and "//[::]" not in url}


def _find_restores(clusters: dict[str, Cluster]) -> None:
    """Find the clusters at whose addresses a restored one began. A trial restore elsewhere replaces nothing."""
    known = [name for name, one in clusters.items() if name and one.events]
    known.sort(key=lambda name: clusters[name].events[0].logged_s)
    for place, name in enumerate(known):
        new = clusters[name]
        served = (event for event in new.events if event.name in ("node.service.ready", "snapshot.state.installed"))
        ready = next((one for one in served if one.number("revision") >= _RESTORED_REVISION_MIN), None)
        if ready is None:
            continue
        # A member that joins gets the revision with a snapshot. But its host may come from a cluster that goes on.
        has_joined = ready.name == "snapshot.state.installed"
        olds = [clusters[old] for old in known[:place] if not has_joined or old[_FAMILY] == name[_FAMILY]]
        olds = [one for one in olds if one.replaced_s == inf and _was_down(one, ready.logged_s)]
        olds = [one for one in olds if _addresses(one) & _addresses(new)]
        if len(olds) == 1:
            olds[0].replaced_s = ready.logged_s
            # The restored node runs before all others.
            first = next(one for one in new.events if one.cluster or one is ready)
            _copy_starts(new, olds[0], ready.node if first.node == ready.node and not has_joined else "")


def _was_down(cluster: Cluster, at_s: float) -> bool:
    """Return whether no member ran at this time, and none has served since. Old hosts may boot, and then stop."""
    later = [event for event in cluster.events if event.logged_s >= at_s]
    firsts = {event.node: event.name for event in reversed(later)}
    has_served = any(event.name in ("node.service.ready", "node.cluster.resumed") for event in later)
    return not has_served and set(firsts.values()) <= {"node.process.started"}


def _copy_starts(new: Cluster, old: Cluster, restored: str) -> None:
    """A node's first start in the new cluster proves the end of its last process in the old one."""
    for node in sorted({run.node for run in old.runs}):
        first = next((run.stretches[0] for run in new.runs if run.node == node), None)
        start = next((one for one in new.events if (one.node, one.name) == (node, "node.identity.loaded")), None)
        last = [run for run in old.runs if run.node == node][-1].stretches[-1]
        if start and node != restored and start.number("boot") > 1:
            continue  # the lines of its first start are missing
        # Only within one file is it known that nothing came between the two.
        if first and start and first.first_seq == 1 and first.first_place == last.last_place + 1:
            old.runs.append(Run(node, [evolve(first, last_s=start.logged_s)]))
            line = {name: value for name, value in start.line.items() if name not in ("member", "incarnation")}
            old.events.append(evolve(start, line=line))
