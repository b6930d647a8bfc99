"""Defines `Option`, and the helpers with which a field of `ServeConfig` declares an option of `coord serve`.

Each option can be given as a flag (`--data-dir`), as an environment variable (`COORD_DATA_DIR`), or as a key in a TOML
file (`data-dir`). Its value has the same syntax in all three.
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

    `default` is the text that the help shows. `parse` raises a ValueError that says what is allowed. An option without
    a `metavar` is a boolean switch, which is true when it is given without a value.
    """

    name: str
    group: str
    metavar: str
    default: str
    help: str
    parse: Callable[[str], Any]
    unit: str = ""
    """The unit suffix, such as `_ms`, that the `ServeConfig` attribute has in addition to the option's name."""

    @property
    def attribute(self) -> str:
        """The attribute of `ServeConfig` that holds the value."""
        return self.name.replace("-", "_") + self.unit

    @property
    def variable(self) -> str:
        """The name of the environment variable that sets this option, such as `COORD_DATA_DIR`."""
        return ENVIRONMENT_PREFIX + self.name.replace("-", "_").upper()


def option(
    group: str, metavar: str, default: str, parse: Callable[[str], Any], text: str, *, value: object = None
) -> Any:
    """Declare a field of `ServeConfig` as an option, with `text` as its help.

    The field's default is `parse(default)`. Pass `value` instead if `default` is only a description for the help.
    """
    declared = {Option: (group, metavar, default, text, parse)}
    return field(default=parse(default) if value is None else value, metadata=declared)


def switch(group: str, text: str, *, default: str = "false") -> Any:
    """Declare a boolean option, which is true when its flag is given without a value."""
    return option(group, "", default, boolean, text)


def optional_path(group: str, metavar: str, text: str) -> Any:
    """Declare a path that is empty unless it is given."""
    return option(group, metavar, "none", path, text, value="")


def optional_list(group: str, metavar: str, parse: Callable[[str], tuple[Any, ...]], text: str) -> Any:
    """Declare an option of `coord serve` whose value is a list, which is empty by default."""
    return option(group, metavar, "none", parse, text, value=())


def options_in(config: type[AttrsInstance]) -> Iterator[Option]:
    """Yield the options that a class declares. Each is named after its field, without a unit suffix such as `_ms`."""
    for one in fields(config):
        if Option in one.metadata:
            unit = next(filter(one.name.endswith, _UNITS), "")
            group, metavar, default, text, parse = one.metadata[Option]
            yield Option(one.name.removesuffix(unit).replace("_", "-"), group, metavar, default, text, parse, unit)
