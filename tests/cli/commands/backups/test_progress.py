"""The line of progress: what it says, when it stays away, and that each long command counts its work."""

from __future__ import annotations

import fcntl
import os
import pty
import re
import select
import signal
import socket
import struct
import subprocess
import sys
import termios
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from bench.launcher import Server
from coord.cli.progress import text_of
from coord.command_base.progress import BYTES, KEYS, Phase
from tests.cli import runners

WAIT_S = 60
COORD = [sys.executable, "-m", "coord"]
STYLE = re.compile(r"\x1b\[[0-9;]*m")
PRELUDE = """
import os, sys, time
from coord.cli import progress, stdio
from coord.command_base.progress import KEYS, Phase
stdio.prepare_stdio()
progress._DELAY_S, progress._REDRAW_S = 0, 0.001
def frames():
    # Wait until the thread has had some chances to draw.
    count, draw = [], stdio.status_line._draw
    stdio.status_line._draw = lambda now_s: count.append(draw(now_s))
    while len(count) < 3:
        time.sleep(0.001)
"""


def script(body: str) -> list[str]:
    """Return a command that runs the lines of `body` while a phase is half done."""
    lines = ["Phase('Working', 10, KEYS).begin().done = 5", *body.splitlines()]
    block = "with progress.showing_progress('Starting'):\n" + "".join(f"    {line}\n" for line in lines)
    return [sys.executable, "-c", PRELUDE + block]


class Terminal:
    """A process in the foreground of a terminal of its own. Its standard input is a pipe unless it `is_typed`."""

    def __init__(self, words: list[str], *, is_typed: bool = False, columns: int = 80, **environ: str) -> None:
        self.ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (24, columns))
        self.process = subprocess.Popen(
            words,
            stdin=theirs if is_typed else subprocess.PIPE,
            stdout=theirs,
            stderr=theirs,
            env=runners.clean_environ(**{"TERM": "xterm", "NO_COLOR": "", "PYTHONUTF8": "1", **environ}),
            start_new_session=True,
            preexec_fn=lambda: fcntl.ioctl(2, termios.TIOCSCTTY, struct.pack("i", 0)),  # noqa: PLW1509
        )
        os.close(theirs)
        self.data = b""

    def _read(self) -> bytes:
        assert select.select([self.ours], [], [], WAIT_S)[0], self.data
        with suppress(OSError):  # Linux ends a terminal with an error
            self.data += (piece := os.read(self.ours, 65536))
            return piece
        return b""

    def wait_for(self, text: str) -> None:
        while text.encode() not in self.data:
            assert self._read(), self.data

    def end(self) -> list[str]:
        """Wait for the end, and return the lines that are left on the screen."""
        while self._read():
            pass
        self.process.wait(WAIT_S)
        lines = []
        for raw in STYLE.sub("", self.data.decode()).split("\n"):
            line = ""
            for part in raw.split("\r"):
                text, erases, rest = part.partition("\x1b[K")
                line = text + rest if erases else text + line[len(text) :]
            lines.append(line.rstrip())
        return lines if lines[-1] else lines[:-1]


type Start = Callable[..., Terminal]


@pytest.fixture
def start() -> Iterator[Start]:
    with ExitStack() as stack:

        def started(words: list[str], **options: Any) -> Terminal:
            terminal = Terminal(words, **options)
            stack.enter_context(terminal.process)
            stack.callback(terminal.process.kill)
            stack.callback(os.close, terminal.ours)
            return terminal

        yield started


def phase_of(total: int, done: int, unit: str) -> Phase:
    phase = Phase("Working", total, unit)
    phase.done = done
    return phase


@pytest.mark.parametrize(
    ("phase", "columns", "text"),
    [
        (phase_of(0, 0, KEYS), 80, "Working  30 s"),
        (phase_of(0, 1_500_000, BYTES), 80, "Working  1.5 MB  30 s"),
        (phase_of(400, 100, KEYS), 74, "Working  #####...............  25%  100 of 400 keys  1 min 30 s left"),
        (phase_of(400, 100, KEYS), 60, "Working   25%  100 of 400 keys  1 min 30 s left"),
        (phase_of(400, 100, KEYS), 40, "Working   25%  1 min 30 s left"),
        (phase_of(400, 100, KEYS), 4, "Work"),
        (phase_of(400, 1, ""), 60, "Working    0%  3 h 19 min left"),
        (phase_of(400, 0, KEYS), 60, "Working    0%  0 of 400 keys"),
        (phase_of(400, 500, KEYS), 60, "Working  100%  400 of 400 keys"),
    ],
)
def test_the_line_says_what_is_known_and_fits(phase: Phase, columns: int, text: str) -> None:
    assert text_of(phase, 30, columns, lambda share, width: ("#" * int(share * width)).ljust(width, ".")) == text


def test_no_time_is_promised_from_the_first_few_items() -> None:
    assert text_of(phase_of(400, 1, ""), 1, 80, None) == "Working    0%"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("environ", "bar", "escapes"),
    [
        ({}, "━", {"K", "m"}),
        ({"NO_COLOR": "1"}, "━", {"K"}),
        ({"TERM": "dumb"}, "━", set()),
        ({"PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0", "LC_ALL": "C"}, "-", {"K", "m"}),
    ],
)
def test_the_bar_suits_the_terminal_and_is_erased(start: Start, environ: Any, bar: str, escapes: set[str]) -> None:
    terminal = start(script("frames()"), **environ)
    assert terminal.end() == []
    shown = terminal.data.decode()
    assert re.search(rf"Working  {bar}{{11}}.* 50%  5 of 10 keys  \d+ s left", STYLE.sub("", shown))
    assert set(re.findall(r"\x1b\[[\d;?]*(.)", shown)) == escapes
    assert max(map(len, re.sub(r"\x1b\[[\d;]*.", "", shown).split("\r"))) < 80


@pytest.mark.slow
def test_data_and_messages_are_not_garbled(start: Start) -> None:
    steps = [
        "stdio.show(b'da')",
        "stdio.show(b'ta\\n')",
        "stdio.show_message('Warning')",
        "print('x', file=sys.stderr)",
    ]
    terminal = start(script("".join(f"frames()\n{step}\n" for step in steps) + "frames()"))
    assert terminal.end() == ["data", "Warning", "x"]
    assert b"Working" in terminal.data.rpartition(b"\n")[2], "the line comes back"


@pytest.mark.slow
@pytest.mark.parametrize(("reader", "left"), [("cat | cat", ["data"]), ("cat >/dev/null", [])])
def test_the_line_ends_only_for_a_pipeline_that_prints(start: Start, reader: str, left: list[str]) -> None:
    wait = "time.sleep(0.1)" if left else "frames()"
    words = script(f"frames()\nstdio.show(b'data\\n')\nPhase('Later').begin()\n{wait}")
    terminal = start(["sh", "-c", f'"$@" | {reader}', "sh", *words])
    assert terminal.end() == left
    assert (b"Later" in terminal.data) == (not left)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("asks", "left"),
    [
        ("from coord.cli.passwords import ask_password\nask_password('Well? ', '')", "Well?"),
        ("print('Well? ', end='', file=sys.stderr, flush=True)\nframes()\nsys.stdin.readline()", "Well? yes"),
        ("sys.stdin.readline()", "yes"),
    ],
)
def test_prompts_and_typing_are_not_garbled(start: Start, asks: str, left: str) -> None:
    terminal = start(script(f"frames()\n{asks}\nframes()"), is_typed=True)
    terminal.wait_for("Well? " if "Well" in left else "\r\x1b[K")
    os.write(terminal.ours, b"yes\n")
    assert terminal.end() == [left]
    assert b"Working" in terminal.data.rpartition(b"\n")[2], "the line comes back"


@pytest.mark.slow
@pytest.mark.parametrize(
    "words",
    [
        pytest.param([sys.executable, "-c", script("time.sleep(0.05)")[2].replace("= 0, ", "= 60, ")], id="quick"),
        pytest.param(["sh", "-mc", 'stty tostop; "$@" & wait $! 2>/dev/null', "sh", *script("frames()")], id="behind"),
        pytest.param(["sh", "-c", 'stty -echo; "$@"', "sh", *script("frames()")], id="another's password"),
    ],
)
def test_the_line_stays_away(start: Start, words: list[str]) -> None:
    terminal = start(words, is_typed=True)
    terminal.end()
    assert (terminal.process.returncode, terminal.data) == (0, b"")


@pytest.mark.slow
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_a_signal_ends_the_command_and_leaves_a_clean_terminal(start: Start, number: int) -> None:
    terminal = start([*COORD, "import", "-"])
    terminal.wait_for("Reading the input")
    terminal.process.send_signal(number)
    assert (terminal.end(), terminal.process.returncode) == ([], -number)
    assert b"\x1b[?25l" not in terminal.data, "a hidden cursor would stay hidden after a kill"


@pytest.mark.slow
def test_an_error_has_its_own_line(start: Start) -> None:
    terminal = start([*COORD, "import", "-"])
    terminal.wait_for("Reading the input")
    terminal.process.communicate(b"nonsense")
    assert terminal.end()[0].startswith("Error: standard input, line 1")


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize(
    ("words", "phase"),
    [
        ("export --endpoints={at}", "Exporting"),
        ("mirror {at} {at}", "Connecting"),
        ("import http://{at} --endpoints={at}", "Connecting"),
        ("snapshot save {dir}/file --endpoints={at}", "Saving the snapshot"),
        ("snapshot verify -", "Verifying"),
        ("snapshot restore - --data-dir={dir}/data", "Restoring"),
        ("apply -", "Reading the input"),
    ],
)
def test_a_blocked_command_shows_its_phase(start: Start, tmp_path: Path, words: str, phase: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        words = words.format(at=f"127.0.0.1:{silent.getsockname()[1]}", dir=tmp_path)
        start([*COORD, *words.split(), "--dial-timeout=60s", "--command-timeout=60s"]).wait_for(phase)


@pytest.mark.slow
def test_the_line_leaves_a_later_handler_of_sigterm_in_place(start: Start) -> None:
    python, flag, code = script("import signal; signal.signal(signal.SIGTERM, lambda *_: print('handled'))")
    assert start([python, flag, code + "signal.raise_signal(signal.SIGTERM)"]).end() == ["handled"]


@pytest.mark.slow
def test_the_line_works_outside_the_main_thread(start: Start) -> None:
    code = "import threading; threading.Thread(target=progress.showing_progress('Working')(frames)).start()"
    terminal = start([sys.executable, "-c", PRELUDE + code])
    assert terminal.end() == []
    assert b"Working" in terminal.data


@pytest.mark.slow
def test_the_line_does_without_rich(start: Start) -> None:
    python, flag, code = script("frames()")
    terminal = start([python, flag, "import sys; sys.modules['rich'] = None" + code])
    assert terminal.end() == []
    assert b"Working   50%" in terminal.data


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(
    "words", ["import -", "export", "apply -", "mirror a b", "snapshot verify -", "recover --show"]
)
def test_a_script_gets_no_line_no_thread_and_no_rich(tmp_path: Path, words: str) -> None:
    code = """
import sys
from coord.cli import progress
from coord.cli.start import main
from coord.system.deferred_imports import catch_up
del progress._Line
main()
catch_up()
sys.exit("rich" in sys.modules)
"""
    command = [sys.executable, "-c", code, *words.replace("a b", "127.0.0.1:1 127.0.0.1:2").split()]
    environ = runners.clean_environ(COORD_ENDPOINTS="127.0.0.1:1", COORD_DIAL_TIMEOUT="100ms", FORCE_COLOR="1")
    done = subprocess.run(command, input=b"", capture_output=True, cwd=tmp_path, env=environ, check=False)
    assert done.returncode == 0, done.stderr
    assert not re.search(rb"[\r\x1b]", done.stderr)


def completed_phases(*words: str) -> list[str]:
    """Run a command in this process, and return the phases that had a total and have reached it."""
    begun: dict[Phase, None] = {}
    begin = Phase.begin
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Phase, "begin", lambda phase: begun.setdefault(phase) or begin(phase))
        status, _, errors = runners.run_here(list(words), runners.clean_environ())
    assert status == 0, errors
    return [phase.name for phase in begun if 0 < phase.total <= phase.done]


@pytest.mark.slow
def test_each_command_counts_up_to_its_total(tmp_path: Path, start: Start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "nice", lambda _: 0)
    keys, users, backup, data = (tmp_path / name for name in ("keys", "users", "backup", "data"))
    keys.write_text("".join(f'{{"key":"k{number}","value":"{"v" * 300}"}}\n' for number in range(5000)))
    users.write_text('[users.shop]\nprefix = "shop/"\n')
    for name in "ab":
        (tmp_path / name).mkdir()
    with Server(tmp_path / "a") as source, Server(tmp_path / "b") as target:
        at = f"--endpoints={source.endpoint}", "--command-timeout=60s"
        imported = ["Reading the input", "Comparing keys", "Sending keys", "Writing keys"]
        assert completed_phases("import", str(keys), *at) == imported
        assert completed_phases("export", *at) == ["Exporting"]
        assert completed_phases("apply", str(users), *at) == ["Comparing", "Applying"]
        assert completed_phases("snapshot", "save", str(backup), *at) == ["Saving the snapshot"]
        mirror = "mirror", source.endpoint, target.endpoint, "--finish", "--command-timeout=60s"
        assert "Copying keys" in completed_phases(*mirror)
        assert completed_phases("snapshot", "verify", str(backup)) == ["Verifying"]
        assert completed_phases("snapshot", "restore", str(backup), f"--data-dir={data}") == ["Restoring"]
        assert completed_phases("recover", f"--data-dir={data}", "--yes", "--force") == ["Recovering"]

        # Without the pause for a quick command, a phase that has outlived the first copy would show at once.
        code = PRELUDE + "from coord.cli.main import main; main(sys.argv[1:])"
        terminal = start([sys.executable, "-c", code, *mirror[:3], "--prefix=k", "--dest-prefix=c", "--interval=1ms"])
        terminal.wait_for("up to date, 5000 changes written")
        terminal.process.terminate()
        assert all(line.startswith("Revision") for line in terminal.end())
        assert b"Copying keys" in terminal.data
        assert b"Copying keys" not in terminal.data.partition(b"up to date, 5000")[2]

        # A chosen format keeps the reports of the first copy, for which the bar otherwise stands in.
        terminal = start([*COORD, *mirror[:3], "--prefix=k", "--dest-prefix=d", "--interval=1ms", "-w", "json"])
        terminal.wait_for('"written":5000')
        assert b'{"revision":0,' in terminal.data
