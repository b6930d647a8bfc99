"""The blocking client's plain methods are generated from the async ones, so a call is written once."""

from __future__ import annotations

import inspect

import coord
from coord.client.methods import Methods
from scripts.unasync import SOURCE, TARGET, unasync

CALLS = [name for name, _ in inspect.getmembers(Methods, inspect.iscoroutinefunction) if not name.startswith("_")]


def test_the_generated_methods_are_current() -> None:
    generated = unasync(SOURCE.read_text(encoding="utf-8"))
    assert TARGET.read_text(encoding="utf-8") == generated, "run `make generate`"


def test_each_blocking_method_has_the_signature_and_the_docstring_of_the_async_one() -> None:
    assert {"put", "member_add", "role_grant"} < set(CALLS)
    for name in CALLS:
        original = getattr(coord.Client, name)
        blocking = getattr(coord.BlockingClient, name)
        assert not inspect.iscoroutinefunction(blocking), name
        assert (inspect.signature(blocking), blocking.__doc__) == (inspect.signature(original), original.__doc__)
