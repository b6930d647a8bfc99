"""Signs and verifies auth tokens. Every member can verify a token without asking another, even after a restart.

A token is `content.signature` or `content.nonce.signature`, with each part in base64. The signing key is part of the
replicated state.
"""

from __future__ import annotations

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from typing import Any

from coord.codec import decode, encode
from coord.errors import DecodeError
from coord.mvcc.auth.store import invalid_token


def sign(key: bytes, content: list[Any], nonce: bytes = b"") -> str:
    """Return a token that holds `content` and the optional nonce, signed with `key`."""
    signed = b".".join(urlsafe_b64encode(part) for part in (encode(content), nonce) if part)
    return f"{signed.decode()}.{urlsafe_b64encode(hmac.digest(key, signed, 'sha256')).decode()}"


def read(key: bytes, token: str) -> list[Any]:
    """Return the content of a token. Raises `Unauthenticated` if it is not signed with this key."""
    signed, _, signature = token.rpartition(".")
    expected = urlsafe_b64encode(hmac.digest(key, signed.encode(), "sha256"))
    if not key or not hmac.compare_digest(signature.encode(), expected):
        raise invalid_token()
    return content_of(token)


def content_of(token: str) -> list[Any]:
    """Return the content of a token without checking its signature. Use it only for tokens known to be genuine."""
    try:
        content: list[Any] = decode(urlsafe_b64decode(token.partition(".")[0]))
    except ValueError, DecodeError:
        raise invalid_token() from None
    return content
