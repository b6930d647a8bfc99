"""Which keys a mirror copies, which it skips, and what they are called in the target. Pure."""

from __future__ import annotations

from typing import Final

from attrs import frozen

from coord.copying.mirror.checkpoint import CHECKPOINTS

SKIPPED_PREFIXES: Final = (CHECKPOINTS,)


def is_skipped(key: bytes) -> bool:
    """Return True for a key that no mirror copies from the source, or compares or deletes in the target."""
    return key.startswith(SKIPPED_PREFIXES)


@frozen
class KeyMapping:
    """Which keys are mirrored: those with the prefix `source`. In the target, they have the prefix `target` instead."""

    source: bytes
    target: bytes

    def target_key(self, key: bytes) -> bytes:
        """Return the name of a key in the target. Raises `ValueError` if it cannot have that name."""
        found = self.target + key[len(self.source) :]
        if not found or is_skipped(found):
            raise ValueError(f"{shown(key)} would get the invalid name {shown(found)}: choose another --dest-prefix")
        return found

    def source_key(self, key: bytes) -> bytes:
        """Return the name in the source of a key of the target."""
        return self.source + key[len(self.target) :]

    @property
    def checkpoint_key(self) -> bytes:
        """The key of the mirror's checkpoint in the target."""
        return CHECKPOINTS + self.target


def shown(key: bytes) -> str:
    """Return a key or a prefix as quoted text, for messages."""
    return f"'{key.decode('utf-8', 'backslashreplace')}'"


def overlap(one: bytes, other: bytes) -> bool:
    """Return True if the two prefixes overlap, which means that one starts with the other."""
    return one.startswith(other) or other.startswith(one)
