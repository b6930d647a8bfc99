"""Finds and reports the queues and jobs whose keys `coord revert` and `coord import` skip by default."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any, Final

from coord.cli.flags import Flag, Parsed
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.client.work_keys import catalog
from coord.client.work_keys.catalog import Catalog, Entry
from coord.text.quoting import quote

WITH_QUEUES_AND_JOBS: Final = Flag(
    "with-queues-and-jobs",
    "Also change the keys of queues and jobs, which are skipped by default. This can repeat or lose work.",
)
HOW_TO_INCLUDE: Final = "To change queues and jobs too, add --with-queues-and-jobs. This can repeat or lose work."


def spared(client: BlockingClient, line: Parsed, declared_until: int | None = None, *, below: bytes = b"") -> Catalog:
    """Return the queues and jobs whose keys the command must not change: none with `--with-queues-and-jobs`."""
    if line.on(WITH_QUEUES_AND_JOBS.name):
        return Catalog()
    return for_commands.run_steps(client, catalog.read_with_notes(declared_until, below=below))


def left_alone_lines(entries: Collection[Entry]) -> list[str]:
    """Return the lines of text that tell the user which queues and jobs an import skips."""
    lines = [f"The {one.kind} {quote(one.name)} is skipped: its keys are not changed" for one in sorted(entries)]
    return [*lines, HOW_TO_INCLUDE] if lines else []


def left_alone_fields(entries: Collection[Entry]) -> dict[str, Any]:
    """Return the JSON field that lists the skipped queues and jobs, or an empty dict if there are none."""
    listed = [{"kind": one.kind, "name": one.name.decode("utf-8", "backslashreplace")} for one in sorted(entries)]
    return {"left_alone": listed} if listed else {}
