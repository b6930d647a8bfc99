"""Keys are counted exactly, and in much less memory than their names need."""

from __future__ import annotations

import random
import tracemalloc

import pytest

from coord.store.snapshot.contents import KeyCount

pytestmark = pytest.mark.slow


def test_the_last_write_of_a_key_counts() -> None:
    rng = random.Random(1)
    count = KeyCount()
    living = set()
    for _ in range(400):
        writes = [(b"%d" % rng.randrange(20_000), rng.random() < 0.6) for _ in range(1_000)]
        count.note(writes)
        for key, exists in writes:
            (living.add if exists else living.discard)(key)
    assert count.total() == len(living)


def test_memory_stays_small_however_often_keys_are_written() -> None:
    keys = 100_000
    tracemalloc.start()
    try:
        count = KeyCount()
        for _ in range(3):
            for first in range(0, keys, 1_000):
                count.note((b"a key with a long name/%d" % number, True) for number in range(first, first + 1_000))
        assert count.total() == keys
        assert tracemalloc.get_traced_memory()[1] < 30 * keys, "a set of numbers takes three times that"
    finally:
        tracemalloc.stop()
