"""Keeps a member with an empty data directory from creating a new cluster if it has backups of its own (S1).

Backups show that this is not the member's first start. A new cluster would have no users, so it would let everybody in,
and its fencing tokens would start again at 1.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path

from attrs import frozen


async def _wait_for_operator() -> None:
    pass


@frozen
class FoundingGuard:
    """Tells an empty member, at each attempt, whether it may create a new cluster.

    It never prevents the member from joining an existing cluster.
    """

    why_not: Callable[[], str] = str
    """Returns why the member must not create a cluster and what the operator can do, or an empty string if it may."""
    on_all_empty: Callable[[], Awaitable[None]] = _wait_for_operator
    """Called with `--auto-rejoin` when all initial members have answered as empty, but `why_not` forbids creating a
    cluster."""


def why_not_beside(backup: Path) -> str:
    """Return the message with which an empty member refuses to create a cluster because `backup` exists."""
    return (
        f"it will not create a new cluster while its own backup {backup} exists. If other members have their data, "
        "start them. If this member's data is elsewhere, mount its disk or correct --data-dir. To restore instead, "
        "stop one node, move its --data-dir aside, and run 'coord snapshot restore FILE' with its settings, or 'coord "
        "init --from FILE' if it was set up with 'coord init'. To start a cluster without data, move all members' "
        "backups away"
    )
