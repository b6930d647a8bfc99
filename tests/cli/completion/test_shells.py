"""Presses Tab in bash, zsh and fish on a pseudo-terminal, and looks at the arguments that the command then gets."""

from __future__ import annotations

import os
import pty
import select
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

import coord
from coord.cli.completion.scripts import SCRIPTS
from tests.cli import runners

pytestmark = pytest.mark.slow

SHELLS = {"bash": ("--norc", "-i"), "zsh": ("-f", "-i"), "fish": ("--no-config", "-i")}
PROGRAM = f"""#!/bin/sh
[ -z "$_COORD_COMPLETE" ] && {{ printf '%s\\0' "$@" >typed; echo "has run"; exit; }}
exec {sys.executable} -c '
from coord.system.deferred_imports import defer_imports
defer_imports()
import coord.cli.completion.names, coord.cli.main
coord.cli.completion.names.GIVE_UP_S = 60
coord.cli.main.main()' "$@"
"""
"""Stands in for coord. It records a command's arguments, and waits longer for the cluster, as a busy machine needs."""
NASTY = """'a b'"$(touch ran)`touch ran`;*?[x]{1,2}\\!!#~&|<>:=@é'"""


@contextmanager
def shell_in(shell: str, folder: Path, endpoint: str) -> Iterator[Callable[[str], list[str]]]:
    """Yield a function that types a line, and returns the arguments with which that line has run coord."""
    (folder / "coord").write_text(PROGRAM)
    (folder / "coord").chmod(0o755)
    (folder / "script").write_text(SCRIPTS[shell])
    environ = runners.clean_environ(PYTHONPATH=str(runners.SOURCE), COORD_ENDPOINTS=endpoint, HOME=str(folder))
    environ |= {"PATH": f"{folder}:{environ['PATH']}", "TERM": "xterm", "LC_ALL": "C.UTF-8"}
    screen, terminal = pty.openpty()
    process = subprocess.Popen(
        # A session's leader makes a terminal its controlling one by opening it.
        ["sh", "-c", 'exec "$@" <>"$0"', os.ttyname(terminal), shell, *SHELLS[shell]],
        stdout=terminal,
        stderr=terminal,
        cwd=folder,
        env=environ,
        start_new_session=True,
    )

    def enter(line: str) -> list[str]:
        os.write(screen, f"{line}\n".encode())
        shown = b""
        give_up = time.monotonic() + runners.RUN_WAIT_S
        while b"has run" not in shown:
            assert select.select([screen], [], [], max(give_up - time.monotonic(), 0))[0], (line, shown)
            shown += os.read(screen, 4096)
        return (folder / "typed").read_text().split("\0")[:-1]

    try:
        enter("source ./script; coord")
        yield enter
    finally:
        process.kill()
        process.wait()
        os.close(screen)
        os.close(terminal)


@pytest.mark.parametrize("shell", SHELLS)
def test_tab_completes_and_never_runs_a_key(shell: str, node: runners.Server, tmp_path: Path) -> None:
    with coord.connect_sync(node.endpoint) as client:
        for key in (f"odd/{NASTY}", "url:a=b/c d"):
            client.put(key, b"")
    (tmp_path / "backup monday").touch()
    with shell_in(shell, tmp_path, node.endpoint) as enter:
        assert enter("coord snapshot rest\tback\t--profile=back\t") == [
            *("snapshot", "restore", "backup monday", "--profile=backup monday")
        ]
        assert enter("coord get ap\td\th\t--write-out=ta\tend") == ["get", "app/db/host", "--write-out=table", "end"]
        assert enter("coord get url:a=\t\tend") == ["get", "url:a=b/c d", "end"]
        if shell != "fish":  # it shows a script nothing behind the cursor's word
            assert enter("coord get o --namespace team/\x01" + "\x1b[C" * len("coord get o") + "\t")[1] == "own"
        for quote in ("", "'", '"'):
            assert enter(f"coord get {quote}odd/\t") == ["get", f"odd/{NASTY}"], quote
    assert not (tmp_path / "ran").exists()
