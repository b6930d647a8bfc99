"""Sorts log lines by the cluster that they belong to.

Names are not enough for that, because the members of different clusters may have the same names, and even the same ids.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterator
from math import inf
from typing import Final

from attrs import define, evolve, field

from coord.explain.coverage import Run, Stretch
from coord.explain.event import STARTED, Event, level_of
from coord.explain.fields import read_run
from coord.observe.event_spec import read_cluster
from coord.reasons import ReasonCode

_RESTORED_REVISION_MIN: Final = 10**9
"""A restore raises the revision by at least this much (S27), so a revision this high indicates a restored cluster."""
_FAMILY: Final = slice(-8, None)
"""The last eight hex digits of a cluster id. A restore keeps them, so they link a restored cluster to its original."""


@define
class Cluster:
    """The log lines of one cluster.

    `replaced_s` is when a restored cluster began to serve at this cluster's addresses, or infinity if that never
    happened.
    """

    runs: list[Run] = field(factory=list)
    events: list[Event] = field(factory=list)
    replaced_s: float = inf


def split_clusters(runs: list[Run], events: list[Event]) -> dict[str, Cluster]:
    """Group the runs and events by cluster id. Those whose cluster cannot be determined get the empty id."""
    run_of = dict(_runs_of(runs, events))
    # A process that exits early never logs its cluster id. It may have logged its data directory, though.
    directories = {run: one.text("incarnation") for one, run in run_of.items() if one.name == STARTED}
    for event, run in run_of.items():
        if event.name == "node.arrival.joined" and not run.cluster:
            run.cluster = read_cluster(event.line.get("cluster_id"))
    named = {run.cluster for run in runs} - {""}
    only = min(named) if len(named) == 1 else ""
    used: dict[tuple[str, str], set[str]] = defaultdict(set)
    for run, directory in directories.items():
        used[run.node, directory] |= {run.cluster} - {""}
    # A node that founds a cluster on a new directory is no longer the known member of that name.
    members = {run.node for run in runs if run.cluster}
    founders = {run for one, run in run_of.items() if founds(one) and run in directories and run.node in members}

    ids = {}
    for run in runs:
        found = used[run.node, directories.get(run, "")]
        ids[run] = run.cluster or (min(found) if len(found) == 1 else "" if run in founders else only)
    # A process that one log has between two processes of a cluster ran in the place of that cluster's member.
    for before, run, after in zip(runs, runs[1:], runs[2:], strict=False):
        if not ids[run] and before.node == after.node and ids[before] == ids[after]:
            ids[run] = ids[before] if run.stretches[0].first_place == before.stretches[-1].last_place + 1 else ""
    clusters: dict[str, Cluster] = defaultdict(Cluster)
    # The lines of a second process beside a running member would look like a restart, so only its errors are kept.
    second = {run for one, run in run_of.items() if ends_second_process(one) and run.is_one_process}
    for run in runs:
        if run not in second:
            clusters[ids[run]].runs.append(run)
    for event in events:
        own = run_of.get(event)
        if own not in second or level_of(event.name, event.line):
            clusters[event.cluster or (ids[own] if own else only)].events.append(event)
    _find_restores(clusters)
    return dict(clusters)


def ends_second_process(event: Event) -> bool:
    """Return whether a process reports that it exits because its member is already running elsewhere.

    This line may be the only evidence of the duplicate, because the running member logs nothing while it is idle.
    """
    return event.reason_code == ReasonCode.SECOND_PROCESS


def _runs_of(runs: list[Run], events: list[Event]) -> Iterator[tuple[Event, Run]]:
    """Yield each numbered event with the run that has its line."""
    found: dict[tuple[str, str, str], list[tuple[Stretch, Run]]] = defaultdict(list)
    stretches = [(one, run) for run in runs for one in run.stretches]
    for one, run in sorted(stretches, key=_first):
        found[run.node, one.run, one.cluster].append((one, run))
    for event in events:
        own = found[event.node, read_run(event.line.get("run")), event.cluster]
        if place := bisect_right(own, (event.logged_s, event.seq), key=_first):
            one, run = own[place - 1]
            if one.first_seq <= event.seq <= one.last_seq:
                yield event, run


def _first(pair: tuple[Stretch, Run]) -> tuple[float, int]:
    return pair[0].first_s, pair[0].first_seq


def founds(event: Event) -> bool:
    """Return whether an event is a founding member's first start, which lists the initial voters at term 0."""
    return event.name == "raft.state.restored" and not event.term and bool(event.texts("voters"))


def _addresses(cluster: Cluster) -> set[str]:
    urls = {url for event in cluster.events for url in event.texts("peer_urls")}
    urls |= {event.text("url") for event in cluster.events if event.name == "peer.link.opened"}
    return {url for url in urls if "//0.0.0.0" not in url and "//[::]" not in url}


def _find_restores(clusters: dict[str, Cluster]) -> None:
    """Set `replaced_s` on each cluster that a restored cluster has replaced at the same peer addresses.

    A trial restore at other addresses does not count as a replacement.
    """
    known = [name for name, one in clusters.items() if name and one.events]
    known.sort(key=lambda name: clusters[name].events[0].logged_s)
    for place, name in enumerate(known):
        new = clusters[name]
        served = (event for event in new.events if event.name in ("node.service.ready", "snapshot.state.installed"))
        ready = next((one for one in served if one.number("revision") >= _RESTORED_REVISION_MIN), None)
        if ready is None:
            continue
        # A member that joins the restored cluster gets the high revision from a snapshot. Its host may previously have
        # belonged to an unrelated cluster that still runs, so in that case the cluster ids must be related too.
        has_joined = ready.name == "snapshot.state.installed"
        olds = [clusters[old] for old in known[:place] if not has_joined or old[_FAMILY] == name[_FAMILY]]
        olds = [one for one in olds if one.replaced_s == inf and _was_down(one, ready.logged_s)]
        olds = [one for one in olds if _addresses(one) & _addresses(new)]
        if len(olds) == 1:
            olds[0].replaced_s = ready.logged_s
            # The node on which the backup was restored is the first one to run in the new cluster.
            first = next(one for one in new.events if one.cluster or one is ready)
            _copy_starts(new, olds[0], ready.node if first.node == ready.node and not has_joined else "")


def _was_down(cluster: Cluster, at_s: float) -> bool:
    """Return whether no member of `cluster` was running at `at_s`, and none has served since.

    An old host that later boots, and stops again without serving, does not count as running.
    """
    later = [event for event in cluster.events if event.logged_s >= at_s]
    firsts = {event.node: event.name for event in reversed(later)}
    has_served = any(event.name in ("node.service.ready", "node.cluster.resumed") for event in later)
    return not has_served and set(firsts.values()) <= {"node.process.started"}


def _copy_starts(new: Cluster, old: Cluster, restored: str) -> None:
    """Copy each node's first start in the `new` cluster into the logs of the `old` one.

    That start proves that the node's last process in the old cluster had ended.
    """
    for node in sorted({run.node for run in old.runs}):
        first = next((run.stretches[0] for run in new.runs if run.node == node), None)
        start = next((one for one in new.events if (one.node, one.name) == (node, "node.identity.loaded")), None)
        last = [run for run in old.runs if run.node == node][-1].stretches[-1]
        if start and node != restored and start.number("boot") > 1:
            # The earliest logged start of this node in the new cluster is not its first, so it does not show when the
            # node left the old cluster.
            continue
        # Require the old process's last line and the new one's first line to be adjacent in the input. Only then is it
        # certain that no other process ran between them.
        if first and start and first.first_seq == 1 and first.first_place == last.last_place + 1:
            old.runs.append(Run(node, [evolve(first, last_s=start.logged_s)]))
            line = {name: value for name, value in start.line.items() if name not in ("member", "incarnation")}
            old.events.append(evolve(start, line=line))
