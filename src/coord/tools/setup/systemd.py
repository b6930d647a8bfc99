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

from coord.tools.errors import CommandError

UNIT: Final = "coord.service"
_USER: Final = "coord"
_HIDDEN: Final = ("/home", "/root", "/tmp", "/var/tmp", "/run/user")
"""The unit's sandbox hides these."""


@frozen
class Systemd:
    """The systemd of the host whose files are below `root`."""

    root: Path

    def check(self, places: Sequence[Path]) -> None:
        """Check that this process can install a service, and that the service will see coord and these places."""
        if not (self.root / "run/systemd/system").is_dir():
            raise CommandError("systemd does not run on this host", hint="--dir DIR runs the node in the foreground")
        if os.geteuid():
            raise CommandError("only root can install a service", hint="use sudo, or --dir DIR, which needs no root")
        for path in (Path(sys.prefix), Path(sys.executable), Path(__file__), *places):
            if any(path.resolve().is_relative_to(one) for one in _HIDDEN):
                hint = f"keep coord, its Python and its data outside {', '.join(_HIDDEN)}"
                raise CommandError(f"the service could not see {path.resolve()}", hint=hint)
        from coord.server.start.directories import Host

        host = Host(is_service=True, fstab=self.root / "etc/fstab")
        for place in places:
            # The unit would mount the disk over what is written now.
            if point := host.bare_mount_point(place):
                raise CommandError(f"{host.fstab} has a disk for {point}, which is not mounted", hint="mount it first")

    def earlier_data(self) -> list[Path]:
        """Return the data that the unit has kept with `DynamicUser`. systemd would move it into the new node's way."""
        path = self.root / "var/lib/private/coord"
        return [path] if path.is_dir() and any(path.iterdir()) else []

    def files(self, settings: Path, places: Sequence[Path]) -> dict[Path, str]:
        """Return a drop-in with this host's paths, and the shipped unit unless the Debian package has installed it."""
        unit, drop_in = self.paths()
        # The package's own script lies in a directory that an upgrade removes.
        script = self.root / "usr/bin/coord" if self._is_packaged else Path(sysconfig.get_path("scripts"), "coord")
        command = _quoted(script) if script.exists() else f"{_quoted(Path(sys.executable))} -P -m coord"
        paths = " ".join(map(_quoted, places))
        text = (
            "# The paths of this host. Change them together with those in coord.toml.\n\n"
            f"[Unit]\nRequiresMountsFor={paths}\n\n"
            f"[Service]\nExecStart=\nExecStart={command} serve --config-file {_quoted(settings)}\n"
            f"DynamicUser=no\nReadWritePaths={paths}\n"
        )
        # A copy would hide the unit of each later package.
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
        """Return the ids of the node's user and group. Add them if they are missing."""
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
        """Disable the stopped unit, and delete it. The package's unit, the operator's drop-ins and the user stay."""
        unit, drop_in = self.paths()
        if self._has_unit:
            with suppress(CommandError):  # systemd has unloaded a unit that has not failed
                _run("systemctl", "reset-failed", UNIT)
            _run("systemctl", "disable", UNIT)
        unit.unlink(missing_ok=True)
        drop_in.unlink(missing_ok=True)
        with suppress(OSError):
            drop_in.parent.rmdir()
        _run("systemctl", "daemon-reload")

    def check_running(self) -> None:
        """Raise `CommandError` if systemd has given the node up."""
        state = _run("systemctl", "show", "--property=ActiveState,Job", UNIT).split()
        if "ActiveState=failed" in state and "Job=" in state:
            raise CommandError("the node has failed", hint="'journalctl -u coord' says why; then repeat this command")


def _shipped_unit() -> str:
    # A checkout comes first: an editable installation has a copy from the day it was made.
    path = Path(__file__).parents[4] / "configs" / UNIT
    if not path.exists():
        path = next((Path(one.locate()) for one in metadata.files("coord") or () if one.name == UNIT), path)
    return path.read_text(encoding="utf-8")


def _quoted(path: Path) -> str:
    text = str(path).replace("%", "%%").replace("\\", "\\\\").replace('"', '\\"')
    return f'"{text}"' if any(one in text for one in " '\\") else text


def _run(*command: str) -> str:
    # After a plain `su`, the PATH has no useradd.
    environ = {**os.environ, "PATH": f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"}
    done = subprocess.run(command, capture_output=True, text=True, check=False, env=environ, stdin=subprocess.DEVNULL)
    if done.returncode:
        text = f"'{' '.join(command)}' failed: {' '.join(done.stderr.split())}"
        raise CommandError(text, hint="mend that, and repeat this command")
    return done.stdout
