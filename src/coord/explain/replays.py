"""Drops the lines about writes that a member logs late, when it applies the entries of an earlier process.

A member that has crashed may not know that it had already applied its last entries, and one whose disk was rolled back
applies writes of any age again. Such a line would give a wrong time, so it is dropped even if the first one is missing.
"""

from __future__ import annotations

from typing import Final

from coord.explain.event import Event
from coord.explain.rules.actions import AUDITED, KEYS_DELETED, REVERTED

_OF_WRITES: Final = frozenset({
    AUDITED, KEYS_DELETED, REVERTED, "client.lease.revoked", "client.lock.deleted", "client.history.compacted",
    "client.access.changed", "client.quota.changed", "client.quota.exceeded", "client.limit.refused",
})  # fmt: skip
_OF_LEADERS: Final = ("lease_expire", "import")


def without_replays(events: list[Event]) -> tuple[list[Event], list[Event]]:
    """Return the events without the late lines about writes, and those late lines whose first line is missing."""
    runs: dict[tuple[object, ...], str] = {}
    kept = []
    undated = []
    for event in events:
        write: tuple[object, ...]
        if event.number("entry_index"):
            write = event.cluster, *map(event.number, ("entry_term", "entry_index", "entry_position"))
            is_late = event.line.get("is_replayed") is True
            # One write can have several lines, so only those of another process are repeats.
            is_repeat = runs.get(write, event.text("run")) != event.text("run")
        elif event.name in _OF_WRITES and "user" in event.line:
            # Without the entry, only the client's address shows that this process has received the write itself.
            write = event.cluster, event.name, event.number("revision"), event.text("lease"), *event.texts("keys")
            is_late = event.text("operation") not in _OF_LEADERS
            is_repeat = write in runs
        else:
            kept.append(event)
            continue
        if event.text("peer") or not (is_late or is_repeat):
            runs[write] = event.text("run")
            kept.append(event)
        elif write not in runs:
            undated.append(event)
    return kept, undated
