"""Join tokens, and how a cluster records them. docs/internals/joining.md has the exchange.

An open token is a role without permissions, whose name has the token's hash. Only root can make or list roles, and
every release stores them. A used token also has a user of that name.
"""

from __future__ import annotations

import re
from base64 import b32decode, b32encode
from hashlib import sha256
from typing import Final

from attrs import astuple, field, frozen

from coord.codec import decode, encode
from coord.errors import DecodeError
from coord.protocol.entries import Member

JOIN_PATH: Final = "/join"
TOKEN_PREFIX: Final = "coord1"
_CHECKSUM_BYTES: Final = 4
_TYPES: Final = [str, int, bytes, bytes, list, int]
_RECORD: Final = re.compile(r"invite:(.+):([0-9]{1,12}):[0-9a-f]{32}(?:-([0-9a-f]{1,16}))?")
_HASH_PREFIX: Final = "$2a$10$"
_TAG_CHARACTERS: Final = 11


@frozen
class Token:
    """Lets one host become the member `name`, in place of the member `replaces` unless that is 0."""

    name: str
    expires_at: int
    secret: bytes = field(repr=False)
    ca_pin: bytes
    endpoints: list[str]
    replaces: int
    maker: int = 0
    """The member on whose host the token was made, or 0 if that is unknown. Release 0.4 reads only those with 0."""

    def text(self) -> str:
        """Return the token as one word of letters and digits."""
        body = encode(list(astuple(self))[: None if self.maker else -1])
        return TOKEN_PREFIX + b32encode(body + sha256(body).digest()[:_CHECKSUM_BYTES]).decode().rstrip("=").lower()

    def record(self, cluster_id: int) -> str:
        """Return the name of its role. A restored cluster has another id, so a backup revives no used token."""
        digest = sha256(f"{cluster_id} {self.text()}".encode()).hexdigest()
        return f"invite:{self.name}:{self.expires_at}:{digest[:32]}" + (f"-{self.maker:x}" if self.maker else "")


def parse_token(text: str) -> Token | None:
    """Return the token, or None if the text is cut or changed."""
    digits = text.removeprefix(TOKEN_PREFIX).upper()
    try:
        items = decode(b32decode(digits + "=" * (-len(digits) % 8))[:-_CHECKSUM_BYTES])
    except (ValueError, DecodeError):
        return None
    if type(items) is not list or list(map(type, items)) not in (_TYPES, [*_TYPES, int]):
        return None
    token = Token(*items)
    return token if {type(one) for one in token.endpoints} == {str} and token.text() == text else None


def parse_record(role: str) -> tuple[str, int] | None:
    """Return the member's name and the expiry in the name of a token's role or user. Other names give None."""
    found = _RECORD.fullmatch(role)
    return None if found is None else (found[1], int(found[2]))


def maker_of(record: str) -> int:
    """Return the `maker` of the token with this record."""
    found = _RECORD.fullmatch(record)
    return int(found[3], 16) if found and found[3] else 0


def ca_pin(pem: str) -> bytes:
    """Return the hash of a whole CA file. A pin of one certificate would let an impostor add its own to the file."""
    return sha256("".join(pem.split()).encode()).digest()


def claim_hash(claim: str, peer_url: str = "", replaces: int = 0) -> str:
    """Return what a used token's user has in place of a password hash. It has that form, and fits no password.

    The place of the salt tells which member the token adds. Release 0.4 expects it without a `peer_url`.
    """
    salt = _tag(peer_url) + _tag(replaces) if peer_url else "." * 2 * _TAG_CHARACTERS
    return _HASH_PREFIX + salt + sha256(claim.encode()).hexdigest()[:31]


def is_claim_of(hashed: str, member: Member) -> bool:
    """Return whether a `claim_hash` is that of a member's host. The member that it replaces can have the same URL."""
    salt = hashed.removeprefix(_HASH_PREFIX)
    is_replaced = salt.startswith(_tag(member.id), _TAG_CHARACTERS)
    return not is_replaced and salt.startswith(tuple(map(_tag, member.peer_urls)))


def _tag(value: str | int) -> str:
    return sha256(str(value).encode()).hexdigest()[:_TAG_CHARACTERS]
