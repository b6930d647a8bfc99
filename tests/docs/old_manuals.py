"""`make old-manuals`: runs the example programs of earlier manuals on today's code.

Each manual comes from the history with the tests of its examples, because those know what the programs need and print.
The helpers of those tests are today's, because they import coord's internal modules.
So are the steps of `make frameworks`, which take their programs from the earlier page.
"""

from __future__ import annotations

import argparse
import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from scripts.needs import ROOT
from tests.integration.releases import EARLIER

GIT = "git", "-C", ROOT
RELEASES = list(EARLIER)[list(EARLIER).index("0.6") :]
SUBJECTS = "examples fastapi fences jobs metrics migrate queues testing tutorial tutorial_service workers"
TESTS = [f"tests/docs/test_{subject}.py" for subject in SUBJECTS.split()]
"""The tests that run a manual's Python programs."""
FRAMEWORKS = "docs/frameworks.md"
REWORDED = {
    "Error: a period is ": "Error: a period must be ",
    r"--every 2d.*--cron\.": r"--every 2d.*--cron instead\.",
    "got SIGTERM, so its run is no success": "received SIGTERM, so this run counts as failed",
}
"""Each wording that an earlier manual or its tests expect, as it is written there, and today's wording.

Only explanations belong here. Words that a manual tells scripts to look for must not change in coord."""


def files_of(commit: str) -> list[str]:
    """Return the paths of a release's manual and of its tests."""
    paths = "README.md", "docs", "examples", *TESTS
    return subprocess.check_output([*GIT, "ls-tree", "-r", "--name-only", commit, *paths], text=True).splitlines()


def unused_wordings() -> list[str]:
    """Return the entries of `REWORDED` that apply to no release."""
    texts = [subprocess.check_output([*GIT, "archive", EARLIER[one], *files_of(EARLIER[one])]) for one in RELEASES]
    return [old for old in REWORDED if not any(old.encode() in text for text in texts)]


def reword(path: Path) -> None:
    content = path.read_bytes()
    for old, new in REWORDED.items():
        content = content.replace(old.encode(), new.encode())
    path.write_bytes(content)


def lay_out(commit: str, directory: Path) -> list[str]:
    """Fill a directory with a release's manual and today's helpers. Return the tests that the release has."""
    for name in ("bench", "configs", "scripts", "simulators", "tests"):
        shutil.copytree(ROOT / name, directory / name)
    for name in ("build", "pyproject.toml", "src"):
        (directory / name).symlink_to(ROOT / name)
    tests = subprocess.check_output([*GIT, "ls-tree", "--name-only", commit, *TESTS], text=True).split()
    files = files_of(commit)
    archive = subprocess.check_output([*GIT, "archive", commit, *files])
    subprocess.run(["tar", "-x", "-f", "-", "-C", directory], input=archive, check=True)
    for name in files:
        reword(directory / name)
    return tests


def add_later_recipes(page: Path) -> None:
    """Append the files of today's page on frameworks that an earlier one lacks, because today's steps import them."""
    text = page.read_text(encoding="utf-8")
    today = re.findall(r"^(```python\n(# \S+\n).*?^```\n)", (ROOT / FRAMEWORKS).read_text("utf-8"), re.M | re.S)
    page.write_text("\n".join([text, *(block for block, name in today if name not in text)]), encoding="utf-8")


def passes(release: str) -> bool:
    print(f"== the manual of {release}", flush=True)
    with TemporaryDirectory(prefix="coord-manual-") as directory:
        Path(directory).chmod(0o755)  # for the database's user
        tests = lay_out(EARLIER[release], Path(directory))
        # The nightly tests repeat the same programs with a team's profile.
        statuses = [subprocess.call([sys.executable, "-m", "pytest", "-q", "-m", "not nightly", *tests], cwd=directory)]
        if (page := Path(directory, FRAMEWORKS)).exists():
            add_later_recipes(page)
            statuses.append(subprocess.call([sys.executable, "-m", "tests.frameworks.run"], cwd=directory))
    return not any(statuses)


def main() -> None:
    parser = argparse.ArgumentParser(prog="make old-manuals")
    parser.add_argument("releases", nargs="*", metavar="release", help=f"one of {', '.join(RELEASES)}; all without it")
    releases = parser.parse_args().releases or RELEASES
    if unknown := set(releases) - set(RELEASES):
        parser.error(f"no such release: {', '.join(sorted(unknown))}; there are {', '.join(RELEASES)}")
    if unused := unused_wordings():
        sys.exit(f"these entries of REWORDED apply to no earlier manual or test, so fix or remove them: {unused}")
    if failed := [release for release in releases if not passes(release)]:
        sys.exit(f"examples have failed in the manual of {' and '.join(failed)}")


if __name__ == "__main__":
    main()
