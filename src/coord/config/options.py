"""What an option of `coord serve` is, and how a field of `ServeConfig` declares one.

`COORD_DATA_DIR` stands for `--data-dir`, and a TOML file has the same names as keys. A value has the same syntax in all
three.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

from attrs import AttrsInstance, field, fields, frozen

from coord.config.parse import boolean, path

ENVIRONMENT_PREFIX: Final = "COORD_"
_UNITS: Final = ("_ms", "_years")


@frozen
class Option:
    """An option of `coord serve`.

    `default` is what the help shows; `parse` raises ValueError that says what is allowed. One without a
    `metavar` is true when it is given alone.
    """

    name: str
    group: str
    metavar: str
    default: str
    help: str
    parse: Callable[[str], Any]
    unit: str = ""
    """What the attribute's name adds to the option's, such as `_ms`."""

    @property
    def attribute(self) -> str:
        """The attribute of `ServeConfig` that holds the value."""
        return self.name.replace("-", "_") + self.unit

    @property
    def variable(self) -> str:
        """The environment variable that sets it."""
        return ENVIRONMENT_PREFIX + self.name.replace("-", "_").upper()


def option(
    group: str, metavar: str, default: str, parse: Callable[[str], Any], text: str, *, value: object = None
) -> Any:
    """Declare a field as an option. `text` is its help. Give `value` only if `parse(default)` is not the default."""
    declared = {Option: (group, metavar, default, text, parse)}
    return field(default=parse(default) if value is None else value, metadata=declared)


def switch(group: str, text: str, *, default: str = "false") -> Any:
    """Declare an option that is true when it is given alone."""
    return option(group, "", default, boolean, text)


def optional_path(group: str, metavar: str, text: str) -> Any:
    """Declare a path that is empty unless it is given."""
    return option(group, metavar, "none", path, text, value="")


def optional_list(group: str, metavar: str, parse: Callable[[str], tuple[Any, ...]], text: str) -> Any:
    """Declare a list that is empty unless it is given."""
    return option(group, metavar, "none", parse, text, value=())


def options_in(config: type[AttrsInstance]) -> Iterator[Option]:
    """Yield the options that a class declares. Each has the name of its field, without the unit."""
    for one in fields(config):
        if Option in one.metadata:
            unit = next(filter(one.name.endswith, _UNITS), "")
            group, metavar, default, text, parse = one.metadata[Option]
            yield Option(one.name.removesuffix(unit).replace("_", "-"), group, metavar, default, text, parse, unit)
