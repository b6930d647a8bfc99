"""`--expect-every`, and the unit that passes it."""

import subprocess

import pytest

from bench.launcher import free_port
from coord.cli.commands.backups.snapshot import expectation
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS, settings_of
from tests.backup_unit import UNIT, command_of_unit
from tests.cli.runners import clean_environ, run_here


@pytest.mark.parametrize("wrong", ["24", "0s", "-1h", "daily", "", "24h # daily"])
def test_the_interval_is_a_positive_duration(wrong, tmp_path):
    status, _, error = run_here(["snapshot", "save", str(tmp_path / "a"), f"--expect-every={wrong}"], clean_environ())
    assert status
    assert b"a duration such as 24h" in error


def test_a_pipe_is_never_reported_as_a_backup():
    status, _, error = run_here(["snapshot", "save", "-", "--expect-every=24h"], clean_environ())
    assert status
    assert b"name a file or URL" in error


def run_unit(tmp_path, failures, **backup_env):
    """Run the unit with a program that prints its arguments, and fails the first `failures` times."""
    program = tmp_path / "coord"
    program.write_text(f'printf "[%s]" "$@"; echo; echo >> tries; [ "$(wc -l < tries)" -gt {failures} ]')
    command = command_of_unit("/keys", f"sh {program}", BACKUP_URL="s3://a/b c/", **backup_env)
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    return ended.returncode, ended.stdout.splitlines()


SAVE = "[snapshot][save][s3://a/b c/][--keep=7][--profile=/keys/profile]"


@pytest.mark.parametrize(("interval", "flag"), [("", ""), ("24h", "[--expect-every=24h]")])
def test_the_unit_passes_the_flag_only_if_its_variable_is_set(interval, flag, tmp_path):
    assert run_unit(tmp_path, 0, BACKUP_EXPECT_EVERY=interval) == (0, [SAVE + flag])


@pytest.mark.parametrize(("failures", "status", "lines"), [(1, 0, 3), (2, 0, 5), (3, 1, 5)])
def test_the_unit_repeats_a_failed_save_twice(failures, status, lines, tmp_path):
    assert run_unit(tmp_path, failures) == (status, [SAVE, "pause 10", SAVE, "pause 20", SAVE][:lines])


def test_no_start_limit_lets_the_timer_skip_a_save():
    assert "\nStartLimit" not in UNIT.read_text()


@pytest.mark.parametrize("interval_s", [60, expectation.NEVER])
def test_a_report_that_reaches_no_node_only_warns_with_the_reason(interval_s, capsys):
    line = parse([f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=100ms"], GLOBAL_FLAGS)
    expectation.report_backup(settings_of(line, {}, has_profile=False), interval_s)
    warning = capsys.readouterr().err
    assert warning.startswith("Warning: the backup is saved, but ")
    assert "Connection refused" in warning
