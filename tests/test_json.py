"""Values in JSON: what a program puts is what it reads, and anything else gets an error of one sentence."""

from __future__ import annotations

from typing import Any

import pytest

import coord
from coord.types import LeaseId, Revision


def pair(value: bytes) -> coord.KeyValue:
    return coord.KeyValue(b"cfg/limits", Revision(1), Revision(1), 1, LeaseId(0), value)


@pytest.mark.parametrize("value", [{"größe": [1, 2.5, None, True]}, "text", 2**70 + 1, []])
def test_a_json_value_is_read_as_it_was_put(value: Any) -> None:
    assert pair(coord.to_json(value)).json() == value


def test_stored_json_is_human_readable() -> None:
    assert coord.to_json({"größe": [1, 2]}) == '{"größe":[1,2]}'.encode()


@pytest.mark.parametrize("value", [b"", b"green", b"\xff", b"{", b"NaN", b"[" * 100_000])
def test_the_error_for_invalid_json_names_the_key(value: bytes) -> None:
    with pytest.raises(ValueError, match=r"^the value of cfg/limits is not valid JSON: [^\n]+$"):
        pair(value).json()


@pytest.mark.parametrize("value", [float("nan"), {1, 2}, b"bytes"])
def test_a_value_that_json_cannot_encode_is_refused(value: Any) -> None:
    with pytest.raises((TypeError, ValueError), match="JSON"):
        coord.to_json(value)
