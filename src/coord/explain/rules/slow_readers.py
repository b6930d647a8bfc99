"""The rule for clients that read too slowly."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from coord.explain.event import Event, listed
from coord.explain.logs import Finding, Logs, runs
from coord.reasons import ReasonCode

_SAME_READER_S: Final = 30.0
"""One node's events about slow readers are merged into one incident if they are at most this far apart."""


def slow_readers(logs: Logs) -> Iterator[Finding]:
    """Yield a `slow_reader` finding when clients read so slowly that their watches lag or they are dropped."""
    signs = [
        event
        for event in logs.named("watch.client.lagging", "client.connection.evicted", "client.connection.dropped")
        if event.name != "client.connection.dropped" or event.reason_code == ReasonCode.SLOW_READER
    ]
    for run in runs(signs, _SAME_READER_S):
        named = [event for event in run if event.text("client")] or [event for event in run if event.text("peer")]
        clients = listed(name for event in named or run for name in _clients_of(event))
        cause = f"{clients} read too slowly from {run[0].node}."
        if any(event.name == "watch.client.lagging" for event in run):
            cause += " Its watches fell behind."
        if any(event.name != "watch.client.lagging" for event in run):
            cause += f" {run[0].node} closed that client's connection."
        advice = "Make that client read faster, or watch fewer keys. 'coord clients' shows how far behind it is."
        yield Finding(
            kind="slow_reader",
            node=None,
            began_s=run[0].at_s,
            ended_s=logs.end_of(run),
            cause=cause,
            advice=advice,
            events=run,
        )


def _clients_of(event: Event) -> list[str]:
    return event.texts("clients") or [
        " at ".join(filter(None, (event.text("client"), event.text("peer")))) or "a client"
    ]
