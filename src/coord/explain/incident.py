"""`Incident`, the type of the results that `coord explain` reports."""

from __future__ import annotations

from typing import Any

from attrs import evolve, frozen

from coord.explain.event import show_time
from coord.explain.fact_wording import summary_of
from coord.explain.facts import Facts


@frozen
class Incident:
    """One fault, with its cause, its impact, and advice on what to do next.

    `node` is the name of the member that caused it, if one did. Times are Unix times, and `ended_s` is None while the
    incident lasts. `evidence` has the relevant log lines in causal order. Each has two extra fields: `at` is its time
    on the same clock as `began_s`, and `says` describes it, with member names instead of ids. `cluster` is the cluster
    id, or empty if no line gives it. `intervals` are the (start, end) periods in which the fault is known to have been
    present. A recurring fault has several, and may also have recurred between them.

    An incident about locks, services or keys has `facts`, from which its summary is made.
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
    facts: Facts | None = None

    def with_facts(self, facts: Facts) -> Incident:
        """Return this incident with other facts, and with the summary that states them."""
        return evolve(self, facts=facts, summary=summary_of(facts))

    def with_label(self, label: str) -> Incident:
        """Return this incident with `label` before its summary."""
        if self.facts is None:
            return evolve(self, summary=label + self.summary)
        return self.with_facts(evolve(self.facts, label=label)) if label else self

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
            **({"facts": self.facts.exported()} if self.facts else {}),
        }


def _interval(began_s: float, ended_s: float | None) -> dict[str, str | None]:
    return {"began": show_time(began_s), "ended": None if ended_s is None else show_time(ended_s)}
