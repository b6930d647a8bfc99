"""CI and the release check run every test, hide no skip, and try only downloads again. Fakes stand for the tools."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from scripts import checks, explain_logs, needs
from tests import conftest
from tests.test_time_limit import copy_watchdog_files

STAGED = """
import pytest

@pytest.mark.parametrize("markers", [
    pytest.param(0, id=names or "none", marks=[getattr(pytest.mark, name) for name in names.split("+") if name])
    for names in ("", "slow", "slow+nightly", "slow+nightly+sim", "slow+conformance", "torture", "dns")
])
def test(markers):
    pass
"""
SAMPLED = """
import pytest

@pytest.mark.nightly_but(3)
@pytest.mark.parametrize("case", range(9))
def test_three(case):
    pass

@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("case", range(2))
def test_one(case):
    pass
"""
SKIPPING = """
import pytest

@pytest.mark.skip(reason="by a marker")
def test_marked():
    pass

def test_called():
    pytest.skip("by a call")

@pytest.mark.xfail(reason="is expected")
def test_expected():
    assert False
"""
OF_GARBAGE = """
import gc

IMPORTED = [gc.isenabled()]

def test_the_collector_skips_what_was_imported():
    assert IMPORTED == [False]
    assert gc.isenabled()
    assert not any(one is IMPORTED for one in gc.get_objects())

def test_that_leaves_a_file_open():
    cycle = [open(__file__)]
    cycle.append(cycle)
    del cycle
    kept = [[] for _ in range(20_000)]
"""


class Machine:
    """Has only fake programs, which record their calls."""

    def __init__(self, directory):
        self.directory = directory
        self.add("sleep")
        self.add("make")
        self.add("git", "echo false")
        self.add("sudo", 'exec "$@"')
        for name in ("env", "nice"):
            (directory / name).symlink_to(shutil.which(name))

    def add(self, name, script=""):
        (self.directory / name).write_text(f'#!/bin/sh\necho {name} "$@" >>{self.directory}/calls\n{script}\n')
        (self.directory / name).chmod(0o755)

    def calls(self, name):
        return [line for line in (self.directory / "calls").read_text().splitlines() if line.startswith(f"{name} ")]

    def check(self, *words):
        """Return the exit status of the driver, or its message."""
        sys.argv[1:] = words
        with pytest.raises(SystemExit) as ended:
            checks.main()
        return ended.value.code


@pytest.fixture
def machine(tmp_path, monkeypatch):
    made = Machine(tmp_path)
    monkeypatch.setattr(sys, "argv", ["checks"])
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setenv("SKIPS_FAIL", "")
    monkeypatch.setattr(needs, "search_path", lambda: str(tmp_path))
    monkeypatch.setattr(checks, "RECORD", tmp_path / "build/checks.tsv")
    return made


def test_a_failed_stage_is_not_tried_again_and_the_next_one_runs(machine, capsys):
    machine.add("make", '[ "$2" = mutants ]')
    assert machine.check("model", "mutants") == 1
    assert [call.split()[-1] for call in machine.calls("make")] == ["model", "mutants"]
    results = re.findall(r"== (\w+) +(\w+) in +\d+ s", capsys.readouterr().out)
    assert results == [("model", "FAILED"), ("mutants", "passed"), ("all", "FAILED")]


def test_each_stage_is_recorded_with_its_commit_before_the_next_begins(machine):
    machine.add("git", '[ "$1" = diff ] || echo 0123abcd')
    machine.add("make", f'[ "$2" = mutants ] && [ -s {checks.RECORD} ]')
    machine.check("model", "mutants")
    machine.add("git", "exit 128")
    machine.check("mutants")
    assert re.findall(r"(?m)^20[-\d]+T[:\d]+Z\t(.*)\t\d+\t\d+$", checks.RECORD.read_text()) == [
        "0123abcd\tmodel\tFAILED",
        "0123abcd\tmutants\tpassed",
        "unknown\tmutants\tpassed",
    ]


def test_the_cpu_time_of_a_stage_has_that_of_its_children(machine):
    machine.add("make", f"{sys.executable} -c 'import time\nwhile time.process_time() < 0.05: pass'; exit")
    assert 0.05 <= checks.run("model").cpu_seconds < 1


def test_stages_in_the_background_run_beside_the_later_ones_at_a_low_priority_and_print_last(machine, capfd):
    machine.add("ps")
    os.mkfifo(pipe := machine.directory / "pipe")
    # Each end of the pipe waits for the other, so these two stages can only end if they run at the same time.
    meet = f"case $2 in site) echo >{pipe};; sim) read line <{pipe};; esac"
    machine.add("make", f'echo "$2 at $(nice)" >&2; {meet}')
    assert machine.check("model", "sim", "soak", "--beside", "site", "mutants") == 0
    assert [call.split()[-1] for call in machine.calls("make")[:2]] == ["model", "tools"]
    printed = capfd.readouterr()
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    low = min(usual + 10, 19)
    assert printed.err == "".join(f"{stage} at {usual}\n" for stage in ("model", "tools", "sim", "soak"))
    assert f"== make soak\n== make site\nsite at {low}\n== make mutants\nmutants at {low}\n" in printed.out


@pytest.mark.parametrize("failing", ["model", "tools", "mutants", "site"])
def test_a_failure_on_either_side_fails_the_whole(machine, capsys, failing):
    machine.add("make", f'[ "$2" != {failing} ]')
    assert machine.check("model", "mutants", "--beside", "site") == 1
    assert re.findall(r"== (\w+) +FAILED", capsys.readouterr().out) == [failing, "all"]
    assert len(machine.calls("make")) == 4


def test_only_the_release_check_makes_skips_fail(machine):
    machine.add("make", '[ -z "$SKIPS_FAIL" ]')
    assert (machine.check("model"), machine.check("--release", "model")) == (0, 1)


@pytest.mark.parametrize("git", ["echo true", "exit 128"])
def test_the_release_check_refuses_a_clone_without_all_commits(machine, git):
    machine.add("git", git)
    assert "git fetch --unshallow" in machine.check("--release", "model")
    assert not machine.calls("make")


def test_a_stage_installs_what_it_lacks_and_tries_that_again(machine):
    for name in set(checks.STAGES["torture"]) - {"strace"}:
        machine.add(name)
    once = f"[ -e {machine.directory}/tried ] || {{ echo >{machine.directory}/tried; exit 1; }}"
    machine.add("apt-get", f'[ "$2" = update ] && exit; {once}; /bin/ln -s ps {machine.directory}/strace')
    assert machine.check("--release", "torture") == 0
    assert [call.split()[-1] for call in machine.calls("apt-get")] == ["update", "strace", "strace"]
    assert "procps" not in machine.calls("apt-get")[-1]


def test_a_stage_fails_if_its_needs_cannot_be_installed(machine, capsys):
    for name in set(checks.STAGES["conformance"]) - {"go"}:
        machine.add(name)
    assert machine.check("conformance") == 1
    assert "conformance needs go: put each on the PATH, or install micromamba" in capsys.readouterr().out
    machine.add("micromamba", "exit 1")
    assert machine.check("conformance") == 1
    assert len(machine.calls("micromamba")) == 3
    assert not machine.calls("make")


def test_each_need_has_a_package():
    assert {need for stage in checks.STAGES.values() for need in stage} == {*needs.DEBIAN, *needs.CONDA}


@pytest.mark.slow
def test_the_release_check_installs_the_needs_of_each_client_and_fails_without_them(machine, monkeypatch, capsys):
    from tests.clients import run

    assert {need for client in run.CLIENTS.values() for need in client.needs} <= set(checks.STAGES["clients"])
    assert run.check("promtool", is_etcd=False)
    monkeypatch.setenv("SKIPS_FAIL", "1")
    assert not run.check("promtool", is_etcd=False)
    assert "for want of promtool" in capsys.readouterr().out


@pytest.mark.slow
def test_a_client_that_differs_from_etcd_is_not_run_again(machine, monkeypatch):
    from tests.clients import run

    answers = [True, False]
    monkeypatch.setattr(run, "check", lambda name, is_etcd: answers.pop())
    monkeypatch.setattr("signal.signal", lambda *_: None)
    sys.argv[1:] = ["go"]
    with pytest.raises(SystemExit, match="failed: go"):
        run.main()


def test_the_release_check_has_each_stage_of_tests_and_ci_has_those_without_a_marker():
    def commands(*targets):
        command = "make", "--dry-run", *targets
        environ = {**os.environ, "MAKEFLAGS": ""}
        return subprocess.check_output(command, cwd=needs.ROOT, env=environ, text=True)

    everything = commands(*checks.STAGES)
    assert re.findall(r"--stage=(\S+)", everything) == [stage for stage in checks.STAGES if stage in conftest.STAGES]
    assert re.findall(r"scripts.explain_logs (\S+) .*--stage=\1", everything) == list(explain_logs.STAGES)
    assert set(conftest.STAGES) <= checks.STAGES.keys()
    words = Path(needs.ROOT, ".ci/run").read_text().rpartition("scripts.checks")[2].split()
    of_ci = commands(*(word for word in words if not word.startswith("--")))
    assert re.findall(r"--stage=(\S+)", of_ci) == ["test", *conftest.SLOW_STAGES]
    assert all(f"pytest -q tests/{folder} " in of_ci for folder in conftest.collect_ignore)


@pytest.mark.slow
@pytest.mark.nightly
def test_each_test_is_in_exactly_one_stage(pytester):
    copy_watchdog_files(pytester)
    files = "tests/integration/test_processes", "tests/test_parts", "tests/raft/test_seeds"
    pytester.makepyfile(**dict.fromkeys(files, STAGED))
    found = {}
    for stage in conftest.STAGES:
        run = pytester.runpytest_subprocess("--collect-only", "-q", "-Wignore", f"--stage={stage}")
        found[stage] = sorted(re.findall(r"test_(\w+)\.py::test\[(.*)\]", run.stdout.str()))

    def of_all_files(markers):
        return [("parts", markers), ("processes", markers), ("seeds", markers)]

    assert found == {
        "test": of_all_files("none"),
        "test-slow": [("parts", "slow")],
        "test-processes": [("processes", "slow")],
        "test-simulated": [("seeds", "slow")],
        "test-nightly": of_all_files("slow+nightly"),
        "sim": of_all_files("slow+nightly+sim"),
        "conformance": of_all_files("slow+conformance"),
        "dns": of_all_files("dns"),
        "torture": of_all_files("torture"),
    }


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize(
    ("stage", "other"),
    [
        ("test-processes", "# slow"),
        ("test-slow", ""),
        ("test", "pytestmark = [pytest.mark.limit(1), pytest.mark.slow]"),
    ],
)
def test_a_stage_imports_no_file_without_a_test_for_it(pytester, stage, other):
    copy_watchdog_files(pytester)
    own = "tests/integration/test_own" if stage == "test-processes" else "tests/test_own"
    pytester.makepyfile(**{own: STAGED, "tests/test_other": f"raise ImportError\n{other}"})
    pytester.runpytest_subprocess("-Wignore", f"--stage={stage}").assert_outcomes(passed=1)


@pytest.mark.filterwarnings("ignore::pytest.PytestUnknownMarkWarning")
def test_the_cases_that_ci_leaves_out_are_nightly(pytester, monkeypatch):
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    items = pytester.getitems(SAMPLED)
    conftest.leave_cases_to_the_night(items)
    assert [item.name for item in items if conftest.stage_of(item) == "test"] == [
        *("test_three[0]", "test_three[4]", "test_three[8]", "test_one[0]")
    ]
    assert [conftest.stage_of(item) for item in items].count("test-nightly") == 7


@pytest.mark.slow
def test_a_test_that_its_stage_would_not_find_fails_the_stage_that_sees_it(pytester):
    copy_watchdog_files(pytester)
    pytester.makepyfile(test_hidden="import pytest\n@getattr(pytest.mark, 'sl' + 'ow')\ndef test(): pass")
    run = pytester.runpytest_subprocess("-Wignore", "--stage=test")
    assert run.ret
    assert "test_hidden.py has a test of the stage test-slow" in run.stderr.str()


@pytest.mark.slow
@pytest.mark.parametrize(("value", "outcomes"), [("", {"skipped": 3, "xfailed": 1}), ("1", {"failed": 2, "errors": 2})])
def test_each_kind_of_skip_fails_in_the_release_check(pytester, monkeypatch, value, outcomes):
    copy_watchdog_files(pytester)
    pytester.makepyfile(test_skipping=SKIPPING, test_module="import pytest; pytest.importorskip('not_there')")
    monkeypatch.setenv("SKIPS_FAIL", value)
    run = pytester.runpytest_subprocess("--continue-on-collection-errors")
    run.assert_outcomes(**outcomes)
    assert run.ret == bool(value)


@pytest.mark.slow
def test_the_collector_of_garbage_skips_the_imports_and_still_finds_an_open_file(pytester):
    copy_watchdog_files(pytester)
    pytester.makepyfile(test_garbage=OF_GARBAGE)
    run = pytester.runpytest_subprocess("-Werror::ResourceWarning", "-Werror::pytest.PytestUnraisableExceptionWarning")
    run.assert_outcomes(passed=1, failed=1)
    assert "unclosed file" in run.stdout.str()


@pytest.mark.slow
@pytest.mark.nightly
def test_the_long_files_of_the_process_tests_begin_first_and_then_those_with_many_tests(pytester):
    copy_watchdog_files(pytester)
    for name, count in {"few": 1, "many": 2, "upgrade": 1}.items():
        text = f"import pytest\n@pytest.mark.slow\n@pytest.mark.parametrize('_', range({count}))\ndef test(_): pass"
        pytester.makepyfile(**{f"tests/integration/upgrades/test_{name}": text})
    run = pytester.runpytest_subprocess("-Wignore", "-v", "-n1", "--dist=loadfile", "--stage=test-processes")
    assert re.findall(r"PASSED \S+test_(\w+)\.py", run.stdout.str()) == ["upgrade", "many", "many", "few"]
