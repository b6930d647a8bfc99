"""Writes the output file of `coord render`, running a check before each change and a reload command after it."""

from __future__ import annotations

import errno
import math
import os
import secrets
import shlex
import signal
import stat
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from pathlib import Path
from typing import Final

import trio
from attrs import define, field

from coord.cli.daemon_status import Status
from coord.cli.guardian.launcher import CommandExit
from coord.cli.guardian.process import kill
from coord.command_base.errors import CommandError
from coord.files.atomic_file import Replacement, write_atomically

FILE_VARIABLE: Final = "COORD_RENDER_FILE"
MODE: Final = 0o600
"""The default mode of a new file. Keys often hold passwords, which the cluster lets only some users read."""
_ACL: Final = "system.posix_acl_access"
_OF_CONTENT: Final = ("security.ima", "security.evm")
"""Extended attributes that hold checksums or signatures of the old file, and so must not be copied to the new one."""


@define
class Target:
    """The output file of `coord render`.

    `check` is a shell command that validates new content, and `command` runs after the file changes. Both may be empty.
    `mode` is for a file that does not exist yet.
    """

    _path: Path
    _check: str
    _command: Sequence[str]
    _timeout_s: float
    _report: Callable[[str], None]
    _mode: int = MODE
    changed_at: float = field(default=-math.inf, init=False)
    """The trio time at which the output file was last replaced, or the reload command last ended. The minimum pause
    before the next rendering or retry counts from it."""
    _is_due: bool = field(init=False)
    _retries: Status = field(init=False)

    def __attrs_post_init__(self) -> None:
        self._is_due = bool(self._command) and self._due.exists() and self._path.exists()
        self._retries = Status(self._report, "the command has succeeded")

    @property
    def _due(self) -> Path:
        """The path of a marker file that exists while the reload command still has to run.

        Without it, a restarted `coord render` would find the file up to date, and never run the command.
        """
        return self._path.with_name(f".{self._path.name}.due")

    async def update(self, content: bytes) -> None:
        """Replace the file if `content` differs, and run the reload command if it is pending. Raises `CommandError`."""
        try:
            if not self._path.exists() or self._path.read_bytes() != content:
                await self._replace(content)
                self.changed_at = trio.current_time()
                self._report(f"wrote {self._path}")
        except OSError as error:
            raise CommandError(f"cannot write {self._path}: {error.strerror}") from error
        if self._is_due:
            await self._run_command()

    async def retry(self, pause_s: float) -> None:
        """Run the reload command again if it is pending, at most once per `pause_s`.

        Failures are reported, not raised.
        """
        if self._is_due and trio.current_time() >= self.changed_at + pause_s:
            try:
                await self._run_command()
            except CommandError as error:
                self._retries.set(error.text)

    async def _run_command(self) -> None:
        try:
            # Shield the command from cancellation. It may be restarting a server, which would stay down if the command
            # were killed halfway.
            with trio.CancelScope(shield=True):
                await self._run(self._command, self._path, f"{self._path} was written, but the command")
        finally:
            self.changed_at = trio.current_time()
        self._is_due = False
        self._retries.set("")
        try:
            self._due.unlink(missing_ok=True)
        except OSError as error:
            self._report(
                f"Warning: cannot remove {self._due}, so the command will run again when 'coord render' next starts: "
                f"{error.strerror}"
            )

    async def _replace(self, content: bytes) -> None:
        # The temporary file is hidden, so that patterns such as conf.d/* do not match it. It keeps the extension,
        # because some checks depend on that.
        part = self._path.with_name(f".{secrets.token_hex(4)}.{self._path.name}")
        with self._creating():
            new = Replacement(self._path, part)
        with new:
            self._set_permissions(new.file.fileno())
            new.write(content)
            if self._check:
                words = ["/bin/sh", "-c", self._check.replace("{}", shlex.quote(str(part)))]
                await self._run(words, part, f"{self._path} was not changed, because the check")
            if self._command and not self._due.exists():
                with self._creating():
                    write_atomically(self._due, "", 0o644)
            with self._step("cannot rename the new file over it, which fails if it is a mount point of its own"):
                new.rename(is_durable=False)
            self._is_due = bool(self._command)

    def _set_permissions(self, descriptor: int) -> None:
        """Give the new file the owner, the mode and the ACL of the old one, if there is one."""
        mode = self._mode
        if self._path.exists():
            old = self._path.stat()
            with self._step(f"cannot give the new file the old one's owner and group, {old.st_uid}:{old.st_gid}"):
                os.fchown(descriptor, old.st_uid, old.st_gid)
            # Copy the ACL before the mode. On a file with an ACL, the mode's group bits are the ACL mask, so setting
            # them first would briefly grant those permissions to the file's group.
            with self._step("cannot give the new file the old one's ACL"):
                _copy_attributes(self._path, descriptor)
            mode = stat.S_IMODE(old.st_mode)
        with self._step(f"cannot give the new file the mode {mode:o}"):
            os.fchmod(descriptor, mode)

    def _creating(self) -> AbstractContextManager[None]:
        return self._step(f"cannot create a file in the directory {self._path.parent}")

    @contextmanager
    def _step(self, failure: str) -> Iterator[None]:
        """Name the step that fails. Somebody who may write the file itself cannot tell that from the system's error."""
        try:
            yield
        except OSError as error:
            raise CommandError(f"cannot write {self._path}: {failure}: {error.strerror}") from error

    async def _run(self, words: Sequence[str], path: Path, subject: str) -> None:
        environ = {**os.environ, FILE_VARIABLE: str(path)}
        try:
            with trio.fail_after(self._timeout_s):
                done = await trio.run_process(
                    words, check=False, env=environ, start_new_session=True, deliver_cancel=_kill_group
                )
        except trio.TooSlowError:
            raise CommandError(f"{subject} was killed after {self._timeout_s:g} s: see --exec-timeout") from None
        except OSError as error:
            raise CommandError(f"{subject} cannot be run: {error.strerror}") from error
        if status := CommandExit(done.returncode, was_terminated=False).status:
            raise CommandError(f"{subject} failed with exit status {status}", status=status)


async def _kill_group(process: trio.Process) -> None:
    kill(-process.pid, signal.SIGKILL)


def _copy_attributes(old: Path, new: int) -> None:
    """Copy the extended attributes, such as the ACL and SELinux's label. Only the loss of an ACL is an error."""
    if sys.platform == "linux":
        try:
            names = os.listxattr(old)
        except OSError as error:
            if error.errno == errno.ENOTSUP:
                return
            raise
        if _ACL in os.listxattr(new):
            os.removexattr(new, _ACL)  # an inherited default ACL could let more users read
        for name in names:
            if name.startswith("system."):
                os.setxattr(new, name, os.getxattr(old, name))
            elif name not in _OF_CONTENT:
                with suppress(OSError):
                    os.setxattr(new, name, os.getxattr(old, name))
