"""Hashes of passwords: etcd and coord understand each other's."""

from __future__ import annotations

import pytest

from coord.errors import InvalidArgument
from coord.protocol.access.passwords import DUMMY_HASH, SALT_BYTES, hash_password, is_hash, is_password

SALT = bytes(SALT_BYTES)
OF_GO = "$2a$10$XajjQvNhvvRt5GSeFk1xFeyqRrsxkhBkUiQeg0dt.wU1qD4aFDcga"
"""The hash of "allmine" by the library that etcd uses."""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("password", "hashed"),
    [
        ("allmine", OF_GO),
        ("allmine", OF_GO.replace("$2a", "$2b")),
        ("allmine", OF_GO.replace("$2a", "$2y")),
        ("U*U", "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW"),
    ],
)
def test_users_of_etcd_keep_their_passwords(password: str, hashed: str) -> None:
    assert is_hash(hashed)
    assert is_password(password, hashed)
    assert not is_password(password + "x", hashed)


def test_etcd_accepts_coords_password_hashes() -> None:
    assert hash_password("allmine", bytes.fromhex("65c9654b13e3c714efec85201e6df31e")) == OF_GO


def test_a_password_that_bcrypt_would_cut_is_refused() -> None:
    longest = "ä" * 36
    hashed = hash_password(longest, SALT)
    assert is_password(longest, hashed)
    with pytest.raises(InvalidArgument, match="a password must be at most 72 bytes long, but this one has 73"):
        hash_password(longest + "x", SALT)
    with pytest.raises(InvalidArgument, match="NUL bytes"):
        hash_password("a\0b", SALT)
    assert not is_password("a\0b", hashed)


@pytest.mark.parametrize(
    "text", ["", "allmine", "$2a$10$short", OF_GO + "x", OF_GO.replace("$10", "$31"), "$2c" + OF_GO[3:]]
)
def test_text_that_is_no_hash_is_recognized(text: str) -> None:
    assert not is_hash(text)


def test_empty_and_dummy_hashes_match_no_password() -> None:
    assert not is_password("", "")
    assert not is_password("", DUMMY_HASH)
    assert is_hash(DUMMY_HASH)


def test_a_hash_whose_salt_bcrypt_refuses_matches_no_password() -> None:
    text = "$2a$04$" + "z" * 53
    assert is_hash(text)
    assert not is_password("secret", text)
