"""Asks git which lines of the source are new, and which files of tests are related to them."""

from __future__ import annotations

import re
import subprocess
from collections import defaultdict
from pathlib import Path

RELATED_FILES_MAX = 8
"""For each source file. Nearly all tests import some modules, and collecting them all takes long."""
OF_PROCESSES = {"integration", "ui", "systemd", "clients", "conformance"}
"""These folders of tests run coord in other processes, which have no mutant."""


def git(*arguments: str) -> str:
    """Return git's output. Raises `CalledProcessError` after git has said what is wrong."""
    return subprocess.check_output(["git", "-c", "core.quotePath=false", *arguments], text=True)


def untracked(folder: str) -> list[str]:
    """Return the files that git does not know yet."""
    return git("ls-files", "--others", "--exclude-standard", folder).splitlines()


def module_name(path: Path) -> str:
    """Return the name by which a source file is imported."""
    return ".".join(path.with_suffix("").parts[1:]).removesuffix(".__init__")


def new_lines(base: str) -> dict[Path, set[int]]:
    """Return the lines of Python below `src/` that `base` does not have, committed or not."""
    lines: dict[Path, set[int]] = defaultdict(set)
    diff = git("diff", "--unified=0", "--find-renames", "--no-prefix", "--no-color", "--no-ext-diff", base, "--", "src")
    for part in diff.split("\n+++ ")[1:]:
        for first, count in re.findall(r"^@@ \S+ \+(\d+)(?:,(\d+))? @@", part, re.MULTILINE):
            lines[Path(part.partition("\n")[0])].update(range(int(first), int(first) + int(count or 1)))
    for path in map(Path, untracked("src")):
        lines[path].update(range(1, path.read_bytes().count(b"\n") + 2))
    return {path: numbers for path, numbers in lines.items() if numbers and path.suffix == ".py"}


def related_tests(sources: list[Path], base: str) -> dict[Path, list[Path]]:
    """Return the files of tests for each source, the closest first."""
    texts = {
        path: path.read_text(encoding="utf-8")
        for path in sorted(Path("tests").rglob("test_*.py"))
        if path.parts[1] not in OF_PROCESSES
    }
    log = git("log", "--name-only", "--format=%x00", f"{base}..HEAD").split("\0")
    commits = [set(map(Path, commit.split())) for commit in log]
    commits.append(set(map(Path, git("diff", "--name-only", "HEAD").splitlines() + untracked("."))))
    return {source: _closest(source, texts, commits) for source in sources}


def _closest(source: Path, texts: dict[Path, str], commits: list[set[Path]]) -> list[Path]:
    name = module_name(source)
    scores = {
        path: 2.0 * (source.stem in path.stem) * (path.parts[1] in source.parts)
        + 2.0 * (name in text)
        + 1.0 * (path.parent.parts[1:] == source.parent.parts[2:])
        for path, text in texts.items()
    }
    for commit in commits:
        if source in commit:
            # A commit that changes many tests says little about each.
            for path in (tests := commit & texts.keys()):
                scores[path] += 4 / len(tests)
    return sorted(filter(scores.__getitem__, scores), key=scores.__getitem__, reverse=True)[:RELATED_FILES_MAX]
