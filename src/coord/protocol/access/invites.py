"""Join tokens, which let a new host join the cluster, and the records that the cluster keeps of them.

An unused token is recorded as a role without permissions, whose name contains the token's hash. Roles suit this because
only root can create or list them, and every release stores them. Using the token also creates a user of the same name.
docs/internals/joining.md describes the exchange.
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
    """A join token, which lets one host join the cluster as the member `name`.

    If `replaces` is not 0, the new member takes the place of the member with that id.
    """

    name: str
    expires_at: int
    secret: bytes = field(repr=False)
    ca_pin: bytes
    endpoints: list[str]
    replaces: int
    maker: int = 0
    """The id of the member on whose host the token was made, or 0 if that is unknown."""

    def text(self) -> str:
        """Return the token as one word of letters and digits."""
        body = encode(list(astuple(self))[: None if self.maker else -1])
        return TOKEN_PREFIX + b32encode(body + sha256(body).digest()[:_CHECKSUM_BYTES]).decode().rstrip("=").lower()

    def record(self, cluster_id: int) -> str:
        """Return the name of the role that records this token in the cluster.

        The name depends on the cluster id. A restored cluster has a new id, so restoring a backup cannot make a used
        token valid again.
        """
        digest = sha256(f"{cluster_id} {self.text()}".encode()).hexdigest()
        return f"invite:{self.name}:{self.expires_at}:{digest[:32]}" + (f"-{self.maker:x}" if self.maker else "")


def parse_token(text: str) -> Token | None:
    """Parse a join token. Return None if the text is truncated or altered."""
    digits = text.removeprefix(TOKEN_PREFIX).upper()
    try:
        items = decode(b32decode(digits + "=" * (-len(digits) % 8))[:-_CHECKSUM_BYTES])
    except ValueError, DecodeError:
        return None
    if type(items) is not list or list(map(type, items)) not in (_TYPES, [*_TYPES, int]):
        return None
    token = Token(*items)
    return token if {type(one) for one in token.endpoints} == {str} and token.text() == text else None


def parse_record(role: str) -> tuple[str, int] | None:
    """Extract the member's name and the expiry time from the name of a role or user that records a join token.

    Return None if the name is not such a record.
    """
    found = _RECORD.fullmatch(role)
    return None if found is None else (found[1], int(found[2]))


def maker_of(record: str) -> int:
    """Return the id of the member on whose host a token was made, given the token's role name, or 0 if unknown."""
    found = _RECORD.fullmatch(record)
    return int(found[3], 16) if found and found[3] else 0


def ca_pin(pem: str) -> bytes:
    """Return the hash of a whole CA file, by which a joining host verifies the file.

    Pinning only one certificate would let an impostor add its own CA to the file.
    """
    return sha256("".join(pem.split()).encode()).digest()


def join_secret_hash(join_secret: str, peer_url: str = "", replaces: int = 0) -> str:
    """Return the value to store as the password hash of the user that marks a join token as used.

    The value looks like a bcrypt hash, but matches no password. It holds a hash of `join_secret`. In place of the salt
    it has hashes of `peer_url` and `replaces`, which identify the member that the token adds. Below cluster version 4,
    the form without a `peer_url` is stored.
    """
    salt = _tag(peer_url) + _tag(replaces) if peer_url else "." * 2 * _TAG_CHARACTERS
    return _HASH_PREFIX + salt + sha256(join_secret.encode()).hexdigest()[:31]


def is_hash_for(hashed: str, member: Member) -> bool:
    """Return whether `hashed`, a result of `join_secret_hash`, was made for the host that joins as `member`.

    Matching the peer URL is not enough, because the member that is being replaced can have the same URL.
    """
    salt = hashed.removeprefix(_HASH_PREFIX)
    is_replaced = salt.startswith(_tag(member.id), _TAG_CHARACTERS)
    return not is_replaced and salt.startswith(tuple(map(_tag, member.peer_urls)))


def _tag(value: str | int) -> str:
    return sha256(str(value).encode()).hexdigest()[:_TAG_CHARACTERS]
