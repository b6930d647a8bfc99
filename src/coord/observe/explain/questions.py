"""What `--lock`, `--service` and `--key` ask, and which lines tell of that name."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import evolve, frozen

from coord.observe.event_spec import KEY_BYTES_SHOWN
from coord.observe.explain.event import Event
from coord.observe.explain.incident import Incident
from coord.observe.explain.keys import key_of
from coord.observe.explain.logs import Finding
from coord.observe.explain.rules.actions import AUDITED, KEYS_DELETED, REPORTED
from coord.observe.explain.rules.holders import EXPIRIES, KINDS, LOCK_DELETED, LOSSES, REVOKED, locks_of
from coord.observe.lock_names import is_named

ABOUT_NAMES: Final = (*LOSSES, KEYS_DELETED)
"""The events that a question narrows."""
ABOUT_LEASES: Final = (*EXPIRIES, REVOKED, AUDITED, REPORTED)
"""The events that tell why a lease has ended."""
LATER_CHANGE: Final = "The logs have only some of the writes, so a later change may be missing."
_SHORT_STALL_S: Final = 2.0
_LEASE_DIGITS_MIN: Final = 12
"""A name that ends with so many digits of a lease's id is that id behind a namespace."""
_UNKNOWN: Final = {
    "lock": "The logs have nothing about a lock that its holder has released, or a session that it has closed. "
    "A client before 0.8, or one of etcd, does not report why it gave up a session, and clients of etcd with the same "
    "user and host cannot be told apart.",
    "service": "The logs have nothing about an instance that its program has removed, as after a failed health check. "
    "'coord history NAME/ --prefix' shows when its key was deleted.",
    "key": "Without --audit, the logs have nothing about a put, a delete of single keys, or a key whose lease has "
    "expired. 'coord history' shows when it changed, and who changed it.",
}
NAMESPACE_HINT: Final = "If the program has a namespace and you have none, give it too, as in --namespace shop/."
SUBJECTS: Final = tuple(_UNKNOWN)


@frozen
class InHistory:
    """The writes that the store's history has found for a name. It has all those above `searched_after`."""

    revisions: frozenset[int]
    leases: frozenset[str]
    searched_after: int


@frozen
class Question:
    """`about` is `lock`, `service` or `key`. The name of a key also stands for all keys that begin with it.

    If the store's history has answered too, `in_history` says which lines can add a reason.
    """

    about: str
    name: str
    in_history: InHistory | None = None

    @property
    def prefix(self) -> str:
        """The beginning of the keys that it asks for."""
        return self.name if self.about == "key" else self.name.removesuffix("/") + "/"

    @property
    def unanswered(self) -> str:
        """What to say if no line tells of it."""
        return f"No line tells how that {self.about} was lost. {NAMESPACE_HINT} {_UNKNOWN[self.about]}"

    def outlasts_history(self, sentence: str) -> bool:
        """Return False for what a node says of an answer from the logs alone, which the history has made up for."""
        return sentence != LATER_CHANGE and not sentence.startswith(self.unanswered.partition(".")[0])

    def with_doubt(self, incident: Incident) -> Incident:
        """Add to the delete of a range that merely covers the name that it may not have deleted that name's keys."""
        deletes = [line for line in incident.evidence if line.get("event") == KEYS_DELETED]
        prefix = self.prefix.encode(errors="replace")
        is_certain = any(one.get("keys") and key_of(one.get("prefix") or "").startswith(prefix) for one in deletes)
        if not deletes or is_certain or incident.kind in KINDS:
            return incident
        doubt = f"The logs do not tell whether this {self.about} was among the deleted keys."
        return evolve(incident, summary=f"{incident.summary} {doubt}")

    def is_told_by(self, finding: Finding) -> bool:
        """Return whether a line of a finding tells of the name."""
        return any(event.name in ABOUT_NAMES and self.matches(event) for event in finding.events)

    def is_answered_by(self, finding: Finding) -> bool:
        """Return whether a finding says how it was lost. A delete of a range may have found no lock there."""
        return (self.about == "key" or finding.kind in KINDS) and self.is_told_by(finding)

    def is_only_about_lease(self, incident: Incident) -> bool:
        """Return whether an incident does not tell of the name, and was kept only for a lease of `in_history`."""
        by_name = evolve(self, in_history=None)
        events = (Event(str(line["event"]), "", 0, 0, line, "", 0) for line in incident.evidence)
        return incident.kind in KINDS and not any(one.name in LOSSES and by_name.matches(one) for one in events)

    def may_be_answered_by(self, kind: str) -> bool:
        """Return whether a line of a `kind` that nodes have only counted could have added to the answer."""
        if self.in_history is not None and not self.in_history.searched_after:
            return kind in EXPIRIES and bool(self.in_history.leases)
        return kind in LOSSES or (kind == KEYS_DELETED and self.about == "key")

    def matches(self, event: Event) -> bool:
        """Return whether a line tells of the name, or of a write that the history has or may lack."""
        if (history := self.in_history) is not None:
            if event.name in ABOUT_LEASES and event.text("lease") in history.leases:
                return True
            # The other locks of the same transaction show whether it was a release, or swept over several leases.
            is_in_txn = event.name == LOCK_DELETED and event.text("operation") == "txn"
            if is_in_txn and self.about != "key" and event.number("revision") in history.revisions:
                return True
            is_range = event.name == KEYS_DELETED or (event.name == AUDITED and "lock" not in event.line)
            if is_range and event.number("revision") > history.searched_after:
                return event.number("revision") in history.revisions
        if event.name == KEYS_DELETED:
            start = key_of(event.text("prefix"))
            end = key_of(event.text("end")) if event.text("end") else None
            return self._overlaps(start, start) and self._overlaps(key_of(event.text("start")), end)
        if event.name == AUDITED and "lock" not in event.line:
            return any(map(self._is_audited, event.texts("keys")))
        if self.about == "key":
            stored = [*locks_of(event), *(f"{one}/instance" for one in event.texts("services"))]
            return any(f"{one}/".startswith(self.name) or self._is_key_of(event, one) for one in stored)
        if self.about == "service":
            return _shown(self.name.rstrip("/")) in event.texts("services")
        # An error about a session shows the id of its lease.
        lease = event.text("lease")
        is_session = lease == self.name != "" or (len(lease) >= _LEASE_DIGITS_MIN and self.name.endswith(lease))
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


def is_short_stall(kind: str, intervals: Iterable[tuple[float, float | None]]) -> bool:
    """Return whether a fault is a stall of the sort that busy hosts often have, and that holders outlast."""
    return kind in ("member_paused", "slow_disk", "overload") and all(
        ended_s is not None and ended_s - began_s < _SHORT_STALL_S for began_s, ended_s in intervals
    )
