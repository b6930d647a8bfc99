"""A recorded figure names the code that was measured, and a row of results takes one line."""

import json
import subprocess

import pytest


@pytest.mark.parametrize(
    ("changed", "is_dirty"), [("bench/results.json", False), ("bench/harness/rows.py", True), ("src/node.py", True)]
)
def test_only_the_results_may_change_without_marking_the_commit(module, monkeypatch, tmp_path, changed, is_dirty):
    sides = module("harness.sides")
    for name in ("bench/results.json", "bench/harness/rows.py", "src/node.py"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("old")
    git = "git", "-C", str(tmp_path), "-c", "user.name=test", "-c", "user.email=test@example.org"
    for words in ("init", "add .", "commit --no-gpg-sign --message=all"):
        subprocess.run([*git, *words.split()], check=True, capture_output=True)
    monkeypatch.setattr(sides, "BENCH", tmp_path / "bench")
    commit = sides.output("git", "rev-parse", "--short", "HEAD")
    (tmp_path / changed).write_text("new")
    assert sides.described() == (f"{commit}-dirty" if is_dirty else commit)


def test_each_row_of_a_result_takes_one_line(module):
    rows = [{"row": "lock", "samples": [1.5, None]}, {"row": "µs", "samples": []}]
    results = {"one": {"rows": rows, "context": [], "second_run": {"output": ["a", "b"], "machine": {}}}}
    text = module("record").as_json(results)
    assert json.loads(text) == results
    lines = [line.strip(" ,") for line in text.splitlines()]
    assert {'{"row": "lock", "samples": [1.5, null]}', '{"row": "µs", "samples": []}', '"a"', '"b"'} <= set(lines)
