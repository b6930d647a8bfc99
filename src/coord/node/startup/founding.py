"""Keeps an empty member from founding a cluster beside its own backups (S1).

Backups show that this is not the member's first start. A new cluster would have no users, so it would let everybody in,
and its fencing tokens would begin at 1 again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

from attrs import frozen


async def _wait_for_operator() -> None:
    pass


@frozen
class FoundingGuard:
    """An empty member asks this at each try. Whatever the answer is, it joins a cluster that exists."""

    why_not: Callable[[], str] = str
    """Returns why the member must not found a cluster, and how to go on. It returns nothing if the member may."""
    on_all_empty: Callable[[], Awaitable[None]] = _wait_for_operator
    """With `--auto-rejoin`, this is called instead of founding, once each initial member has answered as empty."""


def why_not_beside(backup: Path) -> str:
    """Return what a member on a host says instead of founding."""
    return (
        f"it founds no cluster beside its own backup {backup}. If other members have their data, start them. If "
        "this member's data is elsewhere, mount its disk or correct --data-dir. To restore instead, stop one node, "
        "move its --data-dir aside, and run 'coord snapshot restore FILE' with its settings, or "
        "'coord init --from FILE' after 'coord init'. To begin empty, move all members' backups away"
    )
