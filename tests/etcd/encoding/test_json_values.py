"""The JSON gateway reads base64 in the forms that etcd reads, and refuses anything else."""

from __future__ import annotations

import pytest

from coord.errors import DecodeError
from coord.etcd.encoding.json import from_object


@pytest.mark.parametrize(
    ("text", "data"),
    [("", b""), ("+/8=", b"\xfb\xff"), ("-_8=", b"\xfb\xff"), ("-/8", b"\xfb\xff"), ("YQ", b"a"), ("YQ===", b"a")],
)
def test_base64_may_be_safe_for_urls_and_lack_its_padding(text: str, data: bytes) -> None:
    assert from_object("PutRequest", {"key": text})[0] == data


@pytest.mark.parametrize("text", ["Y", "YWJj YWJ", "YWJ\n", "YQ==YQ==", "YWJj====YWJj", "=YWJ", "YWJé", "YW*j"])
def test_other_characters_are_not_skipped(text: str) -> None:
    with pytest.raises(DecodeError, match="key must be base64-encoded"):
        from_object("PutRequest", {"key": text})
