"""Rules for what clients have lost."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from coord.observe.explain.event import Event, listed, span
from coord.observe.explain.logs import Finding, Logs, runs

EXPIRIES: Final = ("lease.holder.expired", "lease.mass.expired")


def _who(event: Event) -> list[str]:
    name, peer = event.text("client"), event.text("peer")
    return event.texts("clients") or [f"{name} at {peer}" if name and peer else name or peer or "a client"]


def lost_locks(logs: Logs) -> Iterator[Finding]:
    """`lock_lost`, and whether the client or the cluster was away."""
    for run in runs((event for event in logs.named(*EXPIRIES) if event.texts("locks")), 1, by_node=False):
        first, locks = run[0], [lock for event in run for lock in event.texts("locks")]
        silent_s = first.seconds("silent_ms")
        ttl_s, since_s = first.number("ttl_s") or silent_s, first.at_s - silent_s
        cause = f"{listed(name for event in run for name in _who(event))} lost the "
        cause += f"{'locks' if len(set(locks)) > 1 else 'lock'} {listed(locks)}: no renewal came for {span(silent_s)}."
        faults = [one for one in logs.findings if one.away and one.began_s <= first.at_s and one.ended_s >= since_s - 5]
        # A new leader counts from the full TTL. But a client that reached no leader for so long has given up.
        outages = [
            one
            for one in faults
            if first.text("counted_from") != "renewal" and one.began_s <= since_s
            if one.kind == "quorum_lost" or one.costs
            if (since_s - one.began_s) >= ttl_s / 2
        ]
        fault = next((one for one in outages if one.kind == "quorum_lost"), outages[0] if outages else None)
        advice = "Check that client for a crash, a pause or a lost network. A longer TTL outlasts short ones."
        if fault is not None:
            cause += f" The cluster was away: it had no leader for {span(since_s - fault.began_s)} before that."
            advice = "Mend the cause of that outage. A longer TTL outlasts short ones."
        elif away := sorted({name for one in faults if one.ended_s >= since_s for name in one.away}):
            cause += f" The cluster had a leader, so the client was away, or it reached only {listed(away)}."
        else:
            cause += " The cluster had a leader, so the client was away."
        node = fault.node if fault else None
        yield Finding("lock_lost", node, since_s, run[-1].at_s, cause, advice, run, caused_by=fault)


def slow_readers(logs: Logs) -> Iterator[Finding]:
    """`slow_reader`."""
    signs = [
        event
        for event in logs.named("watch.client.lagging", "client.connection.evicted", "client.connection.dropped")
        if event.name != "client.connection.dropped"
        or any(words in event.text("reason") for words in ("does not read", "nothing was taken"))
    ]
    for run in runs(signs, 30):
        named = [event for event in run if event.text("client")] or [event for event in run if event.text("peer")]
        cause = f"{listed(name for event in named or run for name in _who(event))} read too slowly from {run[0].node}."
        if any(event.name == "watch.client.lagging" for event in run):
            cause += " Its watches fell behind."
        if any(event.name != "watch.client.lagging" for event in run):
            cause += f" {run[0].node} closed its connection."
        advice = "Let that client read faster, or watch fewer keys. 'coord clients' shows how far behind it is."
        yield Finding("slow_reader", None, run[0].at_s, logs.end_of(run), cause, advice, run)
