"""Many puts in one call: how to check them, and how to report their outcomes. Pure; for both clients."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from coord.client.requests import put_arguments
from coord.client.txn import Key
from coord.errors import PutsFailed
from coord.limits import PUTS_AT_ONCE_MAX
from coord.types import Revision

Pairs = Mapping[str, bytes] | Mapping[bytes, bytes] | Iterable[tuple[Key, bytes]]


def put_many_arguments(pairs: Pairs, lease: int) -> list[list[Any]]:
    """Return coord.cddl's `put` for each of `pairs`.

    Raises `TypeError` for a wrong key or value. Raises `ValueError` for a key that is given twice: a put that is sent
    again comes after the others, so it would be unknown which value stays.
    """
    items: Iterable[tuple[Key, bytes]] = pairs.items() if isinstance(pairs, Mapping) else pairs
    arguments: list[list[Any]] = []
    keys: set[bytes] = set()
    for key, value in items:
        put = put_arguments(key, value, lease, False, False, False)
        if put[0] in keys:
            raise ValueError(f"key {put[0]!r} is given twice")
        if len(arguments) == PUTS_AT_ONCE_MAX:
            raise ValueError(f"more than {PUTS_AT_ONCE_MAX} puts in one call")
        keys.add(put[0])
        arguments.append(put)
    return arguments


def revisions(arguments: Sequence[Sequence[Any]], outcomes: Sequence[Revision | Exception]) -> list[Revision]:
    """Return the revisions of the puts if all succeeded. Raises `PutsFailed`."""
    done = [outcome for outcome in outcomes if not isinstance(outcome, Exception)]
    if len(done) == len(outcomes):
        return done
    key, error = next(
        (put[0], outcome) for put, outcome in zip(arguments, outcomes, strict=True) if isinstance(outcome, Exception)
    )
    text = f"{len(outcomes) - len(done)} of {len(outcomes)} puts failed, the first of {key!r}: {error}"
    raise PutsFailed(text, outcomes)
