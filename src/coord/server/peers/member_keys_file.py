"""Keeps the file `HostFiles.member_keys`, which lists the members' public keys, up to date.

A node with an empty data directory uses that file to decide which peers to trust (S52).
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

import trio

from coord.config import ServeConfig
from coord.errors import ConfigError
from coord.files.atomic_file import write_atomically
from coord.node.node import Node
from coord.protocol.peer.member_keys import MemberKeys

_CHARACTERS_MAX: Final = 1 << 20
_RETRY_S: Final = 60.0
_WARNING: Final = "member keys file"


def read_member_keys(config: ServeConfig) -> MemberKeys | None:
    """Return the member keys from this host's file, or None if there is no such file. Raises `ConfigError`."""
    if config.host_files is None:
        return None
    path = config.host_files.member_keys
    try:
        with path.open(encoding="utf-8") as file:
            return MemberKeys.from_text(file.read(_CHARACTERS_MAX))
    except FileNotFoundError:
        return None
    except (OSError, ValueError) as error:
        why = error.strerror if isinstance(error, OSError) else error
        raise ConfigError(
            f"{path} cannot be used: {why}; let this node read it, or copy it from another member. Move it aside only "
            "if this node still has its data, because a node with neither data nor this file would trust removed hosts"
        ) from None


async def record_member_keys(path: Path, node: Node) -> None:
    """Rewrite the file at `path` whenever the members' keys change, until cancelled.

    The file is removed while the cluster does not require registered keys.
    """
    written = MemberKeys()
    changed = trio.lowlevel.ParkingLot()

    def check() -> None:
        keys = node.keyring.newest
        if (keys.cluster_id, keys.keys) != (written.cluster_id, written.keys):
            changed.unpark()

    node.schedule.second.add(check)
    while True:
        await changed.park()
        keys = node.keyring.newest
        remove = partial(path.unlink, missing_ok=True)
        write = partial(write_atomically, path, keys.to_text(), 0o644)
        try:
            await trio.to_thread.run_sync(remove if keys.keys is None else write, abandon_on_cancel=True)
        except (OSError, RuntimeError) as error:
            node.warnings[_WARNING] = f"{path} cannot be written: {error}"
            node.log("cluster.members.unsaved", file=str(path), reason=str(error))
            await trio.sleep(_RETRY_S)
        else:
            node.warnings.pop(_WARNING, None)
            written = keys
