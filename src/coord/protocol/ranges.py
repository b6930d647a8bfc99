"""Parses range requests."""

from __future__ import annotations

from typing import Any, Final

from attrs import define

from coord import errors
from coord.protocol.intervals import Interval, interval
from coord.protocol.ops import Op
from coord.protocol.requests import check_request
from coord.types import SortOrder, SortTarget

_ORDERS: Final = frozenset(map(int, SortOrder))
_TARGETS: Final = frozenset(map(int, SortTarget))


@define
class RangeRequest:
    """The fields of etcd's RangeRequest, and `min_revision`, the highest revision that the client has seen (S29).

    Treat instances as immutable. The class is not frozen only because that would double the time of parsing. A
    `revision` of 0 or less means the current revision. A `limit` of 0 or less means no limit, and a revision filter of
    0 is off.
    """

    key: bytes
    range_end: bytes = b""
    limit: int = 0
    revision: int = 0
    sort_order: int = SortOrder.NONE
    sort_target: int = SortTarget.KEY
    serializable: bool = False
    keys_only: bool = False
    count_only: bool = False
    min_mod_revision: int = 0
    max_mod_revision: int = 0
    min_create_revision: int = 0
    max_create_revision: int = 0
    min_revision: int = 0

    @property
    def interval(self) -> Interval:
        """The requested key range as `(start, end)`."""
        return interval(self.key, self.range_end)

    @property
    def is_plain_get(self) -> bool:
        """True if the request is for the newest record of one key, and nothing else."""
        whole = not self.keys_only and not self.count_only and not self.has_filter
        return whole and not self.range_end and self.revision <= 0

    @property
    def has_filter(self) -> bool:
        """True if the request filters by revisions."""
        return bool(
            self.min_mod_revision or self.max_mod_revision or self.min_create_revision or self.max_create_revision
        )


def parse_range(arguments: Any) -> RangeRequest:
    """Parse the arguments of coord.cddl's `range`.

    Raises `ApiError` for a wrong type, an empty key, an unknown sort option, or an item that this release does not
    know.
    """
    check_request(Op.RANGE, arguments)
    if not arguments[0]:
        raise errors.empty_key()
    check_sort(arguments)
    return RangeRequest(*arguments)


def check_sort(arguments: list[Any]) -> None:
    """Raise an error for an unknown sort order or target."""
    if len(arguments) > 4 and arguments[4] not in _ORDERS:
        raise errors.invalid_sort_option()
    if len(arguments) > 5 and arguments[5] not in _TARGETS:
        raise errors.invalid_sort_option()
