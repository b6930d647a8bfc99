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


@pytest.mark.parametrize(
    ("backup_env", "flags"),
    [
        ({}, "[--keep=21][--profile=/keys/profile][--expect-every=24h]"),
        ({"BACKUP_KEEP": "3", "BACKUP_EXPECT_EVERY": "7d"}, "[--keep=3][--profile=/keys/profile][--expect-every=7d]"),
        ({"BACKUP_EXPECT_EVERY": ""}, "[--keep=21][--profile=/keys/profile]"),
    ],
)
def test_the_unit_runs_one_save_that_keeps_a_week_and_expects_the_next_in_a_day(backup_env, flags, tmp_path):
    (program := tmp_path / "coord").write_text('printf "[%s]" "$@"; exit 4')
    command = command_of_unit("/keys", f"sh {program}", BACKUP_URL="s3://a/b c/", **backup_env)
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (ended.returncode, ended.stdout) == (4, f"[snapshot][save][s3://a/b c/]{flags}")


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
