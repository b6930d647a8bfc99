"""`--expect-every`, and the unit that passes it."""

import os
import re
import subprocess
import sys
import textwrap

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
    assert b"save to a file or URL" in error


def run_unit(tmp_path, failures, then="echo saved", **backup_env):
    """Run the unit with a program that logs its arguments, fails the first `failures` times, and else runs `then`."""
    program = tmp_path / "coord"
    count = f'echo >> tries; [ "$(wc -l < tries)" -gt {failures} ] || exit 1'
    program.write_text(f'printf "[%s]" "$@" >&2; echo >&2; {count}; {then}')
    command = command_of_unit("/keys", f"sh {program}", BACKUP_URL="s3://a/b c/", **backup_env)
    ended = subprocess.run(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False
    )
    return ended.returncode, ended.stdout.splitlines()


SAVE = "[snapshot][save][s3://a/b c/][--keep=7][--profile=/keys/profile]"


@pytest.mark.parametrize(("interval", "flag"), [("", ""), ("24h", "[--expect-every=24h]")])
def test_the_unit_passes_the_flag_only_if_its_variable_is_set(interval, flag, tmp_path):
    assert run_unit(tmp_path, 0, BACKUP_EXPECT_EVERY=interval) == (0, [SAVE + flag, "saved"])


@pytest.mark.parametrize(("failures", "status", "lines"), [(1, 0, 3), (2, 0, 5), (3, 1, 5)])
def test_the_unit_repeats_a_failed_save_twice(failures, status, lines, tmp_path):
    tries = [SAVE, "pause 10", SAVE, "pause 20", SAVE][:lines]
    assert run_unit(tmp_path, failures) == (status, tries if status else [*tries, "saved"])


@pytest.mark.parametrize("failures", [0, 1])
def test_the_unit_fails_at_once_if_only_the_pruning_fails(failures, tmp_path):
    status, lines = run_unit(tmp_path, failures, then="echo saved; echo denied >&2; exit 4")
    assert (status, lines) == (4, [SAVE, "pause 10"] * failures + [SAVE, "denied", "saved"])


@pytest.mark.parametrize(
    ("program", "status", "output"),
    [
        ('echo "$@"', 0, "snapshot save URL --keep=7\n"),
        ("echo saved; exit 1", 90, "saved\n"),
        ("echo denied >&2; exit 2", 2, ""),
        ("kill -9 $$", 137, ""),
        ("trap 'exit 5' TERM; sleep 0.2; kill $PPID; for _ in 1 2 3 4 5 6 7 8 9; do sleep 0.1; done", 5, ""),
    ],
)
def test_the_cronjob_is_not_retried_if_only_the_pruning_fails(program, status, output, tmp_path):
    template = (UNIT.parent / "chart/templates/bucket.yaml").read_text()
    assert "{action: FailJob, onExitCodes: {containerName: coord, operator: In, values: [90]}}" in template
    script = textwrap.dedent(re.search(r"(?s)- \|\n(.*?\n) *args:", template)[1])
    (tmp_path / "coord").write_text(f"#!/bin/sh\n{program}")
    (tmp_path / "coord").chmod(0o755)
    command = [sys.executable, "-c", script, "URL", "--keep=7"]
    environ = {"PATH": f"{tmp_path}:{os.defpath}"}
    ended = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout) == (status, output)


def test_the_timer_runs_at_an_hour_that_daylight_saving_never_skips():
    assert re.findall(r"(?m)^OnCalendar=(.*)", UNIT.with_suffix(".timer").read_text()) == ["04:00"]


@pytest.mark.parametrize("command", ["grant-role backups backup", "passwd backups --end-old"])
def test_the_guide_turns_the_alert_on_before_the_timer_has_worked(command):
    ending = f"coord user {command}\ncoord snapshot save first.snapshot --expect-every 24h\nrm first.snapshot\n```"
    assert ending in (UNIT.parents[1] / "docs/backups.md").read_text()


def test_no_start_limit_lets_the_timer_skip_a_save():
    assert "\nStartLimit" not in UNIT.read_text()


@pytest.mark.parametrize("interval_s", [60, expectation.NEVER])
def test_a_report_that_reaches_no_node_only_warns_with_the_reason(interval_s, capsys):
    line = parse([f"--endpoints=127.0.0.1:{free_port()}", "--command-timeout=100ms"], GLOBAL_FLAGS)
    expectation.report_backup(settings_of(line, {}, has_profile=False), interval_s)
    warning = capsys.readouterr().err
    assert warning.startswith("Warning: the backup is saved, but ")
    assert "Connection refused" in warning
