"""Fences a command's write with the lock that the command runs under: by default, or as `--fence` says (S27).

`guarded_command.default_fence_of` and the guardian describe that lock in a variable, which this module reads.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from coord.cli.flags import Flag, Parsed
from coord.cli.guarded_command import mark_of
from coord.client.fence import Fence, KeyFence
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import CommandError, bad_arguments
from coord.errors import FenceLost
from coord.protocol.cluster_ids import is_related
from coord.text.quoting import quote

_VARIABLE: Final = "COORD_DEFAULT_FENCE"
"""The guardian's `FENCE_VARIABLE`. Importing it would slow down each write outside a lock."""
FENCE: Final = Flag(
    "fence",
    "Write only if the lock that this command runs under is still held, or else exit with 1. That is the default "
    "under a lock, and --fence=false turns it off.",
)


class _Lock:
    """The lock that fences this process by default. The key of `fence` includes the lock's namespace."""

    def __init__(self, fence: KeyFence, cluster_id: int, endpoints: list[str]) -> None:
        self.fence = fence
        self.cluster_id = cluster_id
        self.endpoints = endpoints

    def is_in_cluster_of(self, client: BlockingClient) -> bool:
        """Return whether `client` writes to this lock's cluster."""
        found = for_commands.cluster_id_of(client)
        # A restore changes the id. At the lock's endpoints, the restored cluster has taken over, and the next holder
        # works there. Anywhere else it is a copy, such as one for a drill, which knows nothing of this lock.
        is_in_place = not set(self.endpoints).isdisjoint(for_commands.endpoints_of(client))
        return found == self.cluster_id or (is_in_place and is_related(found, self.cluster_id))


class WriteFence:
    """Chooses the fence of a command's write. Raises `CommandError` if `--fence` is given under no lock."""

    def __init__(self, line: Parsed) -> None:
        self._given = _given_fence() if line.on("fence") else None
        self._default = None if "fence" in line.given else _default_lock()

    @contextmanager
    def through(self, client: BlockingClient, *, changes_keys: bool = True) -> Iterator[Fence | None]:
        """Yield the `fence=` for a write through `client`, and explain a refusal by the default fence."""
        lock = self._default
        if lock is None or not changes_keys or not lock.is_in_cluster_of(client):
            yield self._given
            return
        try:
            yield for_commands.default_fence(client, lock.fence)
        except FenceLost as error:
            raise CommandError(
                error.text,
                hint="the write was refused, because the lock that this command runs under is no longer held (its key "
                f"was {quote(lock.fence.key)}): if the write does not need that lock, pass --fence=false",
            ) from error


def _given_fence() -> KeyFence:
    if (fence := _fence_in_variables()) is None:
        raise bad_arguments(
            "--fence needs a lock's key in COORD_LOCK_KEY, and its token, a number above 0, in COORD_LOCK_REV",
            "run this command under 'coord lock', 'coord elect', 'coord once' or 'coord queue work', which set both",
        )
    return fence


def _fence_in_variables() -> KeyFence | None:
    key = os.environ.get("COORD_LOCK_KEY", "")
    token = os.environ.get("COORD_LOCK_REV", "")
    # Refuse a token of 0. That is the create revision of every absent key, so it would pass once the lock is lost.
    if not (key and re.fullmatch("[0-9]{1,19}", token) and 0 < int(token) < 2**63):
        return None
    return KeyFence(os.fsencode(key), int(token))


def _default_lock() -> _Lock | None:
    if _VARIABLE not in os.environ or (fence := _fence_in_variables()) is None:
        return None
    try:
        session, began_s, mark, cluster_id, namespace, *endpoints = os.environ[_VARIABLE].split(" ")
        # A nested command of 2.0 names its own lock in the other two variables, and passes this one on unchanged.
        if mark != mark_of(fence.key, fence.fence) or not _is_in_session(int(session), float(began_s)):
            return None
        return _Lock(KeyFence(bytes.fromhex(namespace) + fence.key, fence.fence), int(cluster_id), endpoints)
    except ValueError:
        return None


def _is_in_session(session: int, began_s: float) -> bool:
    """Return whether this process is in the session that a guardian had at the time `began_s`.

    The guardian waits for the processes of its session, or ends them. Any other process is a daemon, which may keep
    the variables long after the lock was released.
    """
    if os.getsid(0) != session:
        return False
    # A session's id is the pid of its leader. One of the sessions that a daemon starts may get that number again.
    try:
        started_ticks = int(Path(f"/proc/{session}/stat").read_bytes().rpartition(b")")[2].split()[19])
    except OSError:
        return True  # The leader has exited or is hidden, or this system has no /proc.
    return started_ticks / os.sysconf("SC_CLK_TCK") <= began_s
