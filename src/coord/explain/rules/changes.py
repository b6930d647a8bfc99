"""Rules for deliberate changes: membership changes, restores, and changes of the cluster version."""

from __future__ import annotations

from collections.abc import Iterator
from math import inf
from typing import Final

from coord.explain.clusters import founds
from coord.explain.event import Event, listed
from coord.explain.logs import Finding, Logs
from coord.explain.rules.times import LOADED_S

RESTORED: Final = "cluster_restored"
_CHANGES: Final = {
    "cluster.member.added": ("member_added", "was added"),
    "cluster.member.promoted": ("member_promoted", "was promoted to a voter"),
    "cluster.member.updated": ("member_updated", "had its peer URLs changed"),
    "cluster.member.removed": ("member_removed", "was removed"),
    "node.membership.ended": ("member_removed", "was removed"),
}
_REPLAY_S: Final = 5.0
_AT_ONCE_S: Final = 0.001
"""If a member is seen running before this much time has passed since its "added" event, it was already running. The
event is then a replay of an old change."""


def _is_news(logs: Logs, event: Event) -> bool:
    """Return whether an event records a change as it happened, rather than a replay of an old change.

    A member that is starting or catching up logs old changes again as it applies them.
    """
    node = event.node
    at_s = event.at_s
    if event.name == "node.membership.ended":
        return True
    if event.text("role") == "leader":
        return not logs.is_starting(event)
    near = logs.named("raft.leader.found", "raft.state.restored", "snapshot.state.installed",
                      since_s=at_s - _REPLAY_S, until_s=at_s + LOADED_S)  # fmt: skip
    return logs.coverage.is_whole(node, at_s - _REPLAY_S, at_s) and not any(one.node == node for one in near)


def member_changes(logs: Logs) -> Iterator[Finding]:
    """Yield a finding for the founding of the cluster, and for each membership change.

    Their kinds are `cluster_founded`, `member_added`, `member_promoted`, `member_updated` and `member_removed`.
    """
    founders = next((one.texts("voters") for one in logs.named("raft.state.restored") if founds(one)), [])
    for event in logs.named("cluster.identity.created")[:1]:
        founders = event.texts("members")
        names = frozenset(map(logs.name, founders))
        began_s = min(event.at_s, logs.events[0].at_s)
        ended_s = max([event.at_s, *(at_s for one in founders if (at_s := logs.joined_s(one)) < inf)])
        cause = f"{listed(sorted(names))} bootstrapped the cluster."
        yield Finding(
            kind="cluster_founded",
            node=None,
            began_s=began_s,
            ended_s=ended_s,
            cause=cause,
            advice="",
            events=[event],
            members=names,
            is_change=True,
        )
    same: dict[tuple[str, ...], list[Event]] = {}
    for event in logs.named(*_CHANGES):
        urls = event.texts("peer_urls") if event.name == "cluster.member.updated" else []
        same.setdefault((*_CHANGES[event.name], event.text("member"), *urls), []).append(event)
    for (kind, words, member, *_), events in same.items():
        name = logs.other(events[0])
        at_s = events[0].at_s
        ended_s = logs.joined_s(member) if kind == "member_added" else at_s
        is_old = kind == "member_added" and (member in founders or ended_s < at_s + _AT_ONCE_S)
        if not is_old and any(_is_news(logs, one) for one in events if one.at_s < at_s + _REPLAY_S):
            cause = f"The member {name} {words}."
            alone = frozenset({name})
            yield Finding(
                kind=kind,
                node=name,
                began_s=at_s,
                ended_s=ended_s,
                cause=cause,
                advice="",
                events=events,
                members=alone,
                lasting="The new member has not joined the cluster yet.",
                is_change=True,
            )


def restores(logs: Logs) -> Iterator[Finding]:
    """Yield one `cluster_restored` finding if the cluster began with a restore or a recovery.

    It can cover several nodes, because with etcd's procedure each member restores the backup separately.
    """
    if events := logs.named("node.cluster.restored"):
        yield Finding(
            kind=RESTORED,
            node=None,
            began_s=events[0].at_s,
            ended_s=events[-1].at_s,
            cause=(
                f"The cluster was created by a restore or a recovery on {listed(sorted({one.node for one in events}))}."
            ),
            advice="",
            events=events,
            is_change=True,
        )


def version_changes(logs: Logs) -> Iterator[Finding]:
    """Yield a `cluster_version` finding for each change of the cluster version.

    The first version of a new cluster is not reported, because it is set automatically.
    """
    version = 0.0
    for event in logs.named("cluster.version.changed"):
        is_first = not version and any(one.kind == "cluster_founded" for one in logs.about([event.node], event.at_s))
        if event.number("version") != version and (is_first or _is_news(logs, event)):
            version = event.number("version")
            cause = f"The cluster version changed from {event.number('before'):.0f} to {version:.0f}."
            if not is_first:
                yield Finding(
                    kind="cluster_version",
                    node=None,
                    began_s=event.at_s,
                    ended_s=event.at_s,
                    cause=cause,
                    advice="",
                    events=[event],
                    is_change=True,
                )
