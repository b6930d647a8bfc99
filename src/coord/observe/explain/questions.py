"""What `--lock`, `--service` and `--key` ask, and which lines tell of that name."""

from __future__ import annotations

import re
from typing import Final

from attrs import evolve, frozen

from coord.observe.event_spec import KEY_BYTES_SHOWN
from coord.observe.explain.event import Event
from coord.observe.explain.logs import Finding
from coord.observe.explain.rules.actions import AUDITED, KEYS_DELETED
from coord.observe.explain.rules.holders import KINDS, LOSSES, locks_of
from coord.observe.lock_names import is_named

ABOUT_NAMES: Final = (*LOSSES, KEYS_DELETED)
"""The events that a question narrows."""
_CUT: Final = re.compile(r"… \(\d+ bytes\)\Z")
_UNKNOWN: Final = {
    "lock": "The logs have nothing about a lock that its holder has released, or a session that it has closed. "
    "A client before 0.8, or one of etcd, does not report why it gave up a session, and clients of etcd with the same "
    "user and host cannot be told apart.",
    "service": "The logs have nothing about an instance that its program has removed, as after a failed health check. "
    "'coord history' shows when its key was deleted.",
    "key": "Without --audit, the logs have nothing about a put, a delete of single keys, or a key whose lease has "
    "expired. 'coord history' shows when it changed, and 'coord revert' brings it back.",
}
_NAMESPACE: Final = "If the program has a namespace and you have none, put that namespace before the name."
SUBJECTS: Final = tuple(_UNKNOWN)


@frozen
class Question:
    """`about` is `lock`, `service` or `key`. The name of a key also stands for all keys that begin with it."""

    about: str
    name: str

    @property
    def prefix(self) -> str:
        """The beginning of the keys that it asks for."""
        return self.name if self.about == "key" else self.name.removesuffix("/") + "/"

    @property
    def unanswered(self) -> str:
        """What to say if no line tells of it."""
        return f"No line tells how that {self.about} was lost. {_NAMESPACE} {_UNKNOWN[self.about]}"

    def is_told_by(self, finding: Finding) -> bool:
        """Return whether a line of a finding tells of the name."""
        return any(event.name in ABOUT_NAMES and self.matches(event) for event in finding.events)

    def is_answered_by(self, finding: Finding) -> bool:
        """Return whether a finding says how it was lost. A delete of a range may have found no lock there."""
        return (self.about == "key" or finding.kind in KINDS) and self.is_told_by(finding)

    def matches(self, event: Event) -> bool:
        """Return whether a line tells of the name, or of a range that includes it."""
        if event.name == KEYS_DELETED:
            start = _key_of(event.text("prefix"))
            end = _key_of(event.text("end")) if event.text("end") else None
            return self._overlaps(start, start) and self._overlaps(_key_of(event.text("start")), end)
        if event.name == AUDITED and "lock" not in event.line:
            return any(map(self._is_audited, event.texts("keys")))
        if self.about == "key":
            stored = [*locks_of(event), *(f"{one}/instance" for one in event.texts("services"))]
            return any(f"{one}/".startswith(self.name) or self._is_key_of(event, one) for one in stored)
        if self.about == "service":
            return _shown(self.name.rstrip("/")) in event.texts("services")
        # An error about a session shows the id of its lease.
        is_session = event.text("lease") == self.name != ""
        stored = locks_of(event) + event.texts("services")
        return is_session or any(is_named(one, _shown(self.name)) for one in stored)

    def with_name_first(self, event: Event) -> Event:
        """Put the lock that is asked for first in a line, because a sentence names only a few."""
        locks = sorted(event.texts("locks"), key=lambda one: not is_named(one, _shown(self.name)))
        return evolve(event, line={**event.line, "locks": locks}) if locks else event

    def _is_key_of(self, event: Event, stored: str) -> bool:
        return self.name == f"{stored}/{event.text('lease')}"

    def _is_audited(self, keys: str) -> bool:
        start, is_range, end = keys.partition(" … ")
        if not is_range:
            return start.startswith(self.prefix)
        return self._overlaps(start.encode(), end.encode() or None)

    def _overlaps(self, start: bytes, end: bytes | None) -> bool:
        """Return whether a range has a key with the prefix. If `end` is `start`, it is all keys that begin so."""
        prefix = self.prefix.encode(errors="replace")[:KEY_BYTES_SHOWN]
        if end == start:
            return prefix.startswith(start) or start.startswith(prefix)
        return start[: len(prefix)] <= prefix and (end is None or prefix < end)


def _shown(name: str) -> str:
    """Return a name as a line has it."""
    return name.encode(errors="replace")[:KEY_BYTES_SHOWN].decode(errors="backslashreplace")


def _key_of(shown: str) -> bytes:
    """Undo `show_key`."""
    escaped = _CUT.sub("", shown).encode(errors="replace")
    return re.sub(rb"\\(?:x[0-9a-f]{2}|[\\'nrt])", _unescape, escaped)


def _unescape(found: re.Match[bytes]) -> bytes:
    return found[0].decode("unicode_escape").encode("latin-1")
