"""Go's quoting, which `-w fields` prints and `coord txn` reads."""

from random import Random

import pytest

from coord.text import quoting
from coord.text.quoting import quote, quote_char, unquote


@pytest.mark.parametrize(
    ("data", "quoted"),
    [(b"", '""'), (b"a'b", '"a\'b"'), (b'\\"\n', r'"\\\"\n"'), (b"\\n\xff", r'"\\n\xff"'), ("é\u200b", r'"é\u200b"')],
)
def test_quotes_backslashes_and_unprintable_characters_are_escaped_once(data, quoted):
    assert quote(data) == quoted


def test_a_character_escapes_only_its_own_kind_of_quote():
    assert [quote_char(char) for char in "'\""] == [r"'\''", "'\"'"]


def test_quoted_bytes_are_read_back():
    random = Random(1)
    for _ in range(500):
        data = bytes(random.choices(b'\\"nx0\n\0\xc3\xa9\xff', k=8))
        assert unquote(quote(data)) == data


def test_a_long_value_is_not_handled_character_by_character(monkeypatch):
    asked = []
    monkeypatch.setattr(quoting, "printable", lambda text: asked.append(text) or text)
    quote(b"v" * 1000)
    assert len(asked) == 1
