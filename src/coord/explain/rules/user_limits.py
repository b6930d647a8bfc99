"""The rule for users whose requests were delayed or refused by their `coord user limit` settings."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from coord.explain.event import Event, listed
from coord.explain.logs import Finding, Logs, count_text, runs
from coord.explain.rules.times import RETRIES_S

_DELAYED: Final = "client.limit.delayed"
_REFUSED: Final = "client.limit.refused"
EVENTS: Final = (_DELAYED, _REFUSED)
_UNITS: Final = {"requests": "requests per second", "write_bytes": "written bytes per second"}


def limited_users(logs: Logs) -> Iterator[Finding]:
    """Yield a `user_limited` finding for each user and each limit that delayed or refused its requests."""
    by_limit: dict[tuple[str, str], list[Event]] = defaultdict(list)
    for event in logs.named(*EVENTS):
        by_limit[event.text("user"), event.text("limit")].append(event)
    for (user, limit), events in by_limit.items():
        for run in runs(events, RETRIES_S, by_node=False):
            refused = [event for event in run if event.name == _REFUSED]
            allowed = f"{max(event.number('allowed') for event in run):.0f} {_UNITS.get(limit, limit)}"
            cause = (
                f"The user {user} was {'refused' if refused else 'throttled'} on {listed(one.node for one in run)}: "
            )
            cause += f"it reached its limit of {allowed}."
            if clients := [one.text("client") or one.text("peer") for one in run if one.text("peer")]:
                cause += f" Affected clients include: {listed(clients)}."
            cause += f" Refusals: {count_text(refused)}." if refused else ""
            advice = (
                "Check its programs for a loop or a leak, or raise the limit. 'coord user limit' shows the current "
                "usage."
            )
            yield Finding(
                kind="user_limited",
                node=None,
                began_s=run[0].at_s,
                ended_s=logs.end_of(run),
                cause=cause,
                advice=advice,
                events=run,
            )
