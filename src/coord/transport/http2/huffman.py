"""Decodes the Huffman code of header strings (RFC 7541 §5.2 and appendix B).

The code is canonical, so the lengths of its codes define it.
"""

from __future__ import annotations

from typing import Final

_BY_LENGTH: Final = {
    5: b"012aceiost",
    6: b" %-./3456789=A_bdfghlmnpru",
    7: b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: b"&*,;XZ",
    10: b'!"()?',
    11: b"'+|",
    12: b"#>",
    13: b"\x00$@[]~",
    14: b"^}",
    15: b"<`{",
    19: b"\\\xc3\xd0",
    20: b"\x80\x82\x83\xa2\xb8\xc2\xe0\xe2",
    21: b"\x99\xa1\xa7\xac\xb0\xb1\xb3\xd1\xd8\xd9\xe3\xe5\xe6",
    22: b"\x81\x84\x85\x86\x88\x92\x9a\x9c\xa0\xa3\xa4\xa9\xaa\xad\xb2\xb5\xb9\xba\xbb\xbd\xbe\xc4\xc6\xe4\xe8\xe9",
    23: b"\x01\x87\x89\x8a\x8b\x8c\x8d\x8f\x93\x95\x96\x97\x98\x9b\x9d\x9e\xa5\xa6\xa8\xae\xaf"
    b"\xb4\xb6\xb7\xbc\xbf\xc5\xe7\xef",
    24: b"\t\x8e\x90\x91\x94\x9f\xab\xce\xd7\xe1\xec\xed",
    25: b"\xc7\xcf\xea\xeb",
    26: b"\xc0\xc1\xc8\xc9\xca\xcd\xd2\xd5\xda\xdb\xee\xf0\xf2\xf3\xff",
    27: b"\xcb\xcc\xd3\xd4\xd6\xdd\xde\xdf\xf1\xf4\xf5\xf6\xf7\xf8\xfa\xfb\xfc\xfd\xfe",
    28: b"\x02\x03\x04\x05\x06\x07\x08\x0b\x0c\x0e\x0f\x10\x11\x12\x13\x14\x15\x17\x18\x19\x1a\x1b\x1c"
    b"\x1d\x1e\x1f\x7f\xdc\xf9",
    30: b"\n\r\x16",
}
"""For each Huffman code length in bits, the bytes whose codes have that length, in the order of their codes."""


def _codes() -> dict[int, str]:
    """Map each Huffman code to its character. Each code gets an extra leading 1 bit, to preserve its leading zeros."""
    codes = {}
    code = 0
    length = 0
    for next_length, row in _BY_LENGTH.items():
        code <<= next_length - length
        length = next_length
        for byte in row:
            codes[1 << length | code] = chr(byte)
            code += 1
    return codes


_CODES: Final = _codes()
_PADDINGS: Final = frozenset((1 << length) - 1 for length in range(1, 9))
"""The valid leftover bits at the end of a string: up to seven 1 bits of padding, after the decoder's leading marker
bit."""


class _Steps(dict[int, tuple[int, str]]):
    """A lazily filled transition table for decoding Huffman code one byte at a time.

    The key combines the bits left over from earlier bytes with the next byte. The value is the new leftover bits and
    the decoded text. There are up to 65 536 keys, but only a few hundred occur in practice.
    """

    def __missing__(self, key: int) -> tuple[int, str]:
        left = key >> 8
        byte = key & 0xFF
        text = ""
        for shift in range(7, -1, -1):
            left = left << 1 | byte >> shift & 1
            if left in _CODES:
                text += _CODES[left]
                left = 1
        if left >> 30:
            raise ValueError("a string contains an invalid Huffman code")
        self[key] = left, text
        return left, text


_steps: Final = _Steps()


def decode(data: bytes) -> str:
    """Decode a string, with one character for each byte. Raises `ValueError` if it is invalid."""
    left = 1
    texts = []
    for byte in data:
        left, text = _steps[left << 8 | byte]
        texts.append(text)
    if left not in _PADDINGS:
        raise ValueError("a Huffman-encoded string is truncated or has invalid padding")
    return "".join(texts)
