"""The Makefile and CI find a Python that is new enough, or stop at once. Fakes stand for the Pythons."""

from __future__ import annotations

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

from scripts.needs import ROOT
from tests.frameworks.uwsgi_package import package

VERSION = (ROOT / ".python-version").read_text().strip()
WORKS = """
[ "$1" = -c ] || echo "$0 $*" >>"$CALLS"
if [ "$2" = venv ]; then
    [ "$3" = --clear ] && rm -rf .venv
    mkdir -p .venv/bin; cp "$0" .venv/bin/python; cp "$0" .venv/bin/coord
fi
"""
FAILS = "exit 1"
"""What an older Python does when it is asked for its version, and what a shim of pyenv does without its Python."""
STARTS = [("make", "cluster"), ("make", "test"), ("make", "release-check"), (".ci/run",)]


class Checkout:
    """Has the files that start everything, and a PATH without any real Python."""

    def __init__(self, root: Path) -> None:
        self.root = root
        for name in ("Makefile", "pyproject.toml", ".ci/run", "scripts/python", "scripts/download"):
            (root / name).parent.mkdir(exist_ok=True)
            shutil.copy(ROOT / name, root / name)
        (root / "tools").mkdir()
        for name in ("cat", "cp", "dirname", "echo", "make", "mkdir", "rm", "touch"):
            (root / "tools" / name).symlink_to(shutil.which(name) or name)
        (root / "calls").touch()

    def add(self, name: str, script: str) -> None:
        path = self.root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/sh\n{script}\n")
        path.chmod(0o755)

    def run(self, *command: str, **variables: str) -> subprocess.CompletedProcess[str]:
        path = ":".join(str(self.root / name) for name in ("first", "a second", "tools"))
        environ = {"PATH": path, "CALLS": str(self.root / "calls"), **variables}
        return subprocess.run(command, cwd=self.root, env=environ, capture_output=True, text=True, check=False)

    def calls(self) -> list[str]:
        return (self.root / "calls").read_text().replace(f"{self.root}/", "").splitlines()


@pytest.fixture
def checkout(tmp_path: Path) -> Checkout:
    return Checkout(tmp_path)


@pytest.mark.parametrize("start", STARTS, ids=" ".join)
def test_an_older_python3_and_a_failing_shim_are_passed_over(checkout: Checkout, start: tuple[str, ...]) -> None:
    checkout.add("first/python3", FAILS)
    checkout.add(f"first/python{VERSION}", FAILS)
    checkout.add(f"a second/python{VERSION}", WORKS)
    checkout.run(*start)
    assert checkout.calls()[0].startswith(f"a second/python{VERSION} -m ")


@pytest.mark.parametrize("start", STARTS, ids=" ".join)
def test_without_a_new_python_all_stops_with_advice(checkout: Checkout, start: tuple[str, ...]) -> None:
    checkout.add("first/python3", FAILS)
    checkout.add(".venv/bin/python", FAILS)
    done = checkout.run(*start)
    assert done.returncode
    assert f"uv python install {VERSION}" in done.stderr
    assert "Installing" not in done.stdout
    assert (checkout.root / ".venv/bin/python").exists()


def test_a_named_python_comes_first_and_nothing_replaces_it(checkout: Checkout) -> None:
    checkout.add("first/python3", WORKS)
    checkout.add("old", FAILS)
    checkout.add("new", WORKS)
    assert "PYTHON=./old is older" in checkout.run("make", "cluster", "PYTHON=./old").stderr
    checkout.run("make", "cluster", PYTHON="./new")
    assert checkout.calls()[0] == "./new -m venv --clear .venv"


@pytest.mark.parametrize(("python", "is_replaced"), [(FAILS, True), (WORKS, False)], ids=["older", "new"])
def test_only_a_venv_of_an_older_python_is_replaced(checkout: Checkout, python: str, is_replaced: bool) -> None:
    checkout.add("first/python3", WORKS)
    for name in ("bin/python", "bin/coord", ".made", ".base", "left over"):
        checkout.add(f".venv/{name}", python)
    assert checkout.run("make", "cluster").returncode == 0
    assert (checkout.root / ".venv/left over").exists() != is_replaced
    assert checkout.calls()[-1] == ".venv/bin/coord dev"
    assert (checkout.root / ".venv/.base").exists()


def test_every_file_that_chooses_a_python_names_the_required_one() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    assert project["requires-python"] == f">={VERSION}"
    assert f"sys.version_info < ({VERSION.replace('.', ', ')})" in (ROOT / "scripts/python").read_text()
    names = "Makefile", "README.md", "scripts/python", "configs/Containerfile"
    for path in (*(ROOT / name for name in names), *ROOT.glob(".github/workflows/*")):
        assert set(re.findall(r"\b(?:python)?(3\.1\d)\b", path.read_text())) <= {VERSION}, path


@pytest.mark.parametrize(
    ("file", "wanted"), [("lib/libpython.so", "uwsgi"), ("config/libpython.a", "uwsgi"), ("lib/other", "pyuwsgi")]
)
def test_uwsgi_is_linked_only_where_libpython_exists(tmp_path: Path, file: str, wanted: str) -> None:
    (tmp_path / file).parent.mkdir()
    (tmp_path / file).touch()
    places = {"LIBDIR": str(tmp_path / "lib"), "LIBPL": str(tmp_path / "config")}
    assert package({**places, "LDLIBRARY": "libpython.so", "LIBRARY": "libpython.a"}) == wanted
