"""Tells the reader of a report about log lines that a node suppressed and only counted.

A node does that when clients cause too many lines of one kind.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from math import inf
from typing import Final

from coord.explain.event import Event, show_second
from coord.explain.logs import Logs, count_text
from coord.observe.event_spec import WITHOUT_LOCKS

COUNTED: Final = "log.rate.reached"
_TOO_MANY_LINES: Final = "clients caused too many lines of"
"""`is_about_counted_lines` recognizes the sentence by these words, so that a node can hide it from other users."""


def counted_lines(
    logs: Logs, matters: Callable[[Event], bool], since_s: float = -inf, until_s: float = inf
) -> Iterator[str]:
    """Yield a sentence for each kind of suppressed log line for which `matters` returns True.

    The sentences name no user, because users other than root get to read them too.
    """
    by_kind: dict[str, list[Event]] = defaultdict(list)
    for event in filter(matters, logs.named(COUNTED, until_s=until_s)):
        if logs.end_of([event]) >= since_s and not event.text("kind").endswith(WITHOUT_LOCKS):
            by_kind[event.text("kind")].append(event)
    for kind, events in by_kind.items():
        since = show_second((logs.start_of(events[0]) or events[0]).at_s)
        count = count_text(events)
        pending = "" if count.isdigit() else " A node logs the final count once no such line has occurred for a minute."
        yield f"Since {since}, {_TOO_MANY_LINES} {kind}. Log lines suppressed: {count}.{pending}"


def is_about_counted_lines(sentence: str) -> bool:
    """Return whether `sentence` is one that `counted_lines` produced."""
    return _TOO_MANY_LINES in sentence
