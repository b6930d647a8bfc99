"""A command in coord's advice can be pasted into a shell, whatever the names in it are."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from bench.launcher import Server
from coord.cli.output.simple import SimplePrinter
from coord.text.printable import printable
from coord.text.shell import for_shell
from tests.cli.runners import SOURCE, clean_environ, node, run_here

WORDS = ["n4", "a b; echo", "n$(echo)", "`echo`", "it's", 'a"b\\', "a!b", "*", "Zürich", "a\n'1\\", "\x1b\udcff\u2028"]


def in_shell(script: str) -> list[str]:
    done = subprocess.run(["bash", "-c", script], capture_output=True, check=True)
    return os.fsdecode(done.stdout).split("\0")[:-1]


def test_a_shell_reads_the_same_words_from_a_message() -> None:
    shown = printable(for_shell(*WORDS, "", b"key \xff", Path("a b")))
    assert in_shell(f"printf '%s\\0' {shown}") == [*WORDS, "", "key \udcff", "a b"]


def test_a_shell_reads_the_name_that_member_add_prints() -> None:
    member = SimpleNamespace(id=1, name="", peer_urls=["http://[::1]:7380"])
    response = SimpleNamespace(header=SimpleNamespace(cluster_id=2), member=member, members=[member])
    printed = [SimplePrinter().member_add(name, response).decode().partition("\n")[2] for name in WORDS]
    script = "".join(f'{lines}printf "%s\\0" "$COORD_NAME" "$COORD_INITIAL_CLUSTER"\n' for lines in printed)
    assert in_shell(script) == [text for name in WORDS for text in (name, f"{name}=http://[::1]:7380")]
    assert 'COORD_INITIAL_CLUSTER="n4=http://[::1]:7380"' in printed[0]


def test_one_function_quotes_all_advice() -> None:
    users = {path.name for path in SOURCE.rglob("*.py") if "shlex" in path.read_text(encoding="utf-8")}
    assert users == {"shell.py", "target.py"}, "use `for_shell`. Only `coord render --check` runs a shell itself"


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with node(tmp_path / "node") as server:
        yield server


@pytest.mark.slow
def test_advice_about_a_user_has_its_name_as_one_word(server: Server, tmp_path: Path) -> None:
    name = "shop team; echo"

    def run(*words: str) -> str:
        _, out, error = run_here(["user", *words], clean_environ(COORD_ENDPOINTS=server.endpoint), b"a password\n")
        return (out + error).decode()

    run("add", name, "--save-profile", f"{tmp_path}/first")
    for said in (
        run("add", name, "--save-profile", f"{tmp_path}/second"),
        run("passwd", name, "--save-profile", f"{tmp_path}/first"),
        run("passwd", name, "--save-profile", f"{tmp_path}/third"),
        run("passwd", name, "--keep-old", "--interactive=false"),
    ):
        commands = re.findall(r"'(coord user \w+ .+?(?:'| --end-old))'(?: |$)", said, re.MULTILINE)
        assert commands, said
        assert all(shlex.split(command)[3] == name for command in commands), said
