"""Chooses the explanations that `coord dev` prints after the user has injected a fault. Pure."""

from __future__ import annotations

import re
from collections import Counter
from typing import Final

from attrs import define, field

from coord.explain.explainer import Explainer
from coord.explain.incident import Incident

INTERVAL_S: Final = 1.0
"""How often to look for new incidents. This is fast enough for a user who has just pressed a key."""
FOLLOWED_S: Final = 30.0
"""How long after a key press to keep looking for incidents. Some faults only become visible when a link times out."""
_NUMBER: Final = re.compile(r"[\d.]+ m?s")

_Wording = tuple[str, str | None, str]


@define
class Explanations:
    """Finds the incidents that follow a key press in `coord dev`.

    The caller must feed the log lines of all nodes to `explainer`. Times are Unix time.
    """

    explainer: Explainer = field(factory=Explainer)
    _since_s: float = 0.0
    _until_s: float = 0.0
    _before: set[tuple[_Wording, int]] = field(factory=set)
    _shown: set[tuple[_Wording, int]] = field(factory=set)

    def follow(self, now_s: float) -> None:
        """Start or extend the search for incidents, because the user has just injected or healed a fault."""
        if now_s > self._until_s:
            self._since_s = now_s
        self._until_s = now_s + FOLLOWED_S

    def news(self, now_s: float) -> list[Incident]:
        """Return the new incidents to show now. Call this every `INTERVAL_S`.

        An incident's summary changes as more log lines arrive, so it is only shown once its wording has been stable for
        one interval.
        """
        if now_s > self._until_s:
            return []
        counts: Counter[_Wording] = Counter()
        found = {}
        for incident in self.explainer.incidents():
            # Skip plain warnings and errors, because their log lines are already on the screen.
            is_raw = incident.kind in ("warning", "error")
            if not is_raw and (incident.ended_s is None or incident.ended_s >= self._since_s):
                # A loss is known by its first lease and its cause. Other incidents have no such fields.
                facts = incident.facts
                what = f"{facts.losses[0].lease} {facts.cause}" if facts else _NUMBER.sub("", incident.summary)
                wording = (incident.kind, incident.node, what)
                counts[wording] += 1
                found[wording, counts[wording]] = incident
        news = [incident for key, incident in found.items() if key in self._before and key not in self._shown]
        self._shown = found.keys() & (self._shown | self._before)
        self._before = set(found)
        return news
