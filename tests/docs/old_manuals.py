"""`make old-manuals`: runs the example programs of earlier manuals on today's code.

Each manual comes from the history with the tests of its examples, because those know what the programs need and print.
The helpers of those tests are today's, because they import coord's internal modules.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from scripts.needs import ROOT
from tests.integration.releases import EARLIER

RELEASES = list(EARLIER)[list(EARLIER).index("0.6") :]
SUBJECTS = "examples fastapi fences jobs metrics migrate queues testing tutorial tutorial_service workers"
TESTS = [f"tests/docs/test_{subject}.py" for subject in SUBJECTS.split()]
"""The tests that run a manual's Python programs."""
FRAMEWORKS = "tests/frameworks"


def lay_out(commit: str, directory: Path) -> list[str]:
    """Fill a directory with a release's manual and today's helpers. Return the tests that the release has."""
    for name in ("bench", "configs", "scripts", "simulators", "tests"):
        shutil.copytree(ROOT / name, directory / name)
    for name in ("build", "pyproject.toml", "src"):
        (directory / name).symlink_to(ROOT / name)
    git = "git", "-C", ROOT
    tests = subprocess.check_output([*git, "ls-tree", "--name-only", commit, *TESTS, FRAMEWORKS], text=True).split()
    archive = subprocess.check_output([*git, "archive", commit, "README.md", "docs", "examples", *tests])
    subprocess.run(["tar", "-x", "-f", "-", "-C", directory], input=archive, check=True)
    return tests


def passes(release: str) -> bool:
    print(f"== the manual of {release}", flush=True)
    with TemporaryDirectory(prefix="coord-manual-") as directory:
        Path(directory).chmod(0o755)  # for the database's user
        tests = lay_out(EARLIER[release], Path(directory))
        # The nightly tests repeat the same programs with a team's profile.
        commands = [["pytest", "-q", "-m", "not nightly", *(test for test in tests if test != FRAMEWORKS)]]
        if FRAMEWORKS in tests:
            commands.append(["tests.frameworks.run"])
        statuses = [subprocess.call([sys.executable, "-m", *command], cwd=directory) for command in commands]
    return not any(statuses)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make old-manuals")
    parser.add_argument("releases", nargs="*", metavar="release", help=f"one of {', '.join(RELEASES)}; all without it")
    releases = parser.parse_args().releases or RELEASES
    if unknown := set(releases) - set(RELEASES):
        parser.error(f"no such release: {', '.join(sorted(unknown))}; there are {', '.join(RELEASES)}")
    if failed := [release for release in releases if not passes(release)]:
        sys.exit(f"examples have failed in the manual of {' and '.join(failed)}")


if __name__ == "__main__":
    main()
