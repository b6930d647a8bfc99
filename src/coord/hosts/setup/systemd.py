"""The node as a systemd service: its user, its unit, and `systemctl`."""

from __future__ import annotations

import os
import pwd
import subprocess
import sys
import sysconfig
from collections.abc import Sequence
from contextlib import suppress
from importlib import metadata
from pathlib import Path
from typing import Final

from attrs import frozen

from coord.command_base.errors import CommandError

UNIT: Final = "coord.service"
BACKUP_TIMER: Final = "coord-backup.timer"
_UNIT_PLACES: Final = ("etc", "run", "usr/local/lib", "usr/lib", "lib")
_USER: Final = "coord"
_HIDDEN: Final = ("/home", "/root", "/tmp", "/var/tmp", "/run/user")
"""Directories that the service cannot see, because of the sandbox settings in its systemd unit."""
_VISIBLE_INSTALLATION: Final = (
    "With uv, run 'export UV_PYTHON_INSTALL_DIR=/opt/coord-python', "
    "'uv python install --no-bin --compile-bytecode 3.15' and 'uv venv --seed --python 3.15 /opt/coord'. "
    "Then install coord's wheel with /opt/coord/bin/pip, and use /opt/coord/bin/coord"
)
"""By default, uv keeps its Pythons and tools in the home directory."""


@frozen
class Systemd:
    """Manages coord's systemd service. `root` is the root of the file system, which is normally `/`."""

    root: Path

    def check(self, places: Sequence[Path]) -> None:
        """Check that this process can install a service, and that the service can access coord and the given paths."""
        if not (self.root / "run/systemd/system").is_dir():
            raise CommandError(
                "systemd is not running on this host", hint="pass --dir DIR to run the node in the foreground instead"
            )
        if os.geteuid():
            raise CommandError(
                "only root can install a service",
                hint="use sudo, or pass --dir DIR to run the node in the foreground without root",
            )
        for path in (Path(sys.prefix), Path(sys.executable), Path(__file__), *places):
            if any(path.resolve().is_relative_to(one) for one in _HIDDEN):
                hint = f"keep coord, its Python and its data outside {', '.join(_HIDDEN)}"
                if path not in places:
                    hint += f". {_VISIBLE_INSTALLATION}"
                raise CommandError(
                    f"the systemd service would not be able to access {path.resolve()}, because its sandbox hides "
                    "that path",
                    hint=hint,
                )
        from coord.server.start.directories import Host

        host = Host(is_service=True, fstab=self.root / "etc/fstab")
        for place in places:
            # Refuse a mount point whose disk is not mounted yet. Starting the unit would mount the disk, and hide the
            # files written now.
            if point := host.bare_mount_point(place):
                raise CommandError(
                    f"{host.fstab} lists a file system for {point}, but it is not mounted", hint="mount it first"
                )

    def earlier_data(self) -> list[Path]:
        """Return the data directory of an earlier unit that used `DynamicUser`, if it has files.

        systemd would move that data to where the new node keeps its own.
        """
        path = self.root / "var/lib/private/coord"
        return [path] if path.is_dir() and any(path.iterdir()) else []

    def files(self, settings: Path, places: Sequence[Path]) -> dict[Path, str]:
        """Return the systemd files to write, by path: a drop-in with this host's paths, and the unit itself.

        The unit is left out if the Debian package has installed it.
        """
        unit, drop_in = self.paths()
        # With the Debian package, use /usr/bin/coord, because the script in the package's Python environment is in a
        # directory that an upgrade removes.
        script = self.root / "usr/bin/coord" if self._is_packaged else Path(sysconfig.get_path("scripts"), "coord")
        command = _quoted(script) if script.exists() else f"{_quoted(Path(sys.executable))} -P -m coord"
        paths = " ".join(map(_quoted, places))
        text = (
            "# The paths of this host. Change them together with those in coord.toml.\n\n"
            f"[Unit]\nRequiresMountsFor={paths}\n\n"
            f"[Service]\nExecStart=\nExecStart={command} serve --config-file {_quoted(settings)}\n"
            f"DynamicUser=no\nReadWritePaths={paths}\n"
        )
        # With the Debian package, do not write the unit to /etc, where it would override the unit of every later
        # package version.
        return {drop_in: text} if self._is_packaged else {unit: _shipped_unit(), drop_in: text}

    @property
    def _is_packaged(self) -> bool:
        return Path(sys.prefix).parent == self.root / "usr/lib/coord"

    @property
    def _has_unit(self) -> bool:
        return self._is_packaged or self.paths()[0].exists()

    def paths(self) -> tuple[Path, Path]:
        """Return where `init` and `join` write the unit and its drop-in."""
        units = self.root / "etc/systemd/system"
        return units / UNIT, units / f"{UNIT}.d/10-init.conf"

    def owner(self) -> tuple[int, int]:
        """Return the uid and gid of the node's system user, creating that user if it does not exist."""
        try:
            user = pwd.getpwnam(_USER)
        except KeyError:
            _run("useradd", "--system", "--user-group", "--no-create-home", "--shell=/usr/sbin/nologin", _USER)
            user = pwd.getpwnam(_USER)
        return user.pw_uid, user.pw_gid

    def start(self) -> None:
        """Start the node, now and at each boot. Do not wait for it."""
        _run("systemctl", "daemon-reload")
        _run("systemctl", "enable", UNIT)
        _run("systemctl", "start", "--no-block", UNIT)

    def stop(self) -> None:
        """Stop the node, if it has a unit."""
        if self._has_unit:
            _run("systemctl", "stop", UNIT)

    def remove(self) -> None:
        """Disable the stopped unit and delete its files.

        A packaged unit, other drop-ins and the system user are kept.
        """
        unit, drop_in = self.paths()
        if self._has_unit:
            # `reset-failed` reports an error if the unit had not failed and systemd has already unloaded it.
            with suppress(CommandError):
                _run("systemctl", "reset-failed", UNIT)
            _run("systemctl", "disable", UNIT)
        unit.unlink(missing_ok=True)
        drop_in.unlink(missing_ok=True)
        with suppress(OSError):
            drop_in.parent.rmdir()
        _run("systemctl", "daemon-reload")

    def disable_backup_timer(self) -> bool:
        """Stop the backup timer, also for later boots. Return False if it is not installed."""
        if not any((self.root / place / "systemd/system" / BACKUP_TIMER).exists() for place in _UNIT_PLACES):
            return False
        _run("systemctl", "disable", "--now", BACKUP_TIMER)
        return True

    def check_running(self) -> None:
        """Raise `CommandError` if the service has failed and systemd is not going to restart it."""
        state = _run("systemctl", "show", "--property=ActiveState,Job", UNIT).split()
        if "ActiveState=failed" in state and "Job=" in state:
            raise CommandError(
                "the node's systemd service has failed",
                hint="see 'journalctl -u coord' for the cause, fix it, and repeat this command",
            )


def _shipped_unit() -> str:
    # Prefer the unit file in a source checkout, because an editable installation only has a copy from when it was
    # installed.
    path = Path(__file__).parents[4] / "configs" / UNIT
    if not path.exists():
        path = next((Path(one.locate()) for one in metadata.files("coord") or () if one.name == UNIT), path)
    return path.read_text(encoding="utf-8")


def _quoted(path: Path) -> str:
    text = str(path).replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"' if any(one in text for one in " '\\") else text


def _run(*command: str) -> str:
    # Add the sbin directories, because after a plain `su` the PATH does not include `useradd`.
    environ = {**os.environ, "PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"}
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environ, stdin=subprocess.DEVNULL)
    if done.returncode:
        text = f"'{' '.join(command)}' failed: {' '.join(done.stderr.split())}"
        raise CommandError(text, hint="fix the cause, and repeat this command")
    return done.stdout
