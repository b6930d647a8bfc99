"""`coord queue put`, `coord queue work` and `coord once --time-limit`, as a team with a namespace runs them."""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path
from random import Random

import pytest

import coord
from bench.launcher import until
from coord.cli.guardian import process as guardian
from tests.cli.runners import SOURCE, clean_environ, node, run_here
from tests.lifecycle.processes import family_of

pytestmark = pytest.mark.slow
WAIT_S = 60
NUMBERS = count()
LINGERS = "echo $$ > new; mv new pid; exec sleep 600"


@pytest.fixture(scope="module")
def profiles(tmp_path_factory):
    directory = tmp_path_factory.mktemp("profiles")
    with node(directory / "n1") as server:
        users = [f"user add {name} --namespace shop/ --save-profile {directory}/{name}" for name in ("shop", "other")]
        for line in ("user add root:secret", *users, "auth enable"):
            environ = clean_environ(COORD_ENDPOINTS=server.endpoint)
            assert not run_here([*line.split(), "--command-timeout=60s"], environ)[0]
        yield directory


class Team(ExitStack):
    """Has a queue and a directory of its own."""

    def __init__(self, profiles, directory):
        super().__init__()
        self.directory = directory
        self.name = f"q{next(NUMBERS)}"
        (directory / "profile").write_text((profiles / "shop").read_text())
        self.environ = clean_environ(
            COORD_PROFILE=str(directory / "profile"), COORD_COMMAND_TIMEOUT="60s", PYTHONPATH=str(SOURCE)
        )
        self.client = self.enter_context(coord.connect_sync(profile=profiles / "shop", timeout=WAIT_S))
        self.queue = self.client.queue(self.name)

    def say(self, line, stdin=b"", status=0):
        found, out, err = run_here(["queue", *shlex.split(line.replace("QUEUE", self.name))], self.environ, stdin)
        assert found == status, err
        return (out + err).decode()

    def work(self, flags, *command, program=("-m", "coord")):
        flags += " --ttl=60" * ("--ttl" not in flags)
        words = [sys.executable, *program, "queue", "work", self.name, *flags.split(), "--", *command]
        with (self.directory / "log").open("ab") as log:
            worker = subprocess.Popen(words, cwd=self.directory, env=self.environ, stdout=log, stderr=log)
        self.enter_context(worker)
        self.callback(worker.kill)
        return worker

    def read(self, name):
        until((self.directory / name).exists, WAIT_S, name)
        return (self.directory / name).read_text()

    def wait_until_empty(self):
        until(lambda: not ((counts := self.queue.counts()).waiting + counts.running + counts.delayed), WAIT_S)

    def next_attempt(self):
        with self.client.session() as session, self.queue.claim(session, wait=WAIT_S) as item:
            return item.attempt


@pytest.fixture
def team(profiles, tmp_path):
    with Team(profiles, tmp_path) as made:
        yield made


def is_running(pid):
    state = subprocess.run(["ps", "-o", "stat=", "-p", str(pid).strip()], capture_output=True, check=False).stdout
    return state.strip()[:1] not in (b"", b"Z")


def test_put_takes_standard_input_or_an_argument(team):
    assert team.say("put QUEUE", b"\0\xff\n") == "OK\n"
    for line in ("'two words'", "''", "later --delay 1h"):
        team.say(f"put QUEUE {line}")
    team.say("put QUEUE", b"0123456789abcdef")
    assert [team.queue.get(WAIT_S) for _ in range(4)] == [b"\0\xff\n", b"two words", b"", b"0123456789abcdef"]
    assert team.queue.counts().delayed == 1


def test_items_are_put_once_listed_and_removed(team, monkeypatch):
    monkeypatch.setattr("coord.cli.commands.locks.queues._PAGE_ITEMS", 1)
    assert "has no items" in team.say("list QUEUE")
    assert team.say("put QUEUE a --id 'x\x1b[2J' --delay 1h") == "OK\n"
    assert team.say("put QUEUE b --id 'x\x1b[2J'").startswith("Nothing was put")
    assert json.loads(team.say("put QUEUE b --id 'x\x1b[2J' -w json"))["put"] == 0
    team.say("put QUEUE c")
    plain, named = team.say("list QUEUE").splitlines()
    assert (plain[16:], named) == ('  waiting  attempts: 0  "c"', 'x\\x1b[2J  delayed  attempts: 0  "a"')
    listed = json.loads(team.say("list QUEUE -w json"))
    assert (listed["count"], listed["items"][1]) == (
        2,
        {"id": "x\x1b[2J", "value": "YQ==", "state": "delayed", "attempts": 0},
    )
    assert [team.say(f"remove QUEUE {one}") for one in (plain[:16], "'x\x1b[2J'")] == ["OK\n"] * 2
    assert "nothing was removed" in team.say(f"remove QUEUE {plain[:16]}", status=1)


def test_the_command_in_the_refusal_adopts_old_items(team):
    team.client.put(f"{team.name}/{'7' * 16}", b"old")
    with pytest.raises(coord.errors.FailedPrecondition) as refusal:
        team.queue.get(WAIT_S)
    assert team.say(str(refusal.value).partition("run: coord queue ")[2]) == "OK\n"
    assert team.queue.get(WAIT_S) == b"old"
    team.client.put_many({f"{team.name}~coord-queue": b"no-old-ids", f"{team.name}/{'8' * 16}": b"put back"})
    assert "1 of the given ids have no key" in team.say(f"adopt QUEUE {'8' * 16} {'9' * 16}", status=1)
    assert team.queue.get(WAIT_S) == b"put back"


def test_an_item_that_looks_like_an_id_is_queued(team):
    assert team.say("put QUEUE 4000123412341234") == "OK\n"
    assert team.queue.get(timeout=WAIT_S) == b"4000123412341234"


@pytest.mark.parametrize(
    ("line", "said", "status"),
    [
        ("put", "the name of the queue is missing", 128),
        ("put QUEUE a --id ''", "not a valid item id", 128),
        ("list", "list needs exactly one argument", 128),
        ("remove QUEUE", "remove needs a queue name and an item id", 128),
        ("adopt", "adopt needs the name of a queue", 128),
        ("adopt QUEUE remind-17", "is not the id of an old item", 128),
        ("put '' a", "the name of the queue is missing", 128),
        ("put QUEUE", "standard input is empty", 128),
        ("put QUEUE a b", "put quotes around", 128),
        ("put QUEUE a --delay 31d", "30 days", 128),
        ("put QUEUE --all", "unknown flag", 1),
        ("work QUEUE", "one queue name, followed by -- and the command", 128),
        ("work QUEUE more -- true", "give one name", 128),
        ("work QUEUE -- no-such-command", "not found in $PATH", 1),
        ("work QUEUE --concurrency 0 -- true", "--concurrency must be between 1 and 100", 128),
        ("work QUEUE --concurrency 101 -- true", "--concurrency must be between 1 and 100", 128),
        ("work QUEUE --retry-delays 1s,x -- true", "--retry-delays: ", 128),
        ("work QUEUE --time-limit 0s -- true", "--time-limit must be longer than 0s", 128),
        ("work QUEUE --attempts 0 -- true", "attempts must be at least 1", 128),
    ],
)
def test_a_mistake_is_named(team, line, said, status):
    assert said in team.say(line, status=status)


def test_commands_run_side_by_side_and_get_their_items_whole(team):
    items = {Random(1).randbytes(1_000_000), b"$(touch forged); `touch forged`\n", b""}
    for item in items:
        team.queue.put(item)
    script = "cat > item.$COORD_LOCK_REV; until [ $(ls item.* | wc -l) = 3 ]; do sleep 0.1; done"
    worker = team.work("--concurrency=3", "sh", "-c", script)
    team.wait_until_empty()
    assert {path.read_bytes() for path in team.directory.glob("item.*")} == items
    worker.terminate()
    assert (worker.wait(WAIT_S), team.read("log")) == (0, "")
    assert not (team.directory / "forged").exists()


def test_a_status_and_a_signal_use_attempts_and_input_need_not_be_read(team):
    team.queue.put(bytes(500_000))
    team.work("--attempts=2 --retry-delays=0s", "sh", "-c", "[ $COORD_QUEUE_ATTEMPT = 1 ] && exit 3; kill -KILL $$")
    (item,) = until(team.queue.list_set_aside, WAIT_S)
    assert item.attempts == 2
    assert "SIGKILL" in item.error
    assert "has failed: Command 'sh' returned non-zero exit status 3.\n" in team.read("log")
    assert "Traceback" not in team.read("log")


def test_the_command_has_the_fence_and_ends_with_it(team):
    team.queue.put(b"")
    team.work("--attempts=1", "sh", "-c", f"echo $COORD_LOCK_KEY $COORD_LOCK_REV > fence; {LINGERS}")
    pid = team.read("pid")
    key, token = team.read("fence").split()
    assert team.client.get(key).create_revision == int(token)
    team.client.delete(key)
    until(lambda: not is_running(pid), WAIT_S)


def test_the_command_ends_at_its_time_limit_which_uses_an_attempt(team):
    team.queue.put(b"")
    worker = team.work("--attempts=1 --time-limit=1s --grace=1h", "sleep", "600")
    (item,) = until(team.queue.list_set_aside, WAIT_S)
    assert "time limit" in item.error
    until(lambda: family_of(worker.pid) == {worker.pid}, WAIT_S)


def test_the_time_limit_covers_what_the_command_leaves_behind(team):
    team.queue.put(b"")
    team.work("--attempts=1 --time-limit=1s", "sh", "-c", "sleep 600 &")
    (item,) = until(team.queue.list_set_aside, WAIT_S)
    assert "time limit" in item.error


def test_the_time_limit_does_not_replace_the_failure_of_a_command(team):
    team.queue.put(b"")
    team.work("--attempts=1 --time-limit=1.5s", "sh", "-c", "sleep 2 & exit 3")
    (item,) = until(team.queue.list_set_aside, WAIT_S)
    assert "exit status 3" in item.error


def test_an_item_is_held_until_the_leftovers_have_ended(team):
    team.queue.put(b"")
    team.work("--attempts=1", "sh", "-c", "(sleep 3.5; touch uploaded) &")
    team.wait_until_empty()
    assert (team.directory / "uploaded").exists()
    assert team.queue.list_set_aside() == []
    assert "the command has exited, but coord is still waiting for sh[" in team.read("log")


def test_a_stop_that_cuts_a_leftover_short_returns_the_item(team):
    team.queue.put(b"")
    worker = team.work("--grace=0s", "bash", "-c", "exec > >(exec sleep 600)")
    until(lambda: "coord is still waiting for" in team.read("log"), WAIT_S)
    worker.terminate()
    assert worker.wait(WAIT_S) == 0
    assert team.next_attempt() == 1


def test_a_failure_names_its_item_and_its_record_ends_with_the_error_output_as_plain_text(team):
    output = Random(1).randbytes(3_000_000) + "\n\x1b]0;title\a\x1b[1;31mdisk\x1b[0m\0is\r\nfull: ü\n".encode()
    team.queue.put(b"")
    (team.directory / "output").write_bytes(output)
    team.work("--attempts=1", "sh", "-c", "cat output >&2; exit 3")
    (item,) = until(team.queue.list_set_aside, WAIT_S)
    assert "exit status 3: " in item.error
    assert item.error.endswith(" disk is full: ü")
    assert item.error.isprintable()
    assert len(item.error.encode()) <= 300
    log = (team.directory / "log").read_bytes()
    assert log.startswith(output + f"Warning: the work on item {item.id} of queue '{team.name}' has failed".encode())


def test_the_record_of_a_time_limit_has_the_error_output_too(team):
    team.queue.put(b"")
    team.work("--attempts=1 --time-limit=3s", "sh", "-c", "trap '' TERM; echo connecting >&2; exec sleep 600")
    (item,) = until(team.queue.list_set_aside, WAIT_S)
    assert item.error.endswith("time limit of 3 s: connecting")


def test_a_daemon_with_the_error_pipe_holds_no_item_and_can_write_after_the_worker_has_gone(team):
    team.queue.put(b"")
    daemon = "for _ in $(seq 600); do [ -e go ] && break; sleep 0.1; done; echo later >&2"
    worker = team.work("--attempts=1", "sh", "-c", f"setsid sh -c '{daemon}' & echo why >&2; exit 3")
    (item,) = until(team.queue.list_set_aside, WAIT_S / 2)
    assert item.error.endswith("exit status 3: why")
    worker.terminate()
    assert worker.wait(WAIT_S) == 0
    (team.directory / "go").touch()
    until(lambda: "later\n" in team.read("log"), WAIT_S / 2)


def test_what_a_leftover_writes_later_stays_out_of_the_record(team):
    team.queue.put(b"")
    leftover = "until grep -q waiting log; do sleep 0.1; done; echo noise >&2"
    team.work("--attempts=1", "sh", "-c", f"({leftover}) & echo why >&2; exit 3")
    (item,) = until(team.queue.list_set_aside, WAIT_S)
    assert item.error.endswith("exit status 3: why")


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(
    "script", [LINGERS, f"trap 'exit 0' TERM; ({LINGERS}) & wait", f"({LINGERS}) &"], ids=["dies", "exits", "leftover"]
)
def test_a_stop_that_signals_all_processes_returns_the_item_and_costs_no_attempt(team, script):
    team.queue.put(b"")
    worker = team.work("", "sh", "-c", f"echo $PPID > guardian; {script}")
    team.read("pid")
    first = [worker.pid, int(team.read("guardian"))]
    for pid in [*first, *family_of(worker.pid) - set(first)]:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGTERM)
    assert worker.wait(WAIT_S) == 0
    assert team.next_attempt() == 1


def test_the_command_ends_when_the_worker_is_killed(team):
    team.queue.put(b"")
    worker = team.work("--ttl=20", "sh", "-c", f"trap '' TERM; {LINGERS}")
    pid = team.read("pid")
    worker.kill()
    until(lambda: not is_running(pid), WAIT_S)


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_a_stop_lets_a_command_finish(team, number):
    team.queue.put(f"kill -{number} $(ps -o ppid= -p $PPID); sleep 0.5; touch finished".encode())
    assert team.work("--grace=1h", "sh").wait(WAIT_S) == 0
    assert (team.directory / "finished").exists()
    team.wait_until_empty()


def test_after_the_grace_period_the_command_ends_before_its_worker_and_costs_no_attempt(team):
    team.queue.put(b"")
    worker = team.work("--grace=0s --ttl=20", "sh", "-c", f"trap '' TERM; {LINGERS}")
    pid = team.read("pid")
    worker.terminate()
    assert worker.wait(WAIT_S) == 0
    assert not is_running(pid)
    assert team.next_attempt() == 1


def test_a_command_that_cannot_start_ends_the_worker_and_costs_no_attempt(team):
    script = team.directory / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    team.queue.put(b"")
    assert team.work("", "./script").wait(WAIT_S) == 1
    assert team.read("log") == 'Error: exec: "./script": no such file or directory\n'
    assert team.next_attempt() == 1


def test_a_guardian_that_is_removed_ends_the_worker_and_costs_no_attempt(team):
    (copy := team.directory / "guardian.py").write_text(Path(guardian.__file__).read_text())
    program = f"import coord.cli.guardian.process as one; one.__file__ = {str(copy)!r}; import coord.__main__"
    team.queue.put(b"rm guardian.py; touch started; until grep -q guardian.py log; do sleep 0.05; done; touch finished")
    worker = team.work("--concurrency=3 --attempts=1 --grace=1h", "sh", program=("-c", program))
    team.read("started")
    for _ in range(5):
        team.queue.put(b"")
    assert worker.wait(WAIT_S) == 1
    assert 'Error: "sh" was not run, because the coord process that supervises it could not start' in team.read("log")
    assert (team.directory / "finished").exists()
    assert team.queue.counts().waiting == 5
    assert [team.next_attempt() for _ in range(5)] == [1] * 5


@pytest.mark.parametrize(
    "line",
    ["lock NAME", "elect NAME me", "register NAME 127.0.0.1:80", "once NAME --id=a", "once NAME --id=a --at-most-once"],
)
def test_other_commands_name_a_guardian_that_cannot_start_and_leave_the_work_to_the_next(team, line, monkeypatch):
    words = [*line.replace("NAME", team.name).split(), "--ttl=60", "--", "touch", str(team.directory / "ran")]
    with monkeypatch.context() as patch:
        patch.setattr(guardian, "__file__", str(team.directory / "gone.py"))
        status, _, said = run_here(words, team.environ)
    assert (status, b'Error: "touch" was not run' in said) == (1, True)
    assert not (team.directory / "ran").exists()
    assert run_here(words, team.environ)[0] == 0
    assert (team.directory / "ran").exists()
    if line.startswith("once"):
        runs = [(run.status, run.error) for run in team.client.runs(team.name)]
        assert runs == [("succeeded", ""), ("failed", "not started")]


def test_the_worker_outlasts_a_broken_profile_and_goes_on_as_another_user(team, profiles):
    team.queue.put(b"touch first")
    worker = team.work("", "sh")
    team.read("first")
    (team.directory / "profile").write_text("endpoints = [")
    until(lambda: "keeps using the last valid version" in team.read("log"), WAIT_S)
    (team.directory / "profile").write_text((profiles / "other").read_text())
    with coord.connect_sync(profile=profiles / "other", timeout=WAIT_S) as other:
        until(lambda: any(one.program.startswith("coord") for one in other.client_list(user="other").clients), WAIT_S)
    team.queue.put(b"touch second")
    team.read("second")
    assert worker.poll() is None


def test_once_ends_its_command_at_the_time_limit_and_the_next_caller_runs_it(team):
    def once(limit, *command):
        words = [sys.executable, "-m", "coord", "once", team.name, "--id=a", "--ttl=20", f"--time-limit={limit}", "--"]
        done = subprocess.run([*words, *command], env=team.environ, capture_output=True, timeout=WAIT_S, check=False)
        return done.returncode, (done.stdout + done.stderr).decode()

    status, said = once("0.2s", "sleep", "600")
    assert status == 124
    assert said.endswith("Error: the command has failed: the work exceeded its time limit of 0.2 s\n")
    assert once("1h", "echo", "ran") == (0, "ran\n")
    runs = [(run.status, run.error) for run in team.client.runs(team.name)]
    assert runs == [("succeeded", ""), ("failed", "TimeLimitExceeded")]
    team.name += "-leftover"
    assert once("0.5s", "sh", "-c", "sleep 600 &")[0] == 124
    assert once("1h", "sh", "-c", "kill $PPID")[0] == 143
    status, said = once("1h", "sh", "-c", "(sleep 3.5; echo uploaded) &")
    assert (status, said.splitlines()[0]) == (0, "uploaded")
    assert [run.error for run in team.client.runs(team.name)] == ["", "SIGTERM", "TimeLimitExceeded"]
    status, _, said = run_here(["once", "j", "--id=a", "--time-limit=0s", "--", "true"], team.environ)
    assert (status, b"must be longer than 0s" in said) == (128, True)
