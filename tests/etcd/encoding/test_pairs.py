"""The fast encoders of pairs agree with Google's library."""

from __future__ import annotations

import random

import pytest
from google.protobuf.message_factory import GetMessageClass

from coord.codec import encode
from coord.etcd.encoding.pairs import unread_pairs, write_pairs
from coord.etcd.encoding.protobuf import write
from coord.mvcc.index.key_index import KeyStates, pack_state
from coord.mvcc.records import encode_record
from simulators.stores.memory_backend import MemoryBackend

from .test_protobuf import POOL

RESPONSE = GetMessageClass(POOL.FindMessageTypeByName("etcdserverpb.RangeResponse"))


@pytest.mark.parametrize("has_leases", [False, True])
def test_pairs_with_numbers_and_keys_of_every_width(has_leases: bool) -> None:
    rng = random.Random(1)
    for bits in range(1, 64):
        rows = [
            (rng.randbytes(length), *(rng.getrandbits(rng.choice((bits, 3))) or 1 for _ in range(4)))
            for length in (1, 100, 127, 128, 20_000, 100)
        ]
        rows = [(*row[:4], row[4] if has_leases and place % 2 else 0) for place, row in enumerate(rows)]
        values = [bytes(length) for length in (0, 1, 127, 128, 0, 20_000)]
        records = [encode([*row, value]) for row, value in zip(rows, values, strict=True)]
        whole = [[*row[:4], value, row[4]] for row, value in zip(rows, values, strict=True)]
        names = "key", "create_revision", "mod_revision", "version", "value", "lease"
        expected = RESPONSE(kvs=[dict(zip(names, pair, strict=True)) for pair in whole]).SerializeToString()
        assert write_pairs(records) == write("RangeResponse", [None, whole, False, 0]) == expected

        states = [pack_state((mod, 7, create, version, lease)) for _, create, mod, version, lease in rows]
        keys = KeyStates([row[0] for row in rows], b"".join(states))
        plain = write("RangeResponse", [None, [[*row[:4], b"", row[4]] for row in rows], False, 0])
        assert RESPONSE.FromString(write_pairs(keys)) == RESPONSE.FromString(plain)
        assert RESPONSE.FromString(write_pairs(keys[:2]) + write_pairs(keys[2:])) == RESPONSE.FromString(plain)


def test_pairs_that_are_encoded_from_the_sizes_in_the_index():
    rng = random.Random(1)
    lengths = (0, 1, 23, 24, 127, 128, 255, 256, 16_384, 65_535, 65_536, 300_000)
    for bits in range(1, 64):
        backend = MemoryBackend()
        keys = []
        states = []
        records = []
        for sub, mod in enumerate(sorted(rng.getrandbits(bits) or 1 for _ in range(rng.choice((1, 9))))):
            numbers = [rng.randint(1, mod), rng.getrandbits(bits) or 1, rng.getrandbits(rng.choice((0, bits)))]
            keys.append(rng.randbytes(rng.choice(lengths[1:])))
            value = rng.randbytes(rng.choice(lengths))
            states.append(pack_state((mod, sub, *numbers), len(keys[-1]) + len(value)))
            records.append(encode_record(keys[-1], numbers[0], mod, *numbers[1:], value))
            backend.append(mod, sub, records[-1])
        parts = list(unread_pairs(KeyStates(keys, b"".join(states)), backend))
        assert [len(bytes(part)) for part in parts] == list(map(len, parts))
        assert RESPONSE.FromString(b"".join(map(bytes, parts))).SerializeToString() == write_pairs(records)
