"""Keeps `--members-file` current. A node reads it at its start, in `server/start/initial_cluster.py`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from coord.files.atomic_file import write_atomically
from coord.files.members_file import MemberUrls, render_members
from coord.node.node import Node

_RETRY_S: Final = 60.0
_WARNING: Final = "members file"


async def record_members(path: Path, node: Node) -> None:
    """Rewrite the members file at `path` whenever the membership changes, until cancelled."""
    written: dict[str, MemberUrls] = {}
    changed = trio.lowlevel.ParkingLot()

    def current() -> dict[str, MemberUrls]:
        members = node.machine.members.values()
        return {one.name: MemberUrls(one.peer_urls, one.client_urls) for one in members if one.name}

    def check() -> None:
        # Do not write the file during a replay of the log, in which a new member passes through outdated memberships.
        if not node.replay.is_active and current() != written:
            changed.unpark()

    node.schedule.second.add(check)
    while True:
        await changed.park()
        members = current()
        try:
            text = render_members(members)
            await trio.to_thread.run_sync(write_atomically, path, text, 0o644, abandon_on_cancel=True)
        except (OSError, RuntimeError) as error:
            node.warnings[_WARNING] = f"{path} cannot be written: {error}"
            node.log("cluster.members.unsaved", file=str(path), reason=str(error))
            await trio.sleep(_RETRY_S)
        else:
            node.warnings.pop(_WARNING, None)
            written = members
