"""Keeps `--members-file` current. A node reads it at its start, in `server/start/initial_cluster.py`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from coord.files.atomic_file import write_atomically
from coord.files.members_file import MemberUrls, render_members
from coord.node.node import Node

_RETRY_S: Final = 60.0
_AT_STOP_S: Final = 2.0
_WARNING: Final = "members file"


async def record_members(path: Path, node: Node) -> None:
    """Rewrite the members file at `path` whenever the membership changes, and when the node stops."""
    written: dict[str, MemberUrls] = {}
    in_turn = trio.CapacityLimiter(1)
    changed = trio.lowlevel.ParkingLot()

    def current() -> dict[str, MemberUrls]:
        members = node.machine.members.values()
        return {one.name: MemberUrls(one.peer_urls, one.client_urls) for one in members if one.name}

    def is_outdated() -> bool:
        # Do not write the file during a replay of the log, in which a new member passes through outdated memberships.
        return not node.replay.is_active and current() != written

    async def save() -> bool:
        nonlocal written
        members = current()
        try:
            text = render_members(members)
            # A write that a stop has abandoned must not overtake the next one.
            await trio.to_thread.run_sync(write_atomically, path, text, 0o644, abandon_on_cancel=True, limiter=in_turn)
        except (OSError, RuntimeError) as error:
            node.warnings[_WARNING] = f"{path} cannot be written: {error}"
            node.log("cluster.members.unsaved", file=str(path), reason=str(error))
            return False
        node.warnings.pop(_WARNING, None)
        written = members
        return True

    node.schedule.second.add(lambda: changed.unpark() if is_outdated() else None)
    try:
        while True:
            await changed.park()
            if not await save():
                await trio.sleep(_RETRY_S)
    finally:
        # `coord leave` learns from this file that a stopped member was the last one.
        if is_outdated():
            with trio.move_on_after(_AT_STOP_S, shield=True):
                await save()
