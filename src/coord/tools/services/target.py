"""The file that `coord render` writes, with the check before a change and the command after it."""

from __future__ import annotations

import os
import secrets
import shlex
import signal
import stat
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import trio
from attrs import define, field

from coord.tools.errors import CommandError
from coord.tools.guardian.launcher import CommandExit
from coord.tools.guardian.process import kill

FILE_VARIABLE: Final = "COORD_RENDER_FILE"


@define
class Target:
    """A file. `check` is a line for the shell. It and `command` may be empty."""

    _path: Path
    _check: str
    _command: Sequence[str]
    _timeout_s: float
    _report: Callable[[str], None]
    _is_command_due: bool = field(default=False, init=False)

    async def update(self, content: bytes) -> None:
        """Replace the file if it differs, and run the command until it has succeeded once. Raises `CommandError`."""
        try:
            if not self._path.exists() or self._path.read_bytes() != content:
                await self._replace(content)
                self._is_command_due = bool(self._command)
                self._report(f"wrote {self._path}")
        except OSError as error:
            raise CommandError(f"cannot write {self._path}: {error.strerror}") from error
        if self._is_command_due:
            # The next start would find the file current, and never run the command.
            with trio.CancelScope(shield=True):
                await self._run(self._command, self._path, f"{self._path} is written, but the command")
            self._is_command_due = False

    async def _replace(self, content: bytes) -> None:
        # A pattern such as conf.d/* matches no hidden file. Some checks go by the extension.
        part = self._path.with_name(f".{secrets.token_hex(4)}.{self._path.name}")
        try:
            _write(part, content, self._path.stat() if self._path.exists() else None)
            if self._check:
                words = ["/bin/sh", "-c", self._check.replace("{}", shlex.quote(str(part)))]
                await self._run(words, part, f"{self._path} is not changed, because the check")
            part.replace(self._path)
        finally:
            part.unlink(missing_ok=True)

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
        if status := CommandExit(done.returncode, False).status:
            raise CommandError(f"{subject} has failed with status {status}", status=status)


async def _kill_group(process: trio.Process) -> None:
    kill(-process.pid, signal.SIGKILL)


def _write(path: Path, content: bytes, old: os.stat_result | None) -> None:
    """Create a file with the owner and the mode of the old one, or else by the umask."""
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o666 if old is None else 0o600), "wb") as file:
        if old is not None:
            os.fchown(file.fileno(), old.st_uid, old.st_gid)
            os.fchmod(file.fileno(), stat.S_IMODE(old.st_mode))
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
