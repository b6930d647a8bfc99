"""Earlier releases of coord, taken from this repository's history. They run with today's libraries.

Only `LAST` runs beside today's code. The releases before it only make the data that today's code must open.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest
from attrs import frozen

from tests.integration.cluster import NodeProcess

FIRST: Final = "bb75cdaa7b09e60092732d44152d0d8bf1dc2d11"
"""The first release that people have stored data with."""
SECOND: Final = "018c1798d0136572b260e94d80789074a03f7b97"
"""Release 0.2.0."""
THIRD: Final = "5754793aec7c0537c7f8cef101a59b1fbf93662e"
"""Release 0.3.0."""
FOURTH: Final = "ae44e43048c4c9298d2a8c84d0651f614bb94b7e"
"""Release 0.4.0."""
FIFTH: Final = "dae00819b17932e87d9d851ef7a4911e1f0df606"
"""Release 0.5.0."""
SIXTH: Final = "8adc7634ffe570c59952ceebf2d660c3d9e2c324"
"""Release 0.6.0."""
SEVENTH: Final = "1c5117a613378684b7e4ebfc0a73d7965aee8b5e"
"""Release 0.7.0."""
EIGHTH: Final = "8195ae918b491938ea483259064b1d612ac6ae16"
"""Release 0.8.0."""
NINTH: Final = "3b8fa8f130c1af285f58a05dfaae6552e2f4dafe"
"""Release 0.9.0."""
TENTH: Final = "3fd13b8c5ff0e9ffb1c4e47664be0dc7487b940c"
"""Release 0.10.0."""
ELEVENTH: Final = "ad2dce4f64d2cd2e314adb4a65987eec1a619b66"
"""Release 1.0.0."""
LAST: Final = "4a0dd4fe1b1eacc9525e034cac6af794efc045b6"
"""Release 2.0.0."""
EARLIER: Final = {
    "0.1": FIRST,
    "0.2": SECOND,
    "0.3": THIRD,
    "0.4": FOURTH,
    "0.5": FIFTH,
    "0.6": SIXTH,
    "0.7": SEVENTH,
    "0.8": EIGHTH,
    "0.9": NINTH,
    "0.10": TENTH,
    "1.0": ELEVENTH,
    "2.0": LAST,
}
EACH_EARLIER: Final = [pytest.param(name, marks=[] if name == "0.6" else pytest.mark.nightly) for name in EARLIER]
"""The names, as parameters of a test. CI takes only 0.6, whose log can have puts that later cluster versions refuse."""
_PROGRAM: Final = Path(__file__).with_name("release_program.py")
_PROGRAM_TIMEOUT_S: Final = 120.0
_REPOSITORY: Final = Path(__file__).parents[2]


@frozen
class Release:
    """The release that a process runs. `wrapper` holds the words before its command. Nodes ignore `python`."""

    name: str
    wrapper: tuple[str, ...] = ()
    python: str = sys.executable

    def run(self, *words: object) -> str:
        """Run Python with this release, check that it succeeds, and return its output."""
        command = [*self.wrapper, self.python, *map(str, words)]
        return subprocess.check_output(command, text=True, timeout=_PROGRAM_TIMEOUT_S)

    def command(self, *words: object) -> str:
        """Run this release's `coord` command on a cluster, with timeouts that suit a busy machine."""
        return self.run("-m", "coord", *words, "--command-timeout=60s", "--dial-timeout=60s")

    def run_program(self, mode: str, endpoints: str) -> None:
        """Run `release_program.py` with this release's client, and check that it succeeds."""
        with self._program(mode, endpoints) as process:
            self._finish(process)

    @contextmanager
    def living(self, endpoints: str, program: Path = _PROGRAM) -> Iterator[None]:
        """Run a program on a cluster during the block. At the end it must have missed nothing."""
        with self._program("live", endpoints, program) as process:
            try:
                assert process.stdout is not None
                first_line = process.stdout.readline()
                assert first_line == "lives\n", first_line + process.stdout.read()
                yield
                self._finish(process)
            finally:
                process.kill()

    def _program(self, mode: str, endpoints: str, program: Path = _PROGRAM) -> subprocess.Popen[str]:
        command = [*self.wrapper, self.python, str(program), mode, endpoints, self.name]
        return subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def _finish(self, process: subprocess.Popen[str]) -> None:
        said, _ = process.communicate(timeout=_PROGRAM_TIMEOUT_S)
        assert process.returncode == 0, f"with the client of {self.name}:\n{said}"

    def put_on(self, node: NodeProcess) -> None:
        """Make a node use this release from its next start on."""
        node.wrapper = self.wrapper


TODAY: Final = Release("today")


def extract(commit: str, directory: Path, *paths: str) -> None:
    """Write a commit's files into a directory. If the history lacks the commit, skip the test with a reason."""
    command = ["git", "-C", str(_REPOSITORY), "archive", commit, *paths]
    try:
        archive = subprocess.run(command, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        why = error.stderr.decode().strip() if isinstance(error, subprocess.CalledProcessError) else error
        pytest.skip(
            f"upgrades are not tested, because the history here lacks commit {commit[:7]}, as a shallow clone's does "
            f"('git fetch --unshallow' brings it): {why}"
        )
    directory.mkdir(parents=True, exist_ok=True)
    subprocess.run(["tar", "-x", "-f", "-", "-C", directory], input=archive, check=True)


def unpack(commit: str, directory: Path) -> Release:
    """Return the release of a commit, or skip the test as `extract` does."""
    extract(commit, directory, "src")
    release = Release(commit[:7], ("env", f"PYTHONPATH={directory / 'src'}"))
    found = subprocess.check_output([*release.wrapper, sys.executable, "-c", "import coord; print(coord.__file__)"])
    assert Path(found.decode().strip()).is_relative_to(directory), "another coord comes first on the path"
    return release
