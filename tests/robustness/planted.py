"""Plants faults in a saved history, to show that the check can fail."""

from __future__ import annotations

import json
from collections import defaultdict
from pathlib import Path
from typing import Any


def load(path: Path) -> list[Any]:
    """Read one of etcd's files, which holds JSON objects one after the other, each ending in the first column."""
    return json.loads("[" + path.read_text().replace("\n}\n{", "\n},{") + "]")


def save(path: Path, items: list[Any]) -> None:
    path.write_text("".join(json.dumps(item, indent=2) + "\n" for item in items))


def drop_event(history: Path) -> None:
    """Remove an event from a watch that saw others before it and after it."""
    for path in sorted(history.glob("client-*/watch.json")):
        watches = load(path)
        for watch in watches:
            with_events = [response for response in watch.get("Responses", ()) if response.get("Events")]
            if len(with_events) >= 3:
                del with_events[1]["Events"][0]
                save(path, watches)
                return
    raise AssertionError(f"no watch in {history} has enough events to drop one")


def make_read_stale(history: Path) -> None:
    """Let a read repeat an old answer, although a read that had ended before it began has seen newer data."""
    files = {path: load(path) for path in history.glob("client-*/operations.json")}
    calls = [(path, call) for path, calls in files.items() for call in calls]
    # For each request, reads that do not overlap, in their order.
    earlier: dict[str, list[Any]] = defaultdict(list)
    # Take the first chance. Later, many writes are unanswered, and ruling out all their orders can take minutes.
    for path, call in sorted(calls, key=lambda one: one[1]["Call"]):
        request = call["Input"]["Range"]
        if request is None or request["Revision"] or call["Output"]["Range"] is None:
            continue
        reads = earlier[json.dumps(request)]
        if reads and reads[-1]["Return"] >= call["Call"]:
            continue
        if len(reads) >= 2 and reads[-2]["Output"]["Range"] != reads[-1]["Output"]["Range"]:
            call["Output"] = reads[-2]["Output"]
            save(path, files[path])
            return
        reads.append(call)
    raise AssertionError(f"no read in {history} can be made stale")


def falsify_old_read(history: Path) -> None:
    """Change a value that a read at an old revision has returned."""
    for path in sorted(history.glob("client-*/operations.json")):
        calls = load(path)
        for call in calls:
            request, answer = call["Input"]["Range"], call["Output"]["Range"]
            if answer and answer["KVs"] and 0 < request["Revision"] < call["Output"]["Revision"]:
                answer["KVs"][0]["Value"] = {"Value": "never written"}
                save(path, calls)
                return
    raise AssertionError(f"no read at an old revision in {history} has returned a key")


PLANTED = {
    "dropped-event": (drop_event, "watch"),
    "stale-read": (make_read_stale, "linearization"),
    "wrong-old-read": (falsify_old_read, "serializable"),
}
"""How to plant each fault, and the part of the result that must then be `Failure`."""
