"""The examples in the docs, run unchanged against a real node: one without users, and one from `coord init`."""

from __future__ import annotations

import os
import re
import select
import shlex
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
BLOCK = re.compile(r"^```(?P<language>\w+)\n(?P<code>.*?)^```", re.MULTILINE | re.DOTALL)
STEP_TIMEOUT_S = 120
Access = dict[str, str]
"""The variables by which an example finds its cluster."""


def examples(language: str, *pages: str) -> list[tuple[str, str]]:
    found = []
    for page in pages:
        text = (ROOT / page).read_text(encoding="utf-8")
        for match in BLOCK.finditer(text):
            if match["language"] == language:
                line = text.count("\n", 0, match.start()) + 1
                found.append((f"{page}:{line}", match["code"]))
    return found


PAGES = (
    "README.md",
    "docs/client.md",
    "docs/services.md",
    "docs/guarantees.md",
    "docs/locks.md",
    "docs/reference/protocol.md",
    "docs/reference/locks.md",
    "docs/reference/python.md",
    "docs/troubleshooting.md",
)
# The programs that fence a database write a file, and have tests of their own.
PROGRAMS = [(where, code) for where, code in examples("python", *PAGES) if "import sqlite3" not in code]
IMPORTS = re.compile(r"^import coord(?:, |\nimport )trio\n", re.MULTILINE)
START_SOON = re.compile(r"nursery\.start_soon\((\w+), (.*)\)")


def on_asyncio(code: str) -> str:
    """Return a program for Trio as asyncio runs it."""
    code = IMPORTS.sub("import asyncio\nimport coord\n", code).replace("trio.run(main)", "asyncio.run(main())")
    code = START_SOON.sub(r"nursery.create_task(\1(\2))", code).replace("trio.open_nursery", "asyncio.TaskGroup")
    return code.replace("trio.sleep(", "asyncio.sleep(")


def on_threads(code: str) -> str:
    """Return a program for Trio as the blocking client runs it."""
    code = IMPORTS.sub("import time\nimport coord\n" if "trio.sleep(" in code else "import coord\n", code)
    code = re.sub(r"\b(?:async|await) ", "", code).replace("coord.connect(", "coord.connect_sync(")
    if "trio.open_nursery" in code:
        # A pool keeps the errors of its jobs. The callback prints them.
        code = START_SOON.sub(r"nursery.submit(\1, \2).add_done_callback(Future.result)", code)
        code = code.replace("trio.open_nursery", "ThreadPoolExecutor")
        code = f"from concurrent.futures import Future, ThreadPoolExecutor\n{code}"
    return code.replace("trio.run(main)", "main()").replace("trio.sleep(", "time.sleep(")


CONNECTS = re.compile(r"^(?=with coord\.connect_sync\()", re.MULTILINE)
AWAITED = re.compile(
    r"(?<!def )(?<!\.)\b(?!generations\.get)(?:\w+\.(?:put|get|delete|txn|update|range_response|changed|proclaim"
    r"|wait_registered|sleep|increment|rate_limit|put_if_absent|lease_grant|refresh|history|update_together"
    r"|rate_limit_together)|reminders\.(?:items|remove)|clean|serve|forget_prices|reserve|take_over"
    r"|cause_of_delete)\("
)
"""The calls in the examples that a task has to await. A call that is missing here fails its test with a warning."""


def on_trio(code: str) -> str:
    """Return a program for asyncio or for the blocking client as Trio runs it."""
    if "trio.run(main)" in code:
        return code
    replaced = "asyncio|time" if "time.sleep" in code else "asyncio"
    code = re.sub(rf"import (?:{replaced})\n+", "", code).replace("import coord\n", "import coord\nimport trio\n")
    code = re.sub(r"(?:asyncio|time)\.sleep", "trio.sleep", code)
    if "asyncio.run(main())" in code:
        code = re.sub(r"tasks\.create_task\((\w+)\((.*)\)\)", r"nursery.start_soon(\1, \2)", code)
        code = code.replace("asyncio.TaskGroup() as tasks", "trio.open_nursery() as nursery")
        return code.replace("asyncio.run(main())", "trio.run(main)")
    head, body = CONNECTS.split(code)
    code = f"{head.rstrip()}\n\n\ndef main() -> None:\n{textwrap.indent(body, '    ')}\n\ntrio.run(main)\n"
    is_async = r"def (?!count_call|load_price|price|move_ten)|with (?!api\.use|span\()"
    is_async += r"|for [\w, ]+ in (?:client\.range|watch|leaders|\w+\.changes\()"
    code = re.sub(rf"^ *(?={is_async})", r"\g<0>async ", AWAITED.sub(r"await \g<0>", code), flags=re.MULTILINE)
    return code.replace("connect_sync(", "connect(").replace("coord.Blocking", "coord.")


def other_forms(code: str) -> dict[str, str]:
    """Return a program for the two runtimes that it was not written for, or nothing if it needs threads."""
    if "trio.run(main)" in code:
        return {"asyncio": on_asyncio(code), "threads": on_threads(code)}
    if "asyncio.run(main())" in code and "import coord" in code:
        return {"trio": on_trio(code), "threads": on_threads(on_trio(code))}
    if CONNECTS.search(code) and not any(one in code for one in ("subprocess", "shared.acquire()", "ThreadPool")):
        return {"trio": on_trio(code), "asyncio": on_asyncio(on_trio(code))}
    return {}


def all_forms(code: str) -> list[object]:
    """Return a program for each of the three runtimes, as the parameters of a test."""
    forms = {"unchanged": code, **other_forms(code)}
    assert len(forms) == 3
    return [pytest.param(form, id=name) for name, form in forms.items()]


TRANSLATED = [
    pytest.param(runtime, form, id=f"{where} {runtime}")
    for where, code in PROGRAMS
    for runtime, form in other_forms(code).items()
]
README_COMMANDS = [
    command
    for _, code in examples("sh", "README.md")
    for command in code.splitlines()
    if command.startswith(".venv/bin/coord ")
]


def run(command: list[str], access: Access) -> subprocess.CompletedProcess[str]:
    environ = {**os.environ, **access, "PYTHONWARNINGS": "error"}
    return subprocess.run(
        command, capture_output=True, text=True, check=False, timeout=STEP_TIMEOUT_S, env=environ, cwd=ROOT
    )


def test_no_program_names_an_address_of_coord() -> None:
    pages = [str(page.relative_to(ROOT)) for page in (ROOT / "README.md", *ROOT.glob("docs/**/*.md"))]
    assert not [where for where, code in examples("python", *pages) if re.search(r"coord.connect(_sync)?[(]\"", code)]


def test_the_pages_have_examples() -> None:
    pages = {where.partition(":")[0] for where, _ in PROGRAMS}
    assert pages == set(PAGES)
    assert len(README_COMMANDS) >= 3


@pytest.mark.slow
@pytest.mark.parametrize("code", [code for _, code in PROGRAMS], ids=[where for where, _ in PROGRAMS])
def test_a_program_runs_unchanged(code: str, access: Access) -> None:
    ended = run([sys.executable, "-c", code], access)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.mark.slow
def test_the_program_of_the_readme_runs_for_a_team(team: Access) -> None:
    """The other examples run in this way only at night."""
    test_a_program_runs_unchanged(PROGRAMS[0][1], team)


@pytest.mark.slow
@pytest.mark.nightly_but(8)
@pytest.mark.parametrize(("runtime", "code"), TRANSLATED)
def test_a_program_runs_on_the_other_runtimes(runtime: str, code: str, access: Access) -> None:
    marks = {"trio": "trio", "asyncio": "asyncio", "threads": "connect_sync"}
    assert [name for name, mark in marks.items() if mark in code] == [runtime]
    ended = run([sys.executable, "-c", code], access)
    assert (ended.returncode, ended.stderr) == (0, "")


@pytest.mark.slow
def test_the_late_write_of_the_guarantees_is_refused(access: Access) -> None:
    ((_, code),) = examples("python", "docs/guarantees.md")
    assert run([sys.executable, "-c", code], access).stdout == "refused\n"


def test_the_first_program_of_the_client_differs_only_by_what_its_page_says() -> None:
    first, second = (code for _, code in examples("python", "docs/client.md")[:2])
    assert on_asyncio(on_trio(first)) == second


@pytest.mark.slow
@pytest.mark.parametrize("command", README_COMMANDS)
def test_a_command_line_runs_unchanged(command: str, access: Access) -> None:
    words = [sys.executable, "-m", "coord", *shlex.split(command)[1:]]
    if "watch" in words:
        # A watch never ends by itself, so it runs until it has printed the puts.
        assert_watches(words, access)
        return
    ended = run(words, access)
    assert (ended.returncode, ended.stderr) == (0, "")
    assert ended.stdout


def assert_watches(words: list[str], access: Access) -> None:
    environ = {**os.environ, **access}
    put = [sys.executable, "-m", "coord", "put", "greeting", "hello"]
    expected = b"PUT\ngreeting\nhello\n"
    printed = b""
    with subprocess.Popen(words, stdout=subprocess.PIPE, env=environ) as watch:
        assert watch.stdout is not None
        # The command does not say when its watch has started, so repeat the put until the watch prints it.
        for _ in range(STEP_TIMEOUT_S):
            assert run(put, access).returncode == 0
            if select.select([watch.stdout], [], [], 0.5)[0]:
                printed += os.read(watch.stdout.fileno(), 4096)
            if len(printed) >= len(expected):
                break
        watch.kill()
    assert printed[: len(expected)] == expected


@pytest.mark.slow
def test_the_shell_session_of_the_readme_prints_what_it_shows(access: Access) -> None:
    """`put` followed by `get`, as shown in the README."""
    put, get = README_COMMANDS[:2]
    for command, printed in ((put, "OK\n"), (get, "greeting\nhello\n")):
        ended = run([sys.executable, "-m", "coord", *shlex.split(command)[1:]], access)
        assert ended.stdout == printed
