"""The steps of `coord leave`. `setup.json` is deleted last, so that rerunning an interrupted command finishes them."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from attrs import define

from coord.command_base.errors import CommandError
from coord.command_base.wait import Wait
from coord.config import read_file
from coord.disk import RealDisk
from coord.files.atomic_file import write_atomically
from coord.files.host_files import HostFiles
from coord.hosts.setup import checks
from coord.hosts.setup.host import Host, make_directory
from coord.hosts.setup.layout import Layout
from coord.hosts.setup.progress import LEAVE, Progress, Stage
from coord.hosts.setup.removal import Outcome, Removal
from coord.hosts.setup.systemd import BACKUP_TIMER
from coord.store.data_directory import IDENTITY_NAME, LEFT_NAME, LOST_AND_FOUND, NO_DATA, OWN_NAMES
from coord.text.shell import for_shell

_OWN_END_S: Final = 10.0
"""How long to wait for a removed node to exit by itself. It first redirects its clients to other members, and a signal
would interrupt that."""
_CERTIFICATES: Final = "certificates"
"""A subdirectory of the data directory. It is always deleted, because it contains a copy of the host's private key."""
_OF_NODE: Final = OWN_NAMES | NO_DATA | {"backups"}
"""The names in the data directory that belong to the node. Anything else is left alone, in case the operator has
configured the wrong directory."""
_SAVED: Final = "setup"
"""Unless told to delete the data, `coord leave` moves it to a separate directory. This names the subdirectory there for
the host's settings, and for the CA if this may be its only copy."""
_BACKUP_FILES: Final = ("backup.env", "backup.toml")


@define(eq=False)
class Leaving(Host):
    """One run of `coord leave`, on a host whose settings file still exists."""

    def leave(self, progress: Progress, *, deletes_data: bool, force: bool) -> None:
        """Have the member removed, stop its node, and make the host free for another `init` or `join`."""
        data = Path(self.config.data_dir)
        if progress.command != LEAVE:
            if self.systemd:
                with self.locked():
                    # Taking the setup lock fails if `coord join` is still running on this host. That command could make
                    # the host a voter again after its removal.
                    pass
            is_removed = self._remove_member(progress, force=force)
            # If the setup never finished, the timer is older than it, and undoing the setup must not end it.
            if progress.stage is Stage.DONE:
                self._end_backups(keeps_credentials=not is_removed)
            progress = Progress(LEAVE, Stage.DONE, record=time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()))
            if not deletes_data and (checks.has_data(self.config) or not is_removed):
                self._save_setup(data / LEFT_NAME / progress.record / _SAVED, with_ca=not is_removed)
            progress.save(self.layout.progress)
        self.say("Stopping the node")
        with self.stopped():
            if self.systemd:
                self.systemd.remove()
            kept = data / LEFT_NAME / progress.record
            if deletes_data:
                _delete(data / LEFT_NAME)
            elif checks.has_data(self.config):
                make_directory(kept, 0o700)
            _clear_data(data, kept if kept.exists() else None)
            members = Path(self.config.members_file or self.layout.members)
            remove_files(self.layout, members, self.layout.settings)
            if self.systemd:
                _remove_if_empty([self.layout.home, self.layout.members.parent])
        self.say(f"This host has left the cluster, and its keys and settings were removed from {self.layout.home}.")
        report_kept(data, [self.config.backup_dir, self.config.archive_dir], self.say)
        if self.systemd:
            report_backup_credentials(self.layout, self.say)

    def _remove_member(self, progress: Progress, *, force: bool) -> bool:
        """Remove this host's member.

        Return True if the cluster continues on other hosts, which therefore have its CA.
        """
        name = self.config.name
        try:
            outcome = Removal(self, progress).run()
            if outcome is Outcome.COPY:
                # This host seems to be a clone, because its member answers from what looks like another host. But that
                # may be the local node after all, for example if its lock file was deleted. Stop the local node and
                # check again.
                with self.stopped():
                    outcome = Removal(self, progress).run()
        except (CommandError, OSError) as error:
            if not force:
                raise
            self.say(f"Warning: {error}")
            self.say(
                f"Warning: {name} may still be a member of the cluster. Unless it is running on another host, run "
                f"'coord member remove {for_shell(name)}' on another member."
            )
            return False
        if outcome is Outcome.LAST:
            self.say(f"{name} is the last member, so the cluster ceases to exist when it leaves")
        elif outcome is Outcome.COPY:
            self.say(
                f"This host is a clone of {name}, so only this host is cleaned up. The real {name} runs on another "
                "host, and remains a member"
            )
        elif outcome is Outcome.NOT_JOINED:
            self.say(
                f"{name} never finished joining. If it was added as a learner, the cluster removes it when its join "
                "token expires"
            )
        else:
            self.say(f"{name} is no longer a member")
            Wait(_OWN_END_S).until(lambda: not self.is_running())
        return outcome is not Outcome.LAST

    def _end_backups(self, *, keeps_credentials: bool) -> None:
        """Disable the backup timer, with which this host would go on reading all data, and delete its credentials.

        Set `keeps_credentials` unless the cluster continues on other hosts. This host may then have the only copy of
        the bucket's key, which a restore needs.
        """
        files = _backup_credentials(self.layout)
        if not self.systemd or not files:
            return
        if self.systemd.disable_backup_timer():
            self.say(f"Disabled {BACKUP_TIMER}. Make sure that another host saves the cluster's backups.")
        if not keeps_credentials:
            for path in files:
                path.unlink()
            self.say(f"Deleted {' and '.join(map(str, files))}. Copies of these credentials stay valid.")

    def _save_setup(self, directory: Path, *, with_ca: bool) -> None:
        """Back up the settings and unit files, which the operator may have edited, and the CA if `with_ca` is set."""
        files = {path.name: path for path in (self.layout.settings, *(self.systemd.paths() if self.systemd else ()))}
        if with_ca:
            host = self.config.host_files
            is_rotated = host is not None and host.ca_key.exists()
            source = host if host is not None and is_rotated else self.layout
            files |= {self.layout.ca.name: source.ca, self.layout.ca_key.name: source.ca_key}
        make_directory(Path(self.config.data_dir), 0o700)
        make_directory(directory, 0o700)
        for name, path in files.items():
            if path.exists():
                write_atomically(directory / name, read_file(str(path)), 0o600)


def _clear_data(data: Path, kept: Path | None) -> None:
    """Move the node's files into `kept`, or delete them if that is None.

    Its certificates are always deleted, because they include a private key. The data directory itself stays, because it
    may be a mount point.
    """
    _delete(data / _CERTIFICATES)
    # Remove the identity file first. If this is interrupted, no node can then start on the partial data.
    for path in sorted(data.glob("*"), key=lambda one: one.name != IDENTITY_NAME):
        if path.name in _OF_NODE or path.stem in _OF_NODE:
            if kept is None:
                _delete(path)
            else:
                path.rename(kept / path.name)


def remove_files(layout: Layout, members: Path, *more: Path) -> None:
    """Delete the host's keys, certificates, seeds file, members file and profile, and its copy of the CA.

    Then delete the files in `more`, and last the progress file.
    """
    host = HostFiles(members)
    own = (*host.existing(), members, layout.profile, layout.ca_key, layout.ca, *more, layout.progress)
    for path in own:
        path.with_name(f".{path.name}.part").unlink(missing_ok=True)
        path.unlink(missing_ok=True)
        if path.parent.exists():
            RealDisk().sync_directory(path.parent)


def report_kept(data: Path, backups: Iterable[str | Path], say: Callable[[str], None]) -> None:
    """Tell the operator which data, CA keys and backups remain on this host."""
    for kept in sorted((data / LEFT_NAME).glob("*")):
        say(f"The cluster's data is kept in {kept}. Delete it when it is no longer needed.")
        if (kept / _SAVED / "ca.key").exists():
            say(
                f"The CA's key is kept in {kept / _SAVED}, because it may be the only copy. Whoever has it can pose as "
                "a server, so delete it if you have another copy."
            )
    for place in map(Path, filter(None, backups)):
        if any(one.name != LOST_AND_FOUND for one in place.glob("*")):
            say(f"Backups are kept in {place}.")


def report_backup_credentials(layout: Layout, say: Callable[[str], None]) -> None:
    """Tell the operator if this host still has the backup timer's credentials, with which it can read all data."""
    if files := _backup_credentials(layout):
        say(
            f"The credentials for backups are kept in {' and '.join(map(str, files))}, and stay valid. To retire this "
            f"host, delete them, and disable {BACKUP_TIMER} if it is enabled."
        )


def _backup_credentials(layout: Layout) -> list[Path]:
    return [layout.home / name for name in _BACKUP_FILES if (layout.home / name).exists()]


def _delete(path: Path) -> None:
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)


def _remove_if_empty(directories: Iterable[Path]) -> None:
    for directory in directories:
        with suppress(OSError):
            directory.rmdir()
