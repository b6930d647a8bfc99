"""What `coord explain` finds."""

from __future__ import annotations

from typing import Any

from attrs import frozen

from coord.observe.explain.event import show_time


@frozen
class Incident:
    """One fault with its cause, its cost and the next step.

    `node` is the name of the member that caused it, if one did. The times are seconds since 1970, and `ended_s` is None
    while the incident lasts. `evidence` has log lines in their true order. Each has two more fields: `at` is its time
    by the clock of `began_s`, and `says` is a sentence that names members instead of their ids. `cluster` is empty if
    no line tells its id. `intervals` are the times in which the fault is known to have held, as pairs like `began_s`
    and `ended_s`. A fault that repeats has several, and more repeats may lie between them.
    """

    kind: str
    node: str | None
    began_s: float
    ended_s: float | None
    summary: str
    advice: str
    evidence: tuple[dict[str, Any], ...]
    cluster: str = ""
    intervals: tuple[tuple[float, float | None], ...] = ()

    def as_json(self) -> dict[str, Any]:
        """Return the incident as `coord explain -w json` prints it."""
        return {
            "kind": self.kind,
            "node": self.node,
            **_interval(self.began_s, self.ended_s),
            "summary": self.summary,
            "advice": self.advice,
            "evidence": list(self.evidence),
            "cluster": self.cluster,
            "intervals": [_interval(*one) for one in self.intervals],
        }


def _interval(began_s: float, ended_s: float | None) -> dict[str, str | None]:
    return {"began": show_time(began_s), "ended": None if ended_s is None else show_time(ended_s)}
