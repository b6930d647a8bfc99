"""Keeps passwords, private keys and join tokens out of messages, wherever they were put by mistake.

They are known by their shapes. `refuse_secret` stops one where it arrives, before it is cut into parts, looked up as a
host or made the name of a file. `redact` is for all that leaves as a message.
"""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "…"
_WORD_CHARACTERS_MIN: Final = 40
"""A token is longer, and so is a line of base64."""
_KEY: Final = (
    r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY(?s:.*?)(?:-----END [A-Z ]{0,20}KEY-----|\Z)"
    # Without its first line, or in base64 once more, as in a Secret of Kubernetes.
    r"|(?<![\w/])(?:MI[IGH]|MH[cQ]|MC4C|LS0tLS1CRUdJTi)[A-Za-z0-9+/]{40}[A-Za-z0-9+/=\s\\]*"
)
_TOKEN: Final = r"(?i:coord1[a-z2-7]{40,})"
_PROFILE: Final = (
    r"""(?<![\w-])password\\*["']?\s*[=:]\s*\\*["'](?s:.*)"""
    # The two usual first lines, in base64.
    r"|(?:IyBBIHByb2ZpbGU|ZW5kcG9pbnRz)[A-Za-z0-9+/=\s\\]*"
)
_REFUSALS: Final = {
    _PROFILE: "the text of a profile: save it in a file, and name that file with --profile or COORD_PROFILE",
    _KEY: "the text of a key or certificate: save it in a file in PEM format, and name that file",
    _TOKEN: "a join token: only 'coord join' takes one, as its argument",
}
_SECRETS: Final = "|".join(
    (
        r"(?P<name>(?i:passw(?:or)?d)(?: *= *|:(?! )))(?=\S).*",
        r"(?P<yaml>(?:\n|\\n) *password: ).*",
        # In a URL, a password may have any character. What follows a port is none.
        r"(?P<url>://[^/:@\s\[]{0,256}+:)(?!\d+[/,:;\s\"']).{0,256}(?=@)",
        r"(?P<login>(?<=\w):)(?!//)[^\s\"']{1,256}(?=@[\w.:\[\]-]{1,256}(?::\d|/?[\",]))",
    )
)
"""Each begins with a group that stays."""
_LOGIN: Final = r"(?s)(?:^|[,=]|://)(?!localhost:|unixs?:)([A-Za-z_][\w.-]*:)(?!//|:|\d{1,5}(?:[,/:\s]|$))(.{4,})"
"""`NAME:PASSWORD`, which an address is not. Fewer characters are rather a mistyped port."""


def redact(text: str) -> str:
    """Return `text` without the secrets in it."""
    # Each field of each log line comes here. Few can have a secret, and this test takes a tenth of the time.
    has_long_word = max(map(len, text.split()), default=0) > _WORD_CHARACTERS_MIN
    if not (has_long_word or "@" in text or "PRIVATE KEY" in text or "passw" in text.lower()):
        return text
    text = re.sub("|".join(_REFUSALS), HIDDEN, text)
    return re.sub(_SECRETS, lambda found: found[str(found.lastgroup)] + HIDDEN, text)


def hide_login(message: str, refused: str) -> str:
    """Return `message` without the password of `refused`, if that looks like `NAME:PASSWORD`.

    Keys look the same, so `redact` cannot do this. It is for a text that its place does not take.
    """
    if not (found := re.search(_LOGIN, refused)):
        return message
    name, password = found.groups()
    # As it is, and in the quotes of Python and of Go.
    for written in (password, repr(password)[1:-1], re.sub(r'["\\]', r"\\\g<0>", password)):
        message = message.replace(name + written, name + HIDDEN)
    return message


def redacted_repr(value: object) -> str:
    """Return the `repr` of a field that may have got a secret by mistake."""
    return redact(repr(value))


def refuse_secret(place: str, text: str) -> None:
    """Raise `ValueError` if `text` is a secret, which `place` does not take. The message does not repeat it."""
    for shape, what in _REFUSALS.items():
        if re.search(shape, text):
            raise ValueError(f"{place} has {what}")
