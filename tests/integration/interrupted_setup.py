"""Runs `coord init` or `join` for systemd below the directory `argv[1]`, and kills it after each step, once each."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import coord.server.main  # noqa: F401  # loaded once for all runs
from coord.cli.commands.hosts import setup
from coord.cli.main import main
from coord.client.sync.client import BlockingClient
from coord.hosts.setup import exchange, steps, systemd

ROOT = Path(sys.argv[1])
KILLED = 99


class FakeSystemd(systemd.Systemd):
    def check(self, places: object) -> None: ...

    def owner(self) -> tuple[int, int]:
        return os.getuid(), os.getgid()


def systemctl(*command: str) -> str:
    if command[1] == "start" and not (ROOT / "journal").exists():
        drop_in = (ROOT / "etc/systemd/system/coord.service.d/10-init.conf").read_text()
        line = drop_in.rpartition("ExecStart=")[2].partition("\n")[0]
        subprocess.run(f"{line} > {ROOT}/journal 2>&1 &", shell=True, check=True)
        (ROOT / "journal").touch()
    return ""


def kill_after(owner: Any, name: str) -> None:
    real = getattr(owner, name)

    def wrapper(*arguments: Any, **options: Any) -> Any:
        result = real(*arguments, **options)
        labels = [one.name for one in arguments if isinstance(one, Path | steps.Stage)]
        mark = ROOT / "-".join(["killed", name, *labels])
        if not mark.exists():
            mark.touch()
            os._exit(KILLED)
        return result

    setattr(owner, name, wrapper)


setup.SYSTEMD = FakeSystemd(ROOT)
systemd._run = systemctl
for method in ("user_add", "auth_enable", "role_add", "member_add", "member_promote", "role_delete"):
    kill_after(BlockingClient, method)
for place in ((steps, "write_atomically"), (steps.Setup, "_reach"), (exchange, "redeem"), (FakeSystemd, "start")):
    kill_after(*place)
status = KILLED
while status == KILLED:
    if not (child := os.fork()):
        os._exit(main(sys.argv[2:]))
    status = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
sys.exit(status)
