"""The description of its software release that a member appends to a hello and to a welcome."""

from __future__ import annotations

import re
from typing import Any, Final

from attrs import frozen

from coord._version import __version__
from coord.protocol.features import NEWEST, RELEASES
from coord.protocol.fields import TEXT, UINT, Field, read_fields

_LAST_OF_EACH_MAJOR: Final = (0, 10), (1, 0), (2, 0)
_FIELDS: Final = (Field("name", TEXT), Field("newest cluster version", UINT), Field("seconds", UINT))


@frozen
class Release:
    """The software release that a member runs.

    `name` is the version string, as in `coord version`. `knows` is the newest cluster version whose formats the release
    can read. `up_s` is the uptime of the process in seconds.
    """

    name: str
    knows: int
    up_s: int = 0

    def to_wire(self) -> list[Any]:
        """Return the release as a list for encoding, in the format `release` of peer.cddl."""
        return [self.name, self.knows, self.up_s]


FIRST: Final = Release("0.1", 1)
"""The release of a member whose handshake names none. The handshake still decodes, so that its refusal can say why."""


OWN: Final = Release(__version__, NEWEST)
"""The release of this process."""


def numbers_of(name: str) -> tuple[int, ...]:
    """Return the numbers in a release's name, for comparing releases: `0.2.1` gives 0, 2 and 1."""
    return tuple(int(number) for number in re.findall("[0-9]+", name))


def known_by(name: str) -> int:
    """Return the newest cluster version that a release knows, or 0 if it is newer than this one or never existed."""
    numbers = numbers_of(name)[:2]
    if numbers > numbers_of(__version__)[:2] or any(last < numbers < (last[0] + 1,) for last in _LAST_OF_EACH_MAJOR):
        return 0
    return max((version for version, first in RELEASES.items() if numbers_of(first) <= numbers), default=0)


def read_release(what: str, items: list[Any], position: int) -> Release:
    """Return the release at `position` of a message. Raises `DecodeError`."""
    if len(items) <= position:
        return FIRST
    return Release(*read_fields(f"the release of {what}", items[position], _FIELDS))
