"""Chooses what `coord dev` says about the faults that its keys cause. Pure."""

from __future__ import annotations

import re
from collections import Counter
from typing import Final

from attrs import define, field

from coord.observe.explain.explainer import Explainer
from coord.observe.explain.incident import Incident

INTERVAL_S: Final = 1.0
"""Often enough for a person who has pressed a key."""
FOLLOWED_S: Final = 30.0
"""How long the rules run after a key. Some faults show only when a link times out."""
_NUMBER: Final = re.compile(r"[\d.]+ m?s")

_Wording = tuple[str, str | None, str]


@define
class Explanations:
    """Finds the incidents after a key. `explainer` must get the log lines of all nodes. Times are Unix time."""

    explainer: Explainer = field(factory=Explainer)
    _since_s: float = 0.0
    _until_s: float = 0.0
    _before: set[tuple[_Wording, int]] = field(factory=set)
    _shown: set[tuple[_Wording, int]] = field(factory=set)

    def follow(self, now_s: float) -> None:
        """Note that a key has caused or ended a fault."""
        if now_s > self._until_s:
            self._since_s = now_s
        self._until_s = now_s + FOLLOWED_S

    def news(self, now_s: float) -> list[Incident]:
        """Return the incidents to show now. Call it every `INTERVAL_S`.

        An incident changes while the logs come in. So it is shown when its words have stayed for one interval.
        """
        if now_s > self._until_s:
            return []
        counts: Counter[_Wording] = Counter()
        found = {}
        for incident in self.explainer.incidents():
            # The lines of these two kinds are on the screen already.
            is_raw = incident.kind in ("warning", "error")
            if not is_raw and (incident.ended_s is None or incident.ended_s >= self._since_s):
                wording = (incident.kind, incident.node, _NUMBER.sub("", incident.summary))
                counts[wording] += 1
                found[wording, counts[wording]] = incident
        news = [incident for key, incident in found.items() if key in self._before and key not in self._shown]
        self._shown = found.keys() & (self._shown | self._before)
        self._before = set(found)
        return news
