"""Formats the table rows that show each per-user limit next to its current usage."""

from __future__ import annotations

from typing import Final

from coord.cli.output.rows import show_size
from coord.protocol.access.user_limits import LimitUse

LIMIT_HEADER: Final = ("user", "limit", ">use", ">of", ">share", "node", ">delayed", ">refused")


def flag_of(name: str) -> str:
    """Return the flag that sets a limit, without its dashes."""
    return name.replace("_", "-")


def limit_row(one: LimitUse) -> list[str]:
    """Return the table row for one limit of one user, with the columns of `LIMIT_HEADER`."""
    unit = "/s" if one.name in ("requests", "write_bytes") else ""
    amounts = [
        (show_size(count) if one.name == "write_bytes" else f"{count:,}") + unit for count in (one.use, one.limit)
    ]
    node = "all" if one.name == "leases" else one.node
    return [one.user, flag_of(one.name), *amounts, f"{one.share:.0%}", node, f"{one.delayed:,}", f"{one.refused:,}"]
