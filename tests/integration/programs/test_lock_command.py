"""`coord lock` as a process: its command never outlives the lock, whatever happens to `coord lock`."""

# ruff: noqa: SIM117  # nested blocks show how the locks are nested

from __future__ import annotations

import os
import pty
import re
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import coord
from bench.launcher import until
from coord.client.sync.client import BlockingClient
from tests.cli.runners import clean_environ, run_here
from tests.integration.cluster import NodeProcess

pytestmark = pytest.mark.slow

WAIT_S = 20.0
TTL_S = 2
STUBBORN = "trap 'echo asked' TERM; echo $$; while :; do sleep 0.02; done"
POLITE = "trap 'echo ended; exit 3' TERM; trap 'exit 4' INT; trap 'exit 5' HUP; echo $$; while :; do sleep 0.02; done"

IN_TERMINAL = """
import os, sys
os.close(os.open(os.ttyname(0), os.O_RDWR))  # which makes it the session's
os.execv(sys.executable, [sys.executable, "-m", "coord", *sys.argv[1:]])
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    node = NodeProcess(tmp_path_factory.mktemp("lock"))
    try:
        node.start()
        yield node
        assert node.terminate() == 0
        node.log()
    finally:
        node.cleanup()


@pytest.fixture
def client(node: NodeProcess) -> Iterator[BlockingClient]:
    with coord.connect_sync(node.endpoint) as client:
        yield client


class Running:
    """`coord lock` in a process. When this context manager ends, neither `coord lock` nor its command is left."""

    def __init__(
        self, node: NodeProcess, *words: str, terminal: int | None = None, program: str = "", verb: str = "lock"
    ) -> None:
        environ = {**os.environ, "COORD_ENDPOINTS": node.endpoint}
        program = program or ("" if terminal is None else IN_TERMINAL)
        python = [sys.executable, "-c", program] if program else [sys.executable, "-m", "coord"]
        self.process = subprocess.Popen(
            [*python, verb, *words],
            stdin=subprocess.DEVNULL if terminal is None else terminal,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=environ,
            start_new_session=terminal is not None,
        )
        self.command = 0

    def __enter__(self) -> Running:
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.communicate()
        if self.command and is_there(self.command):
            os.kill(self.command, signal.SIGKILL)

    def line(self) -> str:
        assert self.process.stdout is not None
        return self.process.stdout.readline().strip()

    def begun(self) -> int:
        """Wait until the command has printed its number."""
        self.command = int(self.line())
        return self.command

    def ended(self) -> tuple[int, str]:
        """Wait until it ends. Return the exit status, and what it printed about its end."""
        _, stderr = self.process.communicate(timeout=WAIT_S)
        return self.process.returncode, stderr


def is_there(process: int) -> bool:
    try:
        os.kill(process, 0)
    except ProcessLookupError:
        return False
    return True


def is_asleep(process: int) -> bool:
    """Return whether the main thread sleeps through a fifth of a second."""
    status = Path(f"/proc/{process}/status")
    before = re.findall(r"(?:State|switches):.*", status.read_text())
    time.sleep(0.2)
    return "sleeping" in before[0] and before == re.findall(r"(?:State|switches):.*", status.read_text())


def command(script: str) -> Sequence[str]:
    return ("--", "sh", "-c", script)


def contenders(client: BlockingClient, name: str) -> list[bytes]:
    return [kv.key for kv in client.range(f"{name}/", prefix=True)]


def lock_line(name: str) -> list[str]:
    return [name, f"--ttl={TTL_S}"]


def test_the_command_gets_the_key_and_the_fencing_token(node: NodeProcess, client: BlockingClient) -> None:
    with Running(node, "env", *command('echo "$COORD_LOCK_KEY $COORD_LOCK_REV"; read line')) as running:
        key, token = running.line().split()
        assert key.startswith("env/")
        assert int(token) > 0
        assert running.ended() == (1, "")  # the status of `read`, which gets no input
    assert contenders(client, "env") == []


@pytest.mark.parametrize(("script", "status"), [("exit 0", 0), ("exit 7", 7), ("kill -9 $$", 137)])
def test_the_exit_status_is_the_commands(node: NodeProcess, script: str, status: int) -> None:
    with Running(node, "status", *command(script)) as running:
        assert running.ended() == (status, "")


@pytest.mark.parametrize(("number", "status"), [(signal.SIGTERM, 3), (signal.SIGINT, 4), (signal.SIGHUP, 5)])
def test_signals_are_passed_on(node: NodeProcess, client: BlockingClient, number: int, status: int) -> None:
    # A command cannot trap a signal that its process inherited as ignored, as `nohup` does.
    ours = signal.signal(number, signal.SIG_DFL)
    try:
        running = Running(node, "signals", *command(POLITE))
    finally:
        signal.signal(number, ours)
    with running:
        running.begun()
        running.process.send_signal(number)
        assert running.ended()[0] == status
    assert contenders(client, "signals") == []


def test_a_terminal_interrupts_the_command(node: NodeProcess) -> None:
    ours, theirs = pty.openpty()
    try:
        with Running(node, "terminal", *command(POLITE), terminal=theirs) as running:
            running.begun()
            os.write(ours, b"\x03")
            assert running.ended() == (4, "")
    finally:
        os.close(ours)
        os.close(theirs)


def test_the_command_ends_when_coord_lock_is_killed(node: NodeProcess, client: BlockingClient) -> None:
    with Running(node, *lock_line("killed"), *command(STUBBORN)) as first:
        process = first.begun()
        first.process.kill()
        with client.session() as session, session.lock("killed", wait=WAIT_S):
            assert not is_there(process)
        assert first.line() == "asked"


def test_the_command_ends_before_the_lease_when_coord_lock_is_stopped(
    node: NodeProcess, client: BlockingClient
) -> None:
    """While it is stopped, it cannot renew the lease or end its command. Its guardian process knows the deadline."""
    with Running(node, *lock_line("stopped"), *command(STUBBORN)) as first:
        process = first.begun()
        time.sleep(TTL_S)  # not the first lease's deadline, but one that a renewal has moved
        assert is_there(process)
        first.process.send_signal(signal.SIGSTOP)
        with client.session() as session, session.lock("stopped", wait=WAIT_S):
            assert not is_there(process)
        assert first.line() == "asked"
        first.process.send_signal(signal.SIGCONT)
        status, said = first.ended()
        assert status == 128 + signal.SIGKILL
        assert "lock 'stopped' is lost" in said


@pytest.mark.parametrize(("verb", "words"), [("lock", ["margin"]), ("elect", ["margin", "me"])])
def test_a_margin_lengthens_the_lease_and_the_time_to_stop(
    node: NodeProcess, client: BlockingClient, verb: str, words: list[str]
) -> None:
    script = "trap 'sleep 0.5; exit 3' TERM; echo $$; while :; do sleep 0.02; done"
    with Running(node, *words, "--ttl=3", "--margin=1m", *command(script), verb=verb) as running:
        running.begun()
        (key,) = contenders(client, "margin")
        assert client.lease_time_to_live(int(key.rpartition(b"/")[2], 16)).granted_ttl_s == 63
        client.delete(key)
        assert running.ended()[0] == 3


def test_the_command_ends_when_the_lock_is_lost(node: NodeProcess, client: BlockingClient) -> None:
    with Running(node, "lost", "--ttl=60", *command(POLITE)) as running:
        process = running.begun()
        (key,) = contenders(client, "lost")
        client.delete(key)
        began = time.monotonic()
        assert running.line() == "ended"
        assert time.monotonic() - began < WAIT_S, "it is told at once, not when the lease would have ended"
        status, said = running.ended()
        assert status == 3
        assert said.endswith("Error: lock 'lost' is lost: its key was deleted\n")
        assert not is_there(process)


def test_a_command_that_ended_well_when_the_lock_was_lost_is_no_success(
    node: NodeProcess, client: BlockingClient
) -> None:
    script = "trap 'exit 0' TERM; echo $$; while :; do sleep 0.02; done"
    with Running(node, *lock_line("late"), *command(script)) as running:
        running.begun()
        client.delete(contenders(client, "late")[0])
        assert running.ended()[0] == 1


def test_the_command_is_killed_with_its_guardian(node: NodeProcess) -> None:
    with Running(node, *lock_line("orphan"), *command(f"setsid sleep 60 & echo $!; {STUBBORN}")) as running:
        daemon = int(running.line())
        process = running.begun()
        found = subprocess.run(["ps", "-o", "ppid=", "-p", str(process)], capture_output=True, text=True, check=True)
        guardian = int(found.stdout)
        assert os.getpgid(guardian) not in (os.getpgid(running.process.pid), process)
        os.kill(guardian, signal.SIGKILL)
        status, said = running.ended()
        assert status == 1
        assert said.endswith('Error: killed "sh", because the coord process that supervised it has died\n')
        until(lambda: not is_there(process) and not is_there(daemon), WAIT_S, "the command is gone")


def test_without_a_command_it_is_held_until_a_signal(node: NodeProcess, client: BlockingClient) -> None:
    for number in (signal.SIGINT, signal.SIGTERM):
        with Running(node, "held") as running:
            key = running.line()
            assert contenders(client, "held") == [key.encode()]
            running.process.send_signal(number)
            assert running.ended() == (0, "")
            assert contenders(client, "held") == []


def test_an_interrupted_waiter_leaves_no_key(node: NodeProcess, client: BlockingClient) -> None:
    with client.session() as session, session.lock("busy") as lock:
        with Running(node, "busy", *command("echo never")) as running:
            until(lambda: len(contenders(client, "busy")) == 2, WAIT_S, "it waits")
            running.process.send_signal(signal.SIGTERM)
            status, said = running.ended()
            assert (status, said.splitlines()[0]) == (1, "Error: context canceled")
            assert contenders(client, "busy") == [lock.key]


def test_without_waiting_the_error_names_the_holder(node: NodeProcess, client: BlockingClient) -> None:
    with client.session() as session, session.lock("taken", value=b"host 7"):
        with Running(node, "taken", "--wait=0", *command("echo never")) as running:
            status, said = running.ended()
            assert status == 1
            assert said.startswith("Error: lock 'taken' was not acquired within 0 s: it is held under the key taken/")
            assert " with the value b'host 7'; its holder is " in said


@pytest.mark.nightly
def test_a_signal_that_comes_before_the_command_is_passed_on_too(
    node: NodeProcess, client: BlockingClient, tmp_path: Path
) -> None:
    """Whenever the signal comes, the lock is released only after the command has ended, if it was started at all."""
    marks = tmp_path / "marks"
    marks.touch()
    script = f"echo $$ >> {marks}; trap 'exit 3' TERM; while :; do sleep 0.02; done"
    for number in range(12):
        with Running(node, "early", *command(script)) as running:
            until(lambda: contenders(client, "early"), WAIT_S, "it has the lock")
            time.sleep(0.006 * number)
            running.process.send_signal(signal.SIGTERM)
            status, _ = running.ended()
            # 143: the signal came before the shell had set its trap. 1: no command was started.
            assert status in (3, 143, 1)
            assert not any(is_there(int(line)) for line in marks.read_text().split())
    assert contenders(client, "early") == []


AS_FIRST_PROCESS = """
import ctypes, os, sys
assert ctypes.CDLL(None).prctl(36, 1, 0, 0, 0) == 0  # PR_SET_CHILD_SUBREAPER: orphans come to this process
os.execv(sys.executable, [sys.executable, "-m", "coord", *sys.argv[1:]])
"""


def test_as_a_containers_first_process_it_leaves_no_zombies_and_ends_with_its_command(
    node: NodeProcess, client: BlockingClient
) -> None:
    script = "for i in 1 2 3; do (true & true) & wait; done; (sleep 0.1 &); setsid sleep 0.1 & echo $$; sleep 1; exit 7"
    with Running(node, "first", *command(script), program=AS_FIRST_PROCESS) as running:
        running.begun()
        time.sleep(0.5)
        children = Path(f"/proc/{running.process.pid}/task/{running.process.pid}/children").read_text().split()
        assert len(children) == 1  # the guardian
        assert running.ended() == (7, "")
    assert contenders(client, "first") == []


AS_ON_MACOS = """#!{python}
import os, runpy, sys
del os.waitid, sys.argv[:3]
sys.modules["ctypes"] = None
runpy.run_path(sys.argv[0], run_name="__main__")
"""
ASKS = """
import signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
print(input(), open("/dev/tty").readline().strip(), flush=True)
for _ in range(2):
    signal.sigwait([signal.SIGINT])
    print("twice" if signal.sigtimedwait([signal.SIGINT], 0.2) else "once", flush=True)
"""


@pytest.mark.parametrize("how", ["plain", "own group", "macOS"])
def test_prompts_work_and_each_interrupt_arrives_once(node: NodeProcess, tmp_path: Path, how: str) -> None:
    program = ""
    script = "import os; os.setpgid(0, 0)" * (how == "own group") + ASKS
    if how == "macOS":
        python = tmp_path / "python"
        python.write_text(AS_ON_MACOS.format(python=sys.executable))
        python.chmod(0o755)
        program = IN_TERMINAL.partition("os.execv")[0]
        program += f"sys.executable = {str(python)!r}; from coord.cli.main import main; sys.exit(main())"
    ours, theirs = pty.openpty()
    try:
        with Running(node, "prompt", "--", sys.executable, "-c", script, terminal=theirs, program=program) as running:
            os.write(ours, b"yes\nno\n")
            assert running.line() == "yes no"
            running.process.send_signal(signal.SIGINT)
            assert running.line() == "once"
            # A Ctrl-C that comes while the main thread is awake has no known sender. So that thread must not poll.
            until(lambda: is_asleep(running.process.pid), WAIT_S, "coord lock waits for the next signal")
            os.write(ours, b"\x03")
            assert running.line() == "once"
            assert running.ended() == (0, "")
    finally:
        os.close(ours)
        os.close(theirs)


@pytest.mark.parametrize("how", ["plain", "terminal", "no command"])
def test_a_signal_that_another_thread_takes_has_its_effect(node: NodeProcess, how: str) -> None:
    """Any thread may take the signal of a stopped process, as after Ctrl-Z and `kill %1`."""
    words, status = ((), 0) if how == "no command" else (command(POLITE), 3)
    ours, theirs = pty.openpty()
    try:
        with Running(node, "thread", *words, terminal=theirs if how == "terminal" else None) as running:
            assert running.line()
            pid = running.process.pid
            until(lambda: is_asleep(pid), WAIT_S, "coord lock waits")
            other = min({int(task.name) for task in Path(f"/proc/{pid}/task").iterdir()} - {pid})
            os.kill(other, signal.SIGTERM)  # Linux prefers the thread that is named
            assert running.ended()[0] == status
    finally:
        os.close(ours)
        os.close(theirs)


@pytest.mark.parametrize(
    ("flag", "output"), [("", b"a\nb\nc\n"), ("--stdin=false", b"c\n"), ("--user=reads-a-password", b"b\nc\n")]
)
def test_the_command_gets_open_files_and_the_input(node: NodeProcess, flag: str, output: bytes) -> None:
    script = f'printf "a\\nb\\n" | "$0" -m coord lock files {flag} -- cat - <(echo c)'
    environ = clean_environ(COORD_ENDPOINTS=node.endpoint)
    assert (
        subprocess.check_output(["bash", "-c", script, sys.executable], env=environ, start_new_session=True) == output
    )


@pytest.mark.parametrize(("how", "status"), [("ends", 0), ("lost", 1), ("interrupted", 130)])
def test_a_leftover_keeps_the_lock_and_is_named(
    node: NodeProcess, client: BlockingClient, how: str, status: int
) -> None:
    # Unlike a shell, Python starts its background process without ignoring Ctrl-C.
    script = "import subprocess; print(subprocess.Popen(['sleep', '600']).pid)"
    ours, theirs = pty.openpty()
    try:
        with Running(node, "leftover", "--ttl=60", "--", sys.executable, "-c", script, terminal=theirs) as running:
            leftover = running.begun()
            assert running.process.stderr.readline().endswith(f"still waiting for sleep[{leftover}]\n")
            (key,) = contenders(client, "leftover")
            if how == "ends":
                os.kill(leftover, signal.SIGTERM)
            elif how == "lost":
                client.delete(key)
            else:
                os.write(ours, b"\x03")
            assert running.ended()[0] == status
            assert not is_there(leftover)
    finally:
        os.close(ours)
        os.close(theirs)


def test_leftovers_are_ended_under_elect_and_register(node: NodeProcess) -> None:
    words = "abandoned", "h:1", "--ttl=60", *command("sleep 600 &")
    with Running(node, *words, verb="elect") as leader, Running(node, "api2", *words[1:], verb="register") as instance:
        for status, said in (leader.ended(), instance.ended()):
            assert status == 0
            assert "coord has terminated these processes: sleep[" in said


def test_only_a_taken_lock_gives_the_conflict_status(node: NodeProcess, client: BlockingClient) -> None:
    with client.session(60) as session, session.lock("conflict"):
        for wait, status in (("0", 75), ("0.1s", 0)):
            words = ["lock", "conflict", f"--wait={wait}", f"--conflict-exit-code={status}", "false"]
            # A node that stalls for a second is an outage, which rightly gives 1.
            tries = (run_here(words, clean_environ(COORD_ENDPOINTS=node.endpoint)) for _ in range(2))
            assert (status, b"", b"") in tries
        with Running(node, "conflict", "--wait=5s", "-E75", "--ttl=60", "--command-timeout=1s", "true") as running:
            until(lambda: len(contenders(client, "conflict")) == 2, WAIT_S, "it waits")
            node.send(signal.SIGSTOP)
            try:
                assert running.ended()[0] == 1
            finally:
                node.send(signal.SIGCONT)


def test_the_command_of_a_leader_ends_with_the_leadership(node: NodeProcess, client: BlockingClient) -> None:
    with Running(node, "leader", "me", "--ttl=60", *command(POLITE), verb="elect") as running:
        running.begun()
        client.delete(contenders(client, "leader")[0])
        status, said = running.ended()
        assert status == 3
        assert said.endswith("is lost: its key was deleted\n")


def test_the_command_of_an_instance_outlives_its_lease(node: NodeProcess, client: BlockingClient) -> None:
    with Running(node, "api", "h:1", f"--ttl={TTL_S}", *command(POLITE), verb="register") as running:
        process = running.begun()
        (key,) = until(lambda: contenders(client, "api"), WAIT_S)
        client.lease_revoke(int(key.rpartition(b"/")[2], 16))
        time.sleep(TTL_S)
        until(lambda: contenders(client, "api"), WAIT_S)
        assert is_there(process)
        running.process.terminate()
        assert running.ended()[0] == 3
    assert contenders(client, "api") == []


def test_an_instance_is_removed_before_its_command_gets_sigterm(node: NodeProcess, client: BlockingClient) -> None:
    with Running(node, "drained", "h:1", "--drain=1h", *command(POLITE), verb="register") as running:
        running.begun()
        assert running.process.stderr.readline().startswith("registered")
        running.process.terminate()
        until(lambda: not contenders(client, "drained"), WAIT_S)
        running.process.terminate()
        running.process.send_signal(signal.SIGHUP)
        assert running.process.wait(WAIT_S) == 5, "the wait ends with the command"
        assert running.line() == "", "the command has got SIGTERM"


def test_without_drain_the_command_of_an_instance_gets_sigterm_at_once(
    node: NodeProcess, client: BlockingClient
) -> None:
    lingers = "trap 'echo term' TERM; echo begun; while :; do sleep 0.05; done"
    with Running(node, "undrained", "h:1", *command(lingers), verb="register") as running:
        assert running.line() == "begun"
        until(lambda: contenders(client, "undrained"), WAIT_S)
        running.process.terminate()
        assert running.line() == "term"
        assert contenders(client, "undrained"), "it is registered until the command ends"
        running.process.send_signal(signal.SIGHUP)
        running.process.wait(WAIT_S)


def test_a_script_without_an_interpreter_line_logs_through_a_fifo(node: NodeProcess, tmp_path: Path) -> None:
    script = tmp_path / "job"
    script.write_text('mkfifo "$0.fifo"; (sleep 0.2; cat) <"$0.fifo" & echo "$1" >"$0.fifo"\n')
    script.chmod(0o755)
    with Running(node, "fifo", "--ttl=60", "--", str(script), "a b") as running:
        assert running.line() == "a b"
        assert running.ended()[0] == 0


def test_a_command_does_not_silently_replace_a_forgotten_argument(node: NodeProcess, tmp_path: Path) -> None:
    template = tmp_path / "template"
    script = tmp_path / "reload"
    template.write_text("new")
    script.write_text("old")
    words = ["render", str(template), "--once", "--", str(script)]
    assert b"a template and an output file" in run_here(words, clean_environ(COORD_ENDPOINTS=node.endpoint))[2]
    assert script.read_text() == "old"
    with Running(node, "forgotten", "--ttl=60", "--", "true", verb="elect") as running:
        running.line()
        running.process.terminate()
        assert "is treated as an argument" in running.ended()[1]


@pytest.mark.parametrize(
    ("held", "admitted"),
    [
        ([("lock",)], []),
        ([("write_lock",)], []),
        ([("read_lock",), ("read_lock",)], ["--shared"]),
        ([("semaphore", 2)], ["--permits=2", "--permits=3"]),
        ([("semaphore", 2), ("semaphore", 2)], []),
        ([("semaphore", 3), ("semaphore", 3)], ["--permits=3"]),
    ],
)
def test_readers_and_permits_are_those_of_python(
    node: NodeProcess, client: BlockingClient, held: list[tuple[Any, ...]], admitted: list[str]
) -> None:
    client.set_cluster_version()
    kinds = ["--shared=false", "--shared", "--permits=1", "--permits=2", "--permits=3"]
    with ExitStack() as stack:
        for method, *permits in held:
            session = stack.enter_context(client.session(60))
            stack.enter_context(getattr(session, method)("kinds", *permits))
        ended = {}
        for kind in kinds:
            words = ["lock", "kinds", kind, "--wait=0", "-E75", "--command-timeout=60s", "--", "true"]
            if kind in admitted:
                with Running(node, *words[1:]) as running:
                    ended[kind] = running.ended()[0]
            else:  # No command starts, so this needs no process of its own.
                ended[kind] = run_here(words, clean_environ(COORD_ENDPOINTS=node.endpoint))[0]
    assert ended == {kind: 0 if kind in admitted else 75 for kind in kinds}


@pytest.mark.parametrize("kind", ["--shared", "--permits=2"])
def test_one_of_several_holders_waits_and_is_guarded_as_a_single_one_is(
    node: NodeProcess, client: BlockingClient, kind: str
) -> None:
    script = f'echo "$COORD_LOCK_KEY $COORD_LOCK_REV"; {POLITE}'
    client.set_cluster_version()
    with ExitStack() as writing:
        writer = writing.enter_context(client.lock("several"))
        with Running(node, "several", kind, "--ttl=60", "--wait=60s", *command(script)) as running:
            until(lambda: len(contenders(client, "several")) == 2, WAIT_S, "the command's key")
            writing.close()
            key, token = running.line().split()
            process = running.begun()
            assert client.get(key).create_revision == int(token) > writer.fence
            with pytest.raises(coord.errors.LockTaken), client.write_lock("several", wait=0):
                pass
            client.delete(key)
            assert running.line() == "ended"
            status, said = running.ended()
            assert status == 3
            assert said.endswith("'several' is lost: its key was deleted\n")
            assert not is_there(process)
