"""The author of a revision, which says who made that change, as members record it and as clients receive it."""

from __future__ import annotations

from typing import Any, Final

from coord.errors import InvalidArgument
from coord.limits import PAST_PAGE_ITEMS

WRITE: Final = "write"
REVOKE: Final = "revoke"
"""The kind of a revision in which a client revoked a lease, and so deleted the lease's keys."""
EXPIRY: Final = "expiry"
IMPORT: Final = "import"
CLUSTER: Final = "cluster"
"""A change that the cluster made by itself, such as ending all locks when its revision is raised (S55)."""

Writer = tuple[str, str, str]
"""Who sent a write: the name that the client gave itself, its user, and its host. Each is empty if there is none."""
Author = tuple[str, str, str, str]
"""coord.cddl's `author`: the kind of write, followed by its `Writer`."""


def check_asked(writes: list[Any]) -> None:
    """Validate the `writes` argument of an `authors` request, which is a list of `[key, revisions]` pairs.

    Raises `InvalidArgument` if a pair is malformed, or if the request asks about too many revisions.
    """
    for item in writes:
        is_pair = type(item) is list and len(item) == 2 and type(item[0]) is bytes and type(item[1]) is list
        if not is_pair or not item[0] or not item[1] or not all(type(one) is int and one > 0 for one in item[1]):
            raise InvalidArgument(
                "coord: an authors request must be a list of keys, each with the revisions at which it was written"
            )
    if sum(len(revisions) for _, revisions in writes) > PAST_PAGE_ITEMS:
        raise InvalidArgument(
            f"coord: one request may ask for the authors of at most {PAST_PAGE_ITEMS} writes: split it"
        )
