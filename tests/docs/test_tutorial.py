"""The tutorial is followed as a reader does, in two real terminals. Each output must be the one that the page shows.

Bold words in the text choose a terminal or press a key, and `1k` kills a node. A `py` block edits the program, an `sh`
block is typed, and a `text` block is what the terminal prints next, where `…` stands for anything.
"""

from __future__ import annotations

import os
import pty
import re
import select
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.docs.test_examples import ROOT, examples
from tests.integration.test_dev import Terminal as DevCluster
from tests.lifecycle.processes import ENVIRON, kill_family

PAGE = (ROOT / "docs/tutorial.md").read_text(encoding="utf-8")
STEP = re.compile(r"\*\*(terminal [AB]|Enter|Ctrl-[CZ]|\dk)\*\*|^```(py|sh|text)\n(.*?)^```", re.MULTILINE | re.DOTALL)
STEPS = [(bold or language, code) for bold, language, code in STEP.findall(PAGE.partition("## Take turns")[2])]
WAIT_S = 60
PROMPT = "ready>"
OF_THE_SHELL = re.compile(r"^\[\d+\].*|^python bank\.py.*", re.MULTILINE)
"""The page leaves out the prompt, and what bash says about jobs."""
LOGIN = "import os, termios; os.login_tty(0); mode = termios.tcgetattr(0); mode[3] &= ~termios.ECHO; "
LOGIN += "termios.tcsetattr(0, termios.TCSANOW, mode); os.execlp('bash', 'bash', '--norc', '--noediting')"


def edited(program: str, code: str) -> str:
    """Return the program with new functions or a new `with` block. A function that it lacks goes before that block."""
    if not program:
        return code
    parts = {part.partition("(")[0]: part.strip() for part in [*program.split("\n\n\n"), code]}
    return "\n\n\n".join(sorted(parts.values(), key=lambda part: part.startswith("with "))) + "\n"


def lines_of(text: str) -> str:
    return "\n".join(line.strip() for line in text.splitlines() if line.strip())


def is_as_shown(printed: str, shown: str) -> bool:
    return bool(re.fullmatch(re.escape(lines_of(shown)).replace("…", ".+"), lines_of(printed), re.DOTALL))


class Terminal:
    """An interactive bash, which does not echo what is typed."""

    def __init__(self, directory: Path, endpoints: str) -> None:
        self._master, slave = pty.openpty()
        environ = ENVIRON | {"PS1": PROMPT, "PS2": "", "TERM": "dumb", "HOME": str(directory)}
        environ["COORD_ENDPOINTS"] = endpoints
        self._bash = subprocess.Popen([sys.executable, "-c", LOGIN], stdin=slave, cwd=directory, env=environ)
        os.close(slave)
        self._unread = ""
        self._is_idle = False

    def type(self, command: str) -> None:
        self._wait_for_prompt()
        self._unread = self._unread.replace(PROMPT, "\n")
        self._is_idle = False
        os.write(self._master, command.encode())

    def press(self, key: str) -> None:
        os.write(self._master, {"Enter": b"\n", "Ctrl-C": b"\x03", "Ctrl-Z": b"\x1a"}[key])
        if key != "Enter":
            self._wait_for_prompt()
            self._unread = ""

    def expect(self, shown: str) -> None:
        """Wait until all that was printed since the last call is `shown`."""
        deadline = time.monotonic() + WAIT_S
        # A line that ends with `…` may still be growing, so only the prompt shows that it is whole.
        if shown.endswith("…\n"):
            self._wait_for_prompt()
        while not is_as_shown(OF_THE_SHELL.sub("", self._unread.replace(PROMPT, "\n")), shown):
            self._read(deadline, shown)
        self._unread = ""

    def _wait_for_prompt(self) -> None:
        deadline = time.monotonic() + WAIT_S
        while not self._is_idle:
            self._read(deadline, "the prompt")

    def _read(self, deadline: float, awaited: str) -> None:
        is_readable = select.select([self._master], [], [], max(deadline - time.monotonic(), 0))[0]
        assert is_readable, f"the page shows:\n{awaited}\nthe terminal has:\n{self._unread}"
        self._unread += os.read(self._master, 65536).decode()
        self._is_idle = self._is_idle or PROMPT in self._unread

    def close(self) -> None:
        kill_family(self._bash.pid)
        self._bash.wait()
        os.close(self._master)


def test_the_edits_lead_to_the_whole_program() -> None:
    program = ""
    for _, code in examples("py", "docs/tutorial.md"):
        program = edited(program, code)
    ((_, whole),) = examples("python", "docs/tutorial.md")
    assert whole == f"# bank.py\n{program}"


@pytest.mark.slow
@pytest.mark.nightly
def test_each_step_prints_what_the_page_shows(tmp_path: Path) -> None:
    assert sum(kind == "text" for kind, _ in STEPS) > 20
    with ExitStack() as stack:
        cluster = stack.enter_context(closing(DevCluster(tmp_path)))
        cluster.wait_for("3 nodes serve")
        terminals = {
            f"terminal {name}": stack.enter_context(closing(Terminal(tmp_path, cluster.endpoints))) for name in "AB"
        }
        terminal = terminals["terminal A"]
        program = ""
        for kind, code in STEPS:
            if kind in terminals:
                terminal = terminals[kind]
            elif kind == "py":
                program = edited(program, code)
                (tmp_path / "bank.py").write_text(program, encoding="utf-8")
            elif kind == "sh":
                terminal.type(code)
            elif kind == "text":
                terminal.expect(code)
            elif kind.endswith("k"):
                cluster.press(kind)
                cluster.wait_for(f"n{kind[0]} dead", len(cluster.screen))
            else:
                terminal.press(kind)
