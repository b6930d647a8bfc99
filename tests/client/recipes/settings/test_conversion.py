"""Objects of a program's classes, made of what was read as JSON."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any, Literal, NewType

import pytest
from attrs import field, frozen, validators
from pydantic import BaseModel, Field

from coord.client.recipes.schema.conversion import build, convert
from coord.client.recipes.schema.keys import Schema

Port = NewType("Port", int)


class Colour(Enum):
    RED = "red"


@dataclass(frozen=True)
class Database:
    host: str
    port: Port = Port(5432)


@frozen
class OfAttrs:
    rate: int = field(validator=validators.gt(0))
    database: Database | None = None


@dataclass(frozen=True)
class OfDataclasses:
    rate: int
    database: Database | None = None

    def __post_init__(self) -> None:
        if self.rate <= 0:
            raise ValueError("'rate' must be > 0")


class OfPydantic(BaseModel):
    rate: int = Field(gt=0)
    database: Database | None = None


@pytest.mark.parametrize("kind", [OfAttrs, OfDataclasses, OfPydantic])
def test_classes_of_three_libraries_are_built_alike(kind: Any) -> None:
    assert build(kind, {"rate": 5, "database": {"host": "a"}, "of a later release": 1}) == kind(
        rate=5, database=Database("a", Port(5432))
    )
    for wrong in ({"rate": "many"}, {"rate": 0}, {}, {"rate": 1, "database": {"host": 5}}):
        with pytest.raises(ValueError, match=r"^'?(rate|database)\b[^\n]+$"):
            build(kind, wrong)


def test_a_class_that_takes_no_arguments_is_refused() -> None:
    class Forgotten:
        """It would keep its rate forever."""

        rate: int = 100

    with pytest.raises(
        TypeError,
        match="Forgotten cannot hold settings, because its constructor takes no arguments: make it a dataclass",
    ):
        Schema(Forgotten)


@pytest.mark.parametrize(
    ("found", "kind", "made"),
    [
        (1, float, 1.0),
        (None, str | None, None),
        (5, float | int, 5),
        ("b", Literal["a", "b"], "b"),
        ("red", Colour, Colour.RED),
        (["a"], Sequence[str], ("a",)),
        ([1, 1], frozenset[int], frozenset({1})),
        ([1, "a"], tuple[int, str], (1, "a")),
        ([1, "a"], tuple, (1, "a")),
        ({"a": 1}, Mapping[str, float], {"a": 1.0}),
        ("/tmp", Path, Path("/tmp")),
        ("1.50", Decimal, Decimal("1.50")),
        ("2026-12-21", date, date(2026, 12, 21)),
        ([1, {}], Any, [1, {}]),
    ],
)
def test_a_matching_value_gets_the_declared_type(found: Any, kind: Any, made: Any) -> None:
    fitted = convert(found, kind)
    assert (fitted, type(fitted)) == (made, type(made))


@pytest.mark.parametrize(
    ("found", "kind"),
    [
        (True, int),
        (1.5, int),
        ("no", bool),
        (None, str),
        (1, Literal["a", True]),
        ("green", Colour),
        ("ab", Sequence[str]),
        ([1], tuple[int, int]),
        ({"1": 1}, dict[int, int]),
        (5, Path),
        ("x", Decimal),
        ("a:1", Database),
        (None, Database),
    ],
)
def test_a_value_of_another_type_is_refused(found: Any, kind: Any) -> None:
    with pytest.raises(ValueError, match=r"is no|is not a valid"):
        convert(found, kind)
