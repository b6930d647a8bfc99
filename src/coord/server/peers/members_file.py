"""Keeps `--members-file` current, and reads it in place of `--initial-cluster`."""

from __future__ import annotations

from pathlib import Path
from typing import Final

import trio

from coord.config import ServeConfig
from coord.config.addresses import parse_url
from coord.errors import ConfigError
from coord.helpers.atomic_file import write_atomically
from coord.helpers.members_file import MemberUrls, read_members, render_members
from coord.node.node import Node

_RETRY_S: Final = 60.0
_WARNING: Final = "members file"


def initial_cluster_of(config: ServeConfig) -> tuple[tuple[str, tuple[str, ...]], ...]:
    """Return the name and the peer URLs of each initial member. Raises `ConfigError`.

    They come from `--members-file`, unless `--initial-cluster` was given explicitly.
    """
    members = {name: tuple(map(str, urls)) for name, urls in config.initial_cluster}
    if config.members_file and "initial-cluster" not in config.sources:
        try:
            for name, listed in read_members(Path(config.members_file)).items():
                urls = tuple(str(parse_url(url).plain) for url in listed.peer_urls)
                if set(urls).isdisjoint(members[config.name]):
                    members.setdefault(name, urls)
        except ValueError as error:
            raise ConfigError(f"--members-file cannot be used: {error}") from None
    return tuple(members.items())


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
