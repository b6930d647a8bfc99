"""Password hashes in the bcrypt format that etcd uses. Only hashes are stored and replicated, never a password.

With the same format, users keep their passwords when they move from etcd to coord, or back. A hash is text such as
`$2a$10$salt-and-hash`, where the second number is the binary logarithm of the cost.
"""

from __future__ import annotations

import re
from base64 import b64encode
from typing import Final

import bcrypt

from coord.errors import InvalidArgument

SALT_BYTES: Final = 16
RESET_FILE: Final = "reset-root"
"""The name of the file in a data directory that holds the hash of a new password, in order to reset root's password."""
PASSWORD_BYTES_MAX: Final = 72
"""The longest password. bcrypt would ignore any further bytes."""
DUMMY_HASH: Final = "$2a$10$" + "." * 53
"""A hash that matches no password, but takes as long to check as a real hash."""
_HEAD: Final = b"$2a$10$"
"""The bcrypt prefix of new hashes. At this cost of 10, computing one hash takes about 60 ms."""
_COSTS: Final = range(4, 17)
"""The bcrypt costs that are accepted. At the highest, checking a password takes four seconds. etcd allows higher costs,
but they make logins too slow to be usable there too."""
_HASH: Final = re.compile(r"\$2[aby]\$(\d\d)\$[./A-Za-z0-9]{53}")
_DIGITS: Final = bytes.maketrans(
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/",
    b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789",
)
"""A translation table from the standard base64 alphabet to bcrypt's alphabet."""


def check_password(password: str) -> None:
    """Raise `InvalidArgument` for a password that bcrypt cannot take."""
    secret = password.encode()
    if len(secret) > PASSWORD_BYTES_MAX:
        raise InvalidArgument(
            f"coord: a password must be at most {PASSWORD_BYTES_MAX} bytes long, but this one has {len(secret)}"
        )
    if b"\0" in secret:
        raise InvalidArgument("coord: a password must not contain NUL bytes")


def hash_password(password: str, salt: bytes) -> str:
    """Return the bcrypt hash of a password, using the random bytes `salt`.

    Raises `InvalidArgument` if the password is too long, or contains a zero byte.
    """
    check_password(password)
    return bcrypt.hashpw(password.encode(), _HEAD + b64encode(salt).rstrip(b"=").translate(_DIGITS)).decode()


def is_hash(text: str) -> bool:
    """Return True if `text` has the form of a bcrypt hash, with an accepted cost."""
    found = _HASH.fullmatch(text)
    return found is not None and int(found[1]) in _COSTS


def is_password(password: str, text: str) -> bool:
    """Return True if `password` matches the bcrypt hash `text`. An empty password or hash never matches.

    Stores from etcd and from release 0.2 can hold the hash of the empty string, if a request left out the password.
    That must not let anybody log in.
    """
    # Truncate the password, because older versions of etcd accepted longer passwords and truncated them too.
    secret = password.encode()[:PASSWORD_BYTES_MAX]
    try:
        return bool(text and secret) and b"\0" not in secret and bcrypt.checkpw(secret, text.encode())
    except ValueError:
        return False  # bcrypt rejects some salts that look well-formed
