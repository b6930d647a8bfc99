"""The table of command lines: coord compared with etcdctl's recorded results, and these with the installed etcdctl."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.launcher import free_port

from . import golden, record, runners
from .golden import Outcome
from .table import CHAPTERS, Row

ROWS_MIN = 120
FORMATS = ("simple", "fields", "json", "table")


def without_hints(outcome: Outcome) -> Outcome:
    """Remove the hint that coord adds after an error."""
    lines = []
    is_hint = False
    for line in outcome.stderr:
        if not is_hint:
            lines.append(line)
        is_hint = line.startswith("Error:")
    return Outcome(outcome.exit, outcome.stdout, lines)


def expected(row: Row, results: list[tuple[str, Outcome]]) -> Outcome:
    if row.instead is None:
        line, outcome = results.pop(0)
        assert line == row.line, "the table changed: run python -m tests.cli.record"
        return outcome
    return Outcome(row.instead.exit, row.instead.stdout, [row.instead.error] if row.instead.error else [])


@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.parametrize("chapter", [name for name in CHAPTERS if name != "unreachable"])
def test_coord_matches_the_recorded_results_of_etcdctl(chapter: str, tmp_path: Path) -> None:
    results = golden.read(chapter)
    with runners.node(tmp_path / "node") as server:
        check(chapter, results, runners.coord(server.endpoint))


@pytest.mark.slow
def test_an_unreachable_endpoint_fails_as_in_etcdctl() -> None:
    check("unreachable", golden.read("unreachable"), runners.coord(f"127.0.0.1:{free_port()}"))


def check(chapter: str, results: list[tuple[str, Outcome]], runner: runners.RowRunner) -> None:
    wrong = []
    for number, row in enumerate(CHAPTERS[chapter]):
        wanted = expected(row, results)
        did = without_hints(runner.run_row(row))
        if row.instead is not None:
            did = Outcome(did.exit, did.stdout, did.stderr[:1])
        if did != wanted:
            wrong.append(f"{chapter} {number}: {row.line}\n  wanted {wanted}\n  got    {did}")
    assert not results, "the table changed: run python -m tests.cli.record"
    assert not wrong, "\n".join(wrong)


def test_the_table_is_large_and_shows_every_format() -> None:
    lines = [row.line for rows in CHAPTERS.values() for row in rows]
    assert len(lines) >= ROWS_MIN
    for name in FORMATS[1:]:
        assert any(f"-w {name}" in line for line in lines)


def test_every_difference_says_why() -> None:
    for rows in CHAPTERS.values():
        for row in rows:
            assert bool(row.differs) == (row.instead is not None), row.line


@pytest.mark.conformance
@pytest.mark.parametrize("chapter", CHAPTERS)
def test_the_installed_etcdctl_matches_the_recorded_results(chapter: str, tmp_path: Path) -> None:
    assert record.recorded(chapter, tmp_path) == golden.read(chapter)
