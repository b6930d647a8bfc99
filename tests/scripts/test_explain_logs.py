"""`make explain` runs the process tests only if no stage has left their logs for the same code."""

import subprocess

import pytest

from scripts import checks, explain_logs, needs


@pytest.fixture
def ran(tmp_path, monkeypatch):
    """A clone with one commit, and a function that returns the stages which `run_missing` runs in it."""
    (tmp_path / "src").mkdir()
    for name in ("src/node.py", "README.md"):
        (tmp_path / name).write_text("first")
    git(tmp_path, "init")
    git(tmp_path, "add", ".")
    git(tmp_path, "commit", "-m", "First")
    monkeypatch.setattr(needs, "ROOT", tmp_path)
    monkeypatch.setattr(explain_logs, "LOGS", tmp_path / "logs")
    monkeypatch.setattr(explain_logs, "PYTEST", ("sh", "-c", f'echo "${{0#*=}}" >> {tmp_path}/calls'))

    def stages_run():
        (tmp_path / "calls").write_text("")
        assert explain_logs.run_missing() == 0
        return (tmp_path / "calls").read_text().split()

    return stages_run


def git(directory, *words):
    identity = "-c", "user.name=test", "-c", "user.email=test@example.com"
    subprocess.run(["git", *identity, *words], cwd=directory, check=True, capture_output=True)


@pytest.mark.parametrize(("status", "repeated"), [(0, []), (1, []), (2, ["test-processes"])])
def test_only_a_stage_that_ran_to_its_end_is_not_repeated(ran, tmp_path, status, repeated):
    assert (
        explain_logs.run_and_keep("test-processes", ["sh", "-c", f'touch "$EXPLAIN_RUNS/a"; exit {status}']) == status
    )
    assert ran() == [*repeated, "test-nightly"]
    assert (tmp_path / "logs/test-processes/a").exists() != bool(repeated)
    assert ran() == []


def test_each_change_of_the_code_needs_new_logs(ran, tmp_path):
    both = list(explain_logs.STAGES)
    assert ran() == both
    for text in ("second", "third"):
        (tmp_path / "src/node.py").write_text(text)
        assert ran() == both


def test_logs_outlast_commits_that_leave_their_code_as_it_is(ran, tmp_path):
    (tmp_path / "src/node.py").write_text("second")
    assert ran()
    (tmp_path / "README.md").write_text("second")
    git(tmp_path, "commit", "-am", "Second")
    assert ran() == []


def test_outside_a_clone_no_logs_are_reused(ran, tmp_path):
    (tmp_path / ".git/HEAD").unlink()
    assert not checks.commit()
    assert ran() == ran() == list(explain_logs.STAGES)


def test_a_failed_test_fails_the_stage(ran, monkeypatch):
    monkeypatch.setattr(explain_logs, "PYTEST", ("false",))
    assert explain_logs.run_missing() == 1
