"""Rows on an operator's work: users, quotas, and reading logs."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any

from survey.nodes import VALUE, batches, command, connect, offline
from survey.row import row
from survey.stage import Stage

WARNINGS: tuple[dict[str, Any], ...] = (
    {"event": "wal.sync.slow", "ms": 150.0, "bytes": 4096, "entries": 3},
    {"event": "lease.batch.expired", "leases": 1},
    {"event": "loop.turn.stalled", "task": "applier", "ms": 120.0},
)


@row(20, 200)
def apply(stage: Stage, n: int) -> None:
    """`coord apply` with n users that have a namespace and a quota, and no password."""
    node = stage.node()
    file = stage.directory / "users.toml"
    file.write_text("".join(f'[users.team{one}]\nnamespace = "team{one}/"\nquota = "1Mi"\n' for one in range(n)))
    with stage.timed("first"):
        stage.run(command(node, "apply", file))
    stage.time("again", command(node, "apply", file))
    stage.time("user list", command(node, "user", "list"))


@row(512, 4_096)
async def quotas(stage: Stage, n: int) -> None:
    """n prefixes get a quota, and lose it."""
    node = stage.node()
    async with connect(node) as client:
        with stage.timed("set"):
            for batch in batches(n, 64):
                await asyncio.gather(*(client.quota_set(f"tenant{one}/", bytes_max=10**6) for one in batch))
        with stage.timed("200 puts"):
            for number in range(200):
                await client.put(f"tenant{number % n}/key", VALUE)
        stage.time("quota list", command(node, "quota", "list"))
        with stage.timed("remove"):
            for batch in batches(n, 64):
                await asyncio.gather(*(client.quota_remove(f"tenant{one}/") for one in batch))


@row(5_000, 50_000)
def explain(stage: Stage, n: int) -> None:
    """`coord explain` reads n lines of dense warnings, and n/10 lines of rare warnings or of a node's restarts."""
    (node,) = stage.new_nodes(1, "--log-level=info", "--log-format=json")
    for end in (node.stop, node.kill, node.stop):
        node.start()
        end()
    real = [json.loads(line) for line in node.log_path.read_text().splitlines() if line.startswith("{")]

    def warning(number: int) -> dict[str, Any]:
        return {"level": "warn", **WARNINGS[number % len(WARNINGS)], "node": "n1", "cluster": "abc", "seq": number + 1}

    def time_log(line: str, events: Iterable[tuple[float, dict[str, Any]]]) -> None:
        log = stage.directory / "lines.log"
        log.write_text("".join(json.dumps(event | {"ts": stamp(at_s)}) + "\n" for at_s, event in events))
        stage.time(line, offline("explain", log))

    fewer = range(max(1, n // 10))
    time_log("dense warnings", ((number / 10, warning(number)) for number in range(n)))
    time_log("a warning each 5 minutes", ((number * 300, warning(number)) for number in fewer))
    places = (divmod(number, len(real)) for number in fewer)
    time_log("restarts", ((repetition * 600 + at / 2, real[at]) for repetition, at in places))


def stamp(at_s: float) -> str:
    return datetime.fromtimestamp(1_700_000_000 + at_s, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
