"""coord with only the client's libraries, installed as `docs/install.md` says."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from importlib.metadata import packages_distributions
from pathlib import Path

import pytest

from bench.launcher import Server, free_port
from coord.system.libraries import REQUIREMENTS
from tests.integration.certificates import Files

ROOT = Path(__file__).parent.parent
DOWNLOAD = ROOT / "scripts/download"
DEPENDENCIES = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
DECLARED = {requirement.partition(">")[0]: requirement for requirement in DEPENDENCIES}
PAGE = (ROOT / "docs/install.md").read_text(encoding="utf-8")
SECTION = PAGE.partition("### Install only the client's libraries")[2].partition("\n#")[0]
BLOCKS = dict(re.findall(r"^```(\w+)\n(.*?)^```", SECTION, re.MULTILINE | re.DOTALL))
THREE = ["attrs", "cbor2", "websockets"]
PIP = [sys.executable, "-m", "pip", "--disable-pip-version-check"]
PROGRAM = """
import asyncio
import coord

with coord.connect_sync() as client, client.session() as session:
    with client.lock("lock") as lock, client.watch("a") as watch:
        client.put("a", b"x" * 100_000, fence=lock)
        next(iter(watch))
    with client.view("a") as view:
        print(len(view["a"]))
    client.queue("queue").put(b"blocking")
    with client.queue("queue").claim(session) as item:
        print(item.value.decode())


async def main():
    async with coord.connect() as client, client.session() as session:
        async with client.lock("lock") as lock, client.watch("a") as watch:
            await client.put("a", b"x" * 200_000, fence=lock)
            await anext(aiter(watch))
        async with client.view("a") as view:
            print(len(view["a"]))
        await client.queue("queue").put(b"asyncio")
        async with client.queue("queue").claim(session) as item:
            print(item.value.decode())


asyncio.run(main())

with coord.connect_sync() as client, client.session() as session:
    for call in (lambda: session.once("job", print, cron="0 3 * * *"), lambda: client.user_add("ann", "secret")):
        try:
            call()
        except ModuleNotFoundError as error:
            print(error.name)
"""
PRINTED = ["100000", "blocking", "200000", "asyncio", "cronsim", "bcrypt"]
TESTS = """
import pytest

def test_of_the_program(): pass
def test_with_a_node(coord_endpoints): pass
async def test_with_a_cluster(coord_cluster): pass
async def test_with_another_cluster(coord_cluster): pass
"""


def run(*words: object, cwd: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    environ = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "PYTEST"))}
    environ = {**environ, "COORD_ENDPOINTS": f"127.0.0.1:{free_port()}", **variables}
    return subprocess.run(list(map(str, words)), cwd=cwd, env=environ, capture_output=True, text=True, check=False)


def download(*words: object, cwd: Path) -> None:
    done = run(DOWNLOAD, *words, cwd=cwd)
    assert done.returncode == 0, done.stderr


@pytest.fixture(scope="module")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    home = tmp_path_factory.mktemp("wheel")
    download(*PIP, "wheel", "--no-deps", ROOT, cwd=home)
    (made,) = home.glob("coord-*.whl")
    return made


@pytest.fixture
def profile(tmp_path: Path) -> Iterator[dict[str, str]]:
    """The variables with which a program reaches a node that takes only TLS."""
    files = Files(tmp_path)
    with Server(tmp_path / "node", flags=files.flags("n1"), ca_file=str(files.ca), scheme="https") as node:
        path = tmp_path / "profile.toml"
        path.write_text(f'endpoints = ["https://{node.endpoint}"]\ncacert = "{files.ca}"\n')
        yield {"COORD_PROFILE": str(path), "COORD_ENDPOINTS": f"https://{node.endpoint}"}


def installed(prefix: Path) -> set[str]:
    return {path.name.partition("-")[0] for path in prefix.glob("lib/*/site-packages/*.dist-info")}


def test_the_page_prints_the_bounds_of_the_project() -> None:
    wanted = [DECLARED[name] for name in THREE]
    assert shlex.split(BLOCKS["sh"].splitlines()[0]) == ["pip", "install", *wanted]
    assert tomllib.loads(BLOCKS["toml"])["tool"]["uv"]["dependency-metadata"] == [
        {"name": "coord", "requires-dist": wanted}
    ]
    assert re.findall(r"`(\w+>=.*?)`", SECTION) == [DECLARED["cronsim"], DECLARED["bcrypt"]]


@pytest.mark.slow
def test_the_advice_knows_each_dependency_by_its_module_and_with_its_bounds() -> None:
    assert set(REQUIREMENTS.values()) == set(DEPENDENCIES)
    projects = packages_distributions()
    for module, requirement in REQUIREMENTS.items():
        assert DECLARED[projects[module][0].lower().replace("_", "-")] == requirement


@pytest.mark.slow
@pytest.mark.nightly
def test_with_pip_the_clients_and_pytest_work(wheel: Path, profile: dict[str, str], tmp_path: Path) -> None:
    prefix = tmp_path / "venv"
    python = prefix / "bin/python"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", prefix], check=True)
    pip = [*PIP, "--python", python]
    for line in BLOCKS["sh"].splitlines():
        download(*pip, *shlex.split(line.replace("./coord-*.whl", str(wheel)))[1:], "--no-compile", cwd=tmp_path)
    assert installed(prefix) == {"coord", *THREE}

    program = run(python, "-c", PROGRAM, cwd=tmp_path, **profile)
    assert (program.stdout.split(), program.stderr) == (PRINTED, "")

    command = run(prefix / "bin/coord", "version", cwd=tmp_path)
    assert command.returncode == 1
    assert re.fullmatch(r"Error: .* -m pip install 'click>=[\d.]+'\n", command.stderr)

    download(*pip, "install", "--no-compile", "pytest", cwd=tmp_path)
    (tmp_path / "test_own.py").write_text(TESTS)
    tests = run(python, "-m", "pytest", "-q", "test_own.py", cwd=tmp_path)
    assert "1 passed, 3 errors" in tests.stdout
    assert len(re.findall(r"_\ncoord cannot import .* -m pip install '.*'\n[_=]", tests.stdout)) == 3


@pytest.mark.slow
@pytest.mark.nightly
def test_with_uv_the_clients_work(wheel: Path, profile: dict[str, str], tmp_path: Path) -> None:
    download(*PIP, "install", "--target", "tools", "uv", cwd=tmp_path)
    project = '[project]\nname = "program"\nversion = "1"\nrequires-python = ">=3.15"\n'
    (tmp_path / "pyproject.toml").write_text(project + BLOCKS["toml"])
    download(tmp_path / "tools/bin/uv", "add", "--no-cache", "--python", sys.executable, wheel, cwd=tmp_path)
    assert installed(tmp_path / ".venv") == {"coord", *THREE}
    program = run(tmp_path / ".venv/bin/python", "-c", PROGRAM, cwd=tmp_path, **profile)
    assert (program.stdout.split(), program.stderr) == (PRINTED, "")
