"""The examples in the docs pass both type checkers in strict mode, and the checkers know the types of coord's names."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.docs.test_examples import ROOT, examples

WAIT_S = 300
PAGES = sorted(
    # The examples on the protocol page do not use coord, and depend on the types of other libraries.
    # Those for frameworks have a test of their own.
    str(page.relative_to(ROOT))
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md"))
    if page.name not in {"protocol.md", "frameworks.md"}
)
ENVIRON = {
    **os.environ,
    "MYPYPATH": str(ROOT / "src"),
    "PYTHONPATH": str(ROOT / "src"),
    # Use the installed pyright, without looking for a newer version.
    "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1",
}

KNOWN = """
from typing import assert_type

import coord
from coord.api_types import Batch


async def known() -> None:
    async with coord.connect() as client, client.session() as session, client.watch("k") as watch:
        assert_type(client, coord.Client)
        assert_type(session, coord.Session)
        assert_type(watch, coord.Watch)
        assert_type(await client.get("k"), coord.KeyValue | None)
        async with session.lock("a") as lock, session.lead("b") as leadership:
            assert_type(lock, coord.Lock)
            assert_type(leadership, coord.Leadership)
        async for batch in watch:
            assert_type(batch, Batch)


def known_to_threads() -> None:
    with coord.connect_sync() as client, client.session() as session, client.watch("k") as watch:
        assert_type(client, coord.BlockingClient)
        assert_type(session, coord.BlockingSession)
        assert_type(client.get("k"), coord.KeyValue | None)
        assert_type(watch.next(), Batch)
        with session.lock("a") as lock:
            assert_type(lock, coord.BlockingLock)


def refused(error: coord.errors.PutsFailed) -> None:
    error.no_such_attribute  # type: ignore[attr-defined]  # pyright: ignore
    coord.no_such_name  # type: ignore[attr-defined]  # pyright: ignore
"""
"""mypy reports each `ignore` that ignores nothing. That is how the last function shows that wrong names are found."""

ANNOTATED = """
from typing import assert_type

import coord
from coord import api_types
from coord.api_types import AcquirableLock, Batch, BlockingWatch, LeaseGrantResponse, Member, TxnResponse


def blocking(client: coord.BlockingClient, key: api_types.Key) -> list[Member]:
    absent: api_types.Compare = coord.version(key) == 0
    put: api_types.Operation = coord.op.put(key, b"")
    assert_type(client.txn(when=[absent], then=[put]), TxnResponse)
    assert_type(client.lease_grant(10), LeaseGrantResponse)
    assert_type(client.lock("a"), AcquirableLock[coord.BlockingLock])
    with client.watch(key) as watch:
        assert_type(watch, BlockingWatch)
        assert_type(watch.next(), Batch)
    members: coord.api_types.MemberListResponse = client.member_list()
    return list(members.members)


async def not_blocking(client: coord.Client) -> list[Member]:
    assert_type(await client.txn(), TxnResponse)
    assert_type(await client.lease_grant(10), LeaseGrantResponse)
    assert_type(client.lock("a"), api_types.LockContext[coord.Lock])
    async with client.watch("k") as watch:
        assert_type(await anext(watch), Batch)
    return list((await client.member_list()).members)
"""
"""A program that imports only public names. Like the examples, it is checked in a directory outside the checkout."""


def module(where: str, code: str) -> str:
    """Return an example's file name: the one in its first line, which other examples may import, or a new one."""
    if code.startswith("# ") and code.partition("\n")[0].endswith(".py"):
        return code.partition("\n")[0].removeprefix("# ")
    page, _, line = where.partition(":")
    return f"{Path(page).stem}_{line}.py"


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("examples")
    programs = {module(where, code): code for where, code in examples("python", *PAGES)}
    for_fastapi = (one for one in examples("python", "docs/frameworks.md") if "from fastapi" in one[1])
    programs |= {module(where, code): code for where, code in for_fastapi}
    programs |= {"known.py": KNOWN, "annotated.py": ANNOTATED}
    for name, code in programs.items():
        (directory / name).write_text(code, encoding="utf-8")
    # The programs of other libraries, which the page about moving shows, cannot be checked strictly.
    strict = [name for name, code in programs.items() if "import coord" in code or "from coord" in code]
    (directory / "pyrightconfig.json").write_text(json.dumps({"strict": strict}), encoding="utf-8")
    return directory


def check(command: list[str], directory: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=WAIT_S, env=ENVIRON, cwd=directory
    )


def test_there_are_examples_to_check(directory: Path) -> None:
    assert len(list(directory.glob("*.py"))) >= 20


@pytest.mark.slow
@pytest.mark.nightly
def test_the_examples_pass_mypy(directory: Path) -> None:
    # Some libraries that users come from have no types.
    flags = ["--strict", "--disable-error-code=import-untyped", f"--cache-dir={ROOT / '.mypy_cache'}"]
    found = check([sys.executable, "-m", "mypy", *flags, "--scripts-are-modules", "."], directory)
    assert found.returncode == 0, found.stdout + found.stderr


@pytest.mark.slow
@pytest.mark.nightly
def test_the_examples_for_frameworks_call_coord_rightly(tmp_path: Path) -> None:
    """Only `make frameworks` installs the frameworks. So CI, which does not run these examples, checks the rest."""
    for where, code in examples("python", "docs/frameworks.md"):
        (tmp_path / Path(module(where, code)).name).write_text(code, encoding="utf-8")
    flags = ["--ignore-missing-imports", f"--cache-dir={tmp_path / 'cache'}"]
    found = check([sys.executable, "-m", "mypy", *flags, "."], tmp_path)
    assert found.returncode == 0, found.stdout + found.stderr


@pytest.mark.nightly
@pytest.mark.slow
def test_the_examples_pass_pyright(directory: Path) -> None:
    found = check([sys.executable, "-m", "pyright", "--outputjson", "--pythonpath", sys.executable, "."], directory)
    output = json.loads(found.stdout)
    assert output["summary"]["filesAnalyzed"] >= 20
    assert not output["generalDiagnostics"], json.dumps(output["generalDiagnostics"], indent=1)
