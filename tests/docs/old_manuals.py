"""`make old-manuals`: runs the example programs of the last release's manual on today's code.

The manual comes from the history with the tests of its examples, because those know what the programs need and print.
The helpers of those tests are today's, because they import coord's internal modules.
So are the steps of `make frameworks`, which take their programs from the earlier page.
"""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

from scripts.needs import ROOT
from tests.integration.releases import LAST

SUBJECTS = "examples fastapi fences jobs metrics migrate queues testing tutorial tutorial_service workers"
TESTS = [f"tests/docs/test_{subject}.py" for subject in SUBJECTS.split()]
"""The tests that run a manual's Python programs."""
FRAMEWORKS = "docs/frameworks.md"
REWORDED: dict[str, str] = {}
"""Each wording that the earlier manual or its tests expect, as it is written there, and today's wording.

Only explanations belong here. Words that a manual tells scripts to look for must not change in coord."""


def reword(path: Path) -> None:
    content = path.read_bytes()
    for old, new in REWORDED.items():
        content = content.replace(old.encode(), new.encode())
    path.write_bytes(content)


def lay_out(directory: Path) -> None:
    """Fill a directory with the earlier manual and today's helpers."""
    for name in ("bench", "configs", "scripts", "simulators", "tests"):
        shutil.copytree(ROOT / name, directory / name)
    for name in ("build", "pyproject.toml", "src"):
        (directory / name).symlink_to(ROOT / name)
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", LAST, "README.md", "docs", "examples", *TESTS])
    if unused := [old for old in REWORDED if old.encode() not in archive]:
        sys.exit(f"these entries of REWORDED apply to no earlier page or test, so fix or remove them: {unused}")
    subprocess.run(["tar", "-x", "-f", "-", "-C", directory], input=archive, check=True)
    for name in subprocess.check_output(["tar", "-t", "-f", "-"], input=archive).decode().splitlines():
        if (directory / name).is_file():
            reword(directory / name)


def add_later_recipes(page: Path) -> None:
    """Append the files of today's page on frameworks that an earlier one lacks, because today's steps import them."""
    text = page.read_text(encoding="utf-8")
    today = re.findall(r"^(```python\n(# \S+\n).*?^```\n)", (ROOT / FRAMEWORKS).read_text("utf-8"), re.M | re.S)
    page.write_text("\n".join([text, *(block for block, name in today if name not in text)]), encoding="utf-8")


def main() -> None:
    with TemporaryDirectory(prefix="coord-manual-") as name:
        directory = Path(name)
        directory.chmod(0o755)  # for the database's user
        lay_out(directory)
        add_later_recipes(directory / FRAMEWORKS)
        # The nightly tests repeat the same programs with a team's profile.
        runs = ["pytest", "-q", "-m", "not nightly", *TESTS], ["tests.frameworks.run"]
        statuses = [subprocess.call([sys.executable, "-m", *words], cwd=directory) for words in runs]
    if any(statuses):
        sys.exit("examples of the last release's manual have failed")


if __name__ == "__main__":
    main()
