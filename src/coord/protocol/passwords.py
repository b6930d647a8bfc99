"""Hashes of passwords, as etcd makes them. Only these are stored and replicated, never a password.

So users of an imported etcd keep their passwords, and can take them back. A hash is text: `$2a$10$salt-and-hash`. The
second number is the binary logarithm of the cost.
"""

from __future__ import annotations

import re
from base64 import b64encode
from typing import Final

import bcrypt

from coord.errors import InvalidArgument

SALT_BYTES: Final = 16
RESET_FILE: Final = "reset-root"
"""In a data directory: the hash of a new password for root."""
PASSWORD_BYTES_MAX: Final = 72
"""bcrypt ignores what comes after."""
DUMMY_HASH: Final = "$2a$10$" + "." * 53
"""A hash that matches no password, and takes as long to check as others."""
_HEAD: Final = b"$2a$10$"
"""One hash takes 60 ms."""
_COSTS: Final = range(4, 17)
"""The highest takes four seconds. etcd allows more, but there nobody could log in either."""
_HASH: Final = re.compile(r"\$2[aby]\$(\d\d)\$[./A-Za-z0-9]{53}")
_DIGITS: Final = bytes.maketrans(
    b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/",
    b"./ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789",
)
"""From the digits of base64 to those of bcrypt."""


def check_password(password: str) -> None:
    """Raise `InvalidArgument` for a password that bcrypt cannot take."""
    secret = password.encode()
    if len(secret) > PASSWORD_BYTES_MAX:
        raise InvalidArgument(f"coord: a password has at most {PASSWORD_BYTES_MAX} bytes, not {len(secret)}")
    if b"\0" in secret:
        raise InvalidArgument("coord: a password has no zero bytes")


def hash_password(password: str, salt: bytes) -> str:
    """Return the hash of a password. `salt` is random. Raises `InvalidArgument` for a password that does not fit."""
    check_password(password)
    return bcrypt.hashpw(password.encode(), _HEAD + b64encode(salt).rstrip(b"=").translate(_DIGITS)).decode()


def is_hash(text: str) -> bool:
    """Return True if `text` is such a hash."""
    found = _HASH.fullmatch(text)
    return found is not None and int(found[1]) in _COSTS


def is_password(password: str, text: str) -> bool:
    """Return True if the hash `text` belongs to this password. Never if either is empty.

    Stores of etcd and of release 0.2 can hold the hash of the empty text, where a request had left out the password.
    """
    # An older etcd took longer passwords too, and cut them.
    secret = password.encode()[:PASSWORD_BYTES_MAX]
    try:
        return bool(text and secret) and b"\0" not in secret and bcrypt.checkpw(secret, text.encode())
    except ValueError:
        return False  # bcrypt refuses some salts that have the form of one
