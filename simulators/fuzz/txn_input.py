"""Generates input for `coord txn` with surplus text. A failed check raises `AssertionError`."""

from __future__ import annotations

import io
import random
import sys

from coord.cli.commands.keys.txn import read_transaction
from coord.command_base.errors import CommandError

_PARTS = (
    ('value("k") = "a b"', 'mod(`k`) > "1"'),
    ("put k 'a b'", 'del "k" --prefix', "get k l"),
    ('put "k" v --prev-kv', "del k l --range"),
)
_SURPLUS = (' mod("k") < "1"', ' "', " x y", " -h", "\n\n\n\nput k surplus")


def read(text: str) -> object:
    """Return the transaction of an input, or None if it is refused."""
    before, sys.stdin = sys.stdin, io.TextIOWrapper(io.BytesIO(text.encode()))
    try:
        return read_transaction(lambda _: None)
    except CommandError:
        return None
    finally:
        sys.stdin = before


def try_surplus(randomness: random.Random) -> None:
    """S42: what is added to a line or to the input is refused, or changes the transaction."""
    lines = [line for part in _PARTS for line in (*randomness.sample(part, randomness.randrange(3)), "")]
    plain = read("".join(f"{line}\n" for line in lines))
    assert plain is not None, f"{lines} are refused"
    lines[randomness.randrange(len(lines))] += randomness.choice(_SURPLUS)
    assert read("".join(f"{line}\n" for line in lines)) != plain, f"a part is dropped of {lines}"
