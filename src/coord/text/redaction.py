"""Keeps passwords, private keys and join tokens out of messages, even if a user put them in the wrong place.

Secrets are recognized by patterns. `refuse_secret` rejects a secret on input, before it could be split up, looked up as
a host name or used as a file name. `redact` removes secrets from log lines and from the error messages of commands.
"""

from __future__ import annotations

import re
from typing import Final

HIDDEN: Final = "…"
PROFILE_START: Final = "# A profile "
"""Begins the file of a profile. `_PROFILE` knows these words in Base64, also in released commands: keep them."""
_WORD_CHARACTERS_MIN: Final = 40
"""Join tokens and lines of base64 are longer than this, so a text without a longer word cannot contain either."""
_KEY: Final = (
    r"-----BEGIN [A-Z ]{0,20}PRIVATE KEY(?s:.*?)(?:-----END [A-Z ]{0,20}KEY-----|\Z)"
    # Also match a key without its BEGIN line, and a PEM file that was base64-encoded again, as in a Kubernetes Secret.
    r"|(?<![\w/])(?:MI[IGH]|MH[cQ]|MC4C|LS0tLS1CRUdJTi)[A-Za-z0-9+/]{40}[A-Za-z0-9+/=\s\\]*"
)
_TOKEN: Final = r"(?i:coord1[a-z2-7]{40,})"
_PROFILE: Final = (
    r"""(?<![\w-])password\\*["']?\s*[=:]\s*\\*["'](?s:.*)"""
    # Also match a base64-encoded client profile, by the two ways in which its first line usually starts.
    r"|(?:IyBBIHByb2ZpbGU|ZW5kcG9pbnRz)[A-Za-z0-9+/=\s\\]*"
)
_REFUSALS: Final = {
    _PROFILE: "the text of a profile: save it in a file, and pass its path with --profile or COORD_PROFILE",
    _KEY: "the text of a key or certificate: save it in a PEM file, and pass the path of that file instead",
    _TOKEN: "a join token: pass such a token only to 'coord join', as its argument",
}
_SECRETS: Final = "|".join(
    (
        r"(?P<name>(?i:passw(?:or)?d)(?: *= *|:(?! )))(?=\S).*",
        r"(?P<yaml>(?:\n|\\n) *password: ).*",
        # A password in a URL may contain any character. Digits followed by a delimiter are a port, not a password.
        r"(?P<url>://[^/:@\s\[]{0,256}+:)(?!\d+[/,:;\s\"']).{0,256}(?=@)",
        r"(?P<login>(?<=\w):)(?!//)[^\s\"']{1,256}(?=@[\w.:\[\]-]{1,256}(?::\d|/?[\",]))",
    )
)
"""Patterns for passwords. Each starts with a named group for the text before the password, which `redact` keeps."""
_LOGIN: Final = r"(?s)(?:^|[,=]|://)(?!localhost:|unixs?:)([A-Za-z_][\w.-]*:)(?!//|:|\d{1,5}(?:[,/:\s]|$))(.{4,})"
"""Matches `NAME:PASSWORD`, but not `HOST:PORT`. Fewer than four characters after the colon are more likely a mistyped
port."""


def redact(text: str) -> str:
    """Return `text` without the secrets in it."""
    # This runs for every field of every log line, and few of them can contain a secret. This pre-check takes a tenth of
    # the time of the regular expressions.
    has_long_word = max(map(len, text.split()), default=0) > _WORD_CHARACTERS_MIN
    if not (has_long_word or "@" in text or "PRIVATE KEY" in text or "passw" in text.lower()):
        return text
    text = re.sub("|".join(_REFUSALS), HIDDEN, text)
    return re.sub(_SECRETS, lambda found: found[str(found.lastgroup)] + HIDDEN, text)


def hide_login(message: str, refused: str) -> str:
    """Remove the password from `message`, if the rejected input `refused` looks like `NAME:PASSWORD`.

    `redact` cannot do this in general, because ordinary keys in the store may look the same. Use this function for
    error messages about an invalid argument.
    """
    if not (found := re.search(_LOGIN, refused)):
        return message
    name, password = found.groups()
    # The password may appear verbatim, or escaped as in a quoted Python or Go string.
    for written in (password, repr(password)[1:-1], re.sub(r'["\\]', r"\\\g<0>", password)):
        message = message.replace(name + written, name + HIDDEN)
    return message


def redacted_repr(value: object) -> str:
    """Return `repr(value)` with secrets removed, for fields into which a user might paste a secret by mistake."""
    return redact(repr(value))


def refuse_secret(place: str, text: str) -> None:
    """Raise `ValueError` if `text` contains a private key, a join token or a client profile.

    `place` names the flag or field that `text` was given for. The error message does not repeat the secret.
    """
    for shape, what in _REFUSALS.items():
        if re.search(shape, text):
            raise ValueError(f"{place} contains {what}")
