"""The table is well-formed, and the page lists it completely."""

from __future__ import annotations

import pytest

from coord.errors import Code
from tests.conformance.document import PAGE, page
from tests.conformance.machine import MachineDriver
from tests.conformance.runner import run
from tests.conformance.short_forms import EMPTY_KEY, either, found, get, kv, put, row, wrote
from tests.conformance.table import ROWS
from tests.conformance.vocabulary import Either, Refused, Row


def test_row_names_are_unique() -> None:
    names = [one.name for one in ROWS]
    assert len(set(names)) == len(names)


def test_rows_of_a_section_are_adjacent() -> None:
    sections = [one.section for one in ROWS]
    changes = [now for before, now in zip([None, *sections], sections, strict=False) if now != before]
    assert len(set(changes)) == len(changes)


def test_rows_that_expect_two_things_say_why() -> None:
    for one in ROWS:
        is_split = any(isinstance(step.expected, Either) for step in one.steps)
        assert is_split == bool(one.differs), one.name


def test_the_generated_docs_page_is_up_to_date() -> None:
    assert PAGE.read_text(encoding="utf-8") == page(), "run `make docs`"


@pytest.mark.parametrize(
    "wrong",
    [
        row("revision", "", put("a") >> wrote(2)),
        row("value", "", put("a", "1"), get("a") >> found(kv("a", "2", 1, 1))),
        row("count", "", put("a", "1"), get("a") >> found(kv("a", "1", 1, 1), count=2)),
        row("text", "", put("") >> Refused(Code.INVALID_ARGUMENT, "etcdserver: key is missing")),
        row("code", "", put("") >> Refused(Code.NOT_FOUND, EMPTY_KEY.text)),
        row("served", "", put("a") >> EMPTY_KEY),
        row("refused", "", put("")),
        row("side", "", put("a") >> either(coord=EMPTY_KEY, etcd=wrote(1))),
    ],
    ids=lambda wrong: wrong.name,
)
def test_a_reply_that_is_not_as_expected_fails_the_row(wrong: Row) -> None:
    with pytest.raises(AssertionError, match="step"):
        run(wrong, MachineDriver(), is_etcd=False)
