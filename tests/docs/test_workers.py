"""The programs of the page about workers print what the page says, on a real node."""

from __future__ import annotations

import sys

import pytest

from tests.docs.test_examples import all_forms, run
from tests.docs.test_jobs import example, printed_by

pytestmark = pytest.mark.slow
GREETS = example("python", "concurrency=4")
FAILS = example("python", "the mail server is busy")
HANGS = example("python", "time_limit=")
ASYNC = example("python", "await supervisor.main(")
PUT = example("sh", "coord queue put guests")


def test_the_first_worker_greets_a_guest_from_the_command_line(client_shell, tmp_path):
    (tmp_path / "greet.py").write_text(GREETS)
    client_shell.run(f"{sys.executable} -u greet.py >greeted 2>log &\n{PUT}")
    client_shell.run("until [ -s greeted ] || ! kill -0 $!; do sleep 0.1; done")
    assert client_shell.run("kill $!; wait $!; echo $?; cat greeted") == "0\nhello world\n"


@pytest.mark.parametrize(
    ("code", "logged", "printed"),
    [
        pytest.param(FAILS, "OSError: the mail server is busy", "sent at attempt 2\n", id="error"),
        pytest.param(HANGS, "time limit", "converted at attempt 2\n", id="time limit"),
    ],
)
def test_a_failure_is_logged_and_the_second_attempt_succeeds(code, logged, printed, access):
    ended = run([sys.executable, "-c", code], access)
    assert (ended.returncode, ended.stdout) == (0, printed)
    assert logged in ended.stderr


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("code", all_forms(ASYNC))
def test_the_small_program_runs(code, access):
    assert printed_by(code.replace("_sync(lazy=True)", "_sync()"), access) == "hello world\n"
