"""The keys that exist at the end of a file of etcd."""

from __future__ import annotations

from collections.abc import Iterator

from coord.errors import DamageError, DecodeError
from coord.etcd.files.bolt_reader import Bolt
from coord.etcd.files.key_values import read_key_value


def living(bolt: Bolt) -> Iterator[tuple[bytes, bytes, int]]:
    """Yield `(key, value, lease)` of each key that exists.

    Keys with a lease come last, because nobody renews their leases before a long import has ended. The file is read up
    to three times. In between, only the place of each key's last change is in memory.
    """
    bucket = bolt.buckets().get(b"key", b"")
    newest: dict[int, int] = {}
    place = 0
    try:
        for rows in bolt.pairs(bucket):
            for _, value in rows:
                # A hash is enough to tell keys apart, and is small. The keys could be large.
                newest[hash(read_key_value(value)[0])] = place
                place += 1
        has_leased = False
        for is_leased in (False, True):
            if is_leased and not has_leased:
                break
            place = 0
            for rows in bolt.pairs(bucket):
                for _, value in rows:
                    key, _, version, lease, content = read_key_value(value)
                    # The row of a delete has no version.
                    if version and newest[hash(key)] == place:
                        has_leased |= bool(lease)
                        if bool(lease) == is_leased:
                            yield key, content, lease
                    place += 1
    except DecodeError as error:
        raise DamageError(
            f"{bolt.name} is damaged in row {place} of its keys: {error}; take the snapshot again"
        ) from error
