"""A choice means what its number means to releases 0.5 and 0.6, which compare numbers and read their parity."""

from __future__ import annotations

import re
from itertools import pairwise
from pathlib import Path

from coord.protocol.peer.choice import Choice, Side


def test_choices_have_the_order_and_the_sides_of_their_numbers() -> None:
    for lower, number in pairwise([*range(20), 2**64 - 2, 2**64 - 1]):
        choice = Choice.from_wire(number)
        assert choice.to_wire() == number
        assert choice > Choice.from_wire(lower)
        assert choice.stops is (Side.OLD if number % 2 else Side.NEW)


def test_the_manual_has_the_table() -> None:
    page = (Path(__file__).parents[2] / "docs/internals/successors.md").read_text()
    rows = re.findall(r"^\| (\d)[^|]* \| `(\w+)` \| `(\w+)` \|", page, re.MULTILINE)
    choices = map(Choice.from_wire, range(1, 6))
    assert rows == [(str(one.to_wire()), one.cause.name, one.stops.name) for one in choices]
