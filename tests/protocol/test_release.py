"""Releases are compared by their numbers, so 0.10 comes after 0.9, and is not 0.1."""

from __future__ import annotations

from itertools import pairwise

import pytest

from coord.protocol.peer.release import known_by, numbers_of


def test_releases_sort_by_their_numbers() -> None:
    names = ["0.1.0", "0.2", "0.9.0", "0.9.12", "0.10", "0.10.0", "0.10.1", "1.0"]
    assert all(numbers_of(older) < numbers_of(newer) for older, newer in pairwise(names))


@pytest.mark.parametrize(
    ("name", "version"),
    [
        ("0.1", 1),
        ("0.9.0", 6),
        ("0.10", 7),
        ("0.10.3", 7),
        ("0.11", 0),
        ("0.100", 0),
        ("1.0", 7),
        ("1.1", 0),
        ("2.0", 7),
        ("2.1", 0),
        ("3.0", 7),
    ],
)
def test_the_cluster_version_of_a_release(name: str, version: int) -> None:
    assert known_by(name) == version
