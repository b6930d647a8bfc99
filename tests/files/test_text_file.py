"""Text is read with plain line ends. `tests/config/test_text.py` has the encodings and the errors."""

from coord.files.text_file import decode_text


def test_all_line_ends_become_newlines():
    assert decode_text(b"a\r\nb\rc\n") == "a\nb\nc\n"
