"""Checks at startup that the data, backup and archive directories are writable and persistent.

Otherwise a problem would show much later: the first backup may be a day away, and files in a private /var/tmp look fine
until the systemd unit stops.
"""

from __future__ import annotations

import os
import tempfile
from pathlib import Path, PurePath
from typing import Final

import trio
from attrs import frozen

from coord.disk import disk_error, remedy_for
from coord.errors import DataDirError
from coord.node.core.ports import Worker
from coord.node.storage.worker import run_on_worker
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.remedies import joined
from coord.server.start.mounts import missing_mount
from coord.store.data_directory import IDENTITY_NAME

RETRY_S: Final = 10.0
"""The pause between checks of a directory that has a problem. A directory that is fine is checked only once."""
_TEMPORARY: Final = ("/tmp", "/var/tmp", "/run", "/dev/shm")
"""Directories whose content does not last. `PrivateTmp=`, `RuntimeDirectory=` and `RemoveIPC=` empty them when a
systemd unit stops, and otherwise a reboot or a cleanup timer does."""


@frozen
class Host:
    """Checks whether a directory on this host is on an unmounted disk, or in a temporary location.

    Problems are reported only if the node runs as a systemd service. For a trial run by hand, /tmp is fine.
    """

    is_service: bool
    fstab: Path = Path("/etc/fstab")
    mountinfo: Path = Path("/proc/self/mountinfo")

    def bare_mount_point(self, path: Path) -> PurePath | None:
        """Return the mount point from fstab under which `path` lies, if its disk is not mounted, or else None."""
        try:
            tables = [os.fsdecode(file.read_bytes()) for file in (self.fstab, self.mountinfo)]
        except OSError:
            return None
        return missing_mount(Path(os.path.realpath(path)), *tables)

    def why_unmounted(self, path: Path) -> str:
        """Return an error text with advice if the disk of `path` is not mounted, or else an empty string."""
        if self.is_service and (point := self.bare_mount_point(path)):
            return (
                f"{self.fstab} lists a file system for {point}, but it is not mounted: mount it, add "
                f"RequiresMountsFor={point} to the systemd unit, and restart it"
            )
        return ""

    def why_temporary(self, path: Path) -> str:
        """Return an error text with advice if systemd will delete the content of `path`, or else an empty string."""
        real = Path(os.path.realpath(path))
        for place in _TEMPORARY if self.is_service else ():
            if real.is_relative_to(place) and not real.is_relative_to("/run/media"):
                return (
                    f"systemd deletes the contents of {place} (with PrivateTmp=, each time the service stops): choose "
                    f"a directory in /var/lib instead of {path}, and list it in StateDirectory= of the unit"
                )
        return ""

    def check_data_is_mounted(self, path: Path) -> None:
        """Raise `DataDirError` if the data directory is empty and its disk is not mounted (S1).

        The node would otherwise start afresh as an empty member. It exits instead of waiting for the mount, because a
        systemd unit's view of the mounts is set up when the unit starts.
        """
        if not os.path.lexists(path / IDENTITY_NAME) and (why := self.why_unmounted(path)):
            raise DataDirError(f"{path} has no data, and {why}")


@frozen
class DirectoryCheck:
    """Reports faults of directories in the log, in a metric, and in the `warnings` of `endpoint status`."""

    host: Host
    metrics: Metrics
    warnings: dict[str, str]
    log: Log

    async def run(self, setting: str, path: Path, worker: Worker) -> None:
        """Check that the directory `path` is usable, and keep reporting its problem and retrying until it is.

        `setting` is the name of the option that configures the directory, such as `data-dir`. The checks run on the
        `worker` thread that uses this directory, because its disk may hang.
        """
        reported = ""
        while why := await run_on_worker(worker, lambda: self._find_fault(setting, path)):
            if why != reported:
                reported = why
                self.metrics.server_directory_unusable[setting] = 1
                self.warnings[setting] = f"{setting}: {why}"
                self.log("node.directory.unusable", setting=setting, reason=why)
            await trio.sleep(RETRY_S)
        self.metrics.server_directory_unusable[setting] = 0
        if self.warnings.pop(setting, ""):
            self.log("node.directory.usable", setting=setting)

    def _find_fault(self, setting: str, path: Path) -> str:
        faults = [self.host.why_unmounted(path), self.host.why_temporary(path)]
        # Skip the write test for the data directory. The node has just written to it, and a full disk there raises its
        # own alarm.
        if setting != "data-dir":
            faults.insert(1, _why_unwritable(path, may_create=setting == "archive-dir"))
        return joined(*filter(None, faults), by="; ")


def _why_unwritable(path: Path, *, may_create: bool) -> str:
    place = path.parent if may_create and not os.path.lexists(path) else path
    try:
        tempfile.TemporaryFile(dir=place, prefix=".").close()
    except OSError as error:
        return joined(str(disk_error("write to", path, error)), remedy_for(error))
    return ""
