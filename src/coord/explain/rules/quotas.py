"""The rule for writes that were refused because a key prefix exceeded its quota."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from coord.explain.event import Event, listed
from coord.explain.logs import Finding, Logs, count_text, runs
from coord.explain.rules.actions import who_of

EXCEEDED: Final = "client.quota.exceeded"
_GAP_S: Final = 70.0


def exceeded_quotas(logs: Logs) -> Iterator[Finding]:
    """Yield a `quota_exceeded` finding for each prefix and each burst of writes that its quota refused."""
    by_prefix: dict[str, list[Event]] = defaultdict(list)
    for event in logs.named(EXCEEDED):
        by_prefix[event.key("prefix")].append(event)
    for prefix, events in by_prefix.items():
        for run in runs(events, _GAP_S, by_node=False):
            last = run[-1]
            use = f"{last.number('used'):,.0f} of {last.number('limit'):,.0f} {last.text('unit')}"
            cause = (
                f"Writes by {listed(map(who_of, run))} were refused, because they would exceed the quota of {prefix}. "
            )
            cause += f"The prefix used {use}. Refusals: {count_text(run)}."
            advice = "Run 'coord du' to see what fills the prefix. Delete keys that nobody needs, or raise its quota."
            ended_s = max(logs.end_of([event]) for event in run)
            yield Finding(
                kind="quota_exceeded",
                node=None,
                began_s=run[0].at_s,
                ended_s=ended_s,
                cause=cause,
                advice=advice,
                events=run,
            )
