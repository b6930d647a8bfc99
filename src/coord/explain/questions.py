"""The questions behind `coord explain --lock`, `--service` and `--key`, and which log lines match them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from attrs import evolve, frozen

from coord.explain.event import Event
from coord.explain.facts import How
from coord.explain.incident import Incident
from coord.explain.keys import key_of
from coord.explain.logs import Finding
from coord.explain.rules.actions import AUDITED, KEYS_DELETED, REPORTED, REVERTED
from coord.explain.rules.holders import CLOSED, EXPIRIES, KINDS, LOCK_DELETED, LOSSES, REVOKED, locks_of
from coord.observe.event_spec import KEY_BYTES_SHOWN
from coord.observe.lock_names import is_named

ABOUT_RANGES: Final = (KEYS_DELETED, REVERTED)
ABOUT_NAMES: Final = (*LOSSES, *ABOUT_RANGES)
"""The events that name locks, services or keys. If the user asks about one name with `--lock`, `--service` or `--key`,
such events are kept only if they match it. The exception is a client's report of a lost session, which is not
filtered."""
ABOUT_LEASES: Final = (*EXPIRIES, REVOKED, AUDITED, REPORTED)
"""The events that report why a lease has ended."""
LATER_CHANGE: Final = "The logs have only some of the writes, so a later change may be missing."
"""Must not be reworded: `coord explain` compares it with the sentences that a node sends."""
_NO_LINE_TELLS: Final = "No line tells how that {} was lost"
"""Must not be reworded: `coord explain` drops a node's sentence that begins with these words, if the store's history
has the answer."""
_SHORT_STALL_S: Final = 2.0
_LEASE_DIGITS_MIN: Final = 12
"""If the name in a question ends with a lease id of at least this many hex digits, it is taken to be that lease id with
the client's namespace in front."""
_UNKNOWN: Final = {
    "lock": (
        "Nothing is logged when a holder releases its lock or closes its session. etcd clients do not report why "
        "they gave up a session, and etcd clients with the same user and host cannot be told apart."
    ),
    "service": (
        "Nothing is logged when a program removes its own instance, for example after a failed health check. "
        "'coord history NAME/ --prefix' shows when its key was deleted."
    ),
    "key": (
        "Without --audit, puts, deletes of single keys, and keys that expire with their lease are not logged. "
        "'coord history' shows when the key changed, and who changed it."
    ),
}
NAMESPACE_HINT: Final = (
    "If the program uses a namespace and you have not set one, pass it too, as in --namespace shop/."
)
SUBJECTS: Final = tuple(_UNKNOWN)


@frozen
class InHistory:
    """The deletes and overwrites that were selected from the store's history to answer a question.

    `revisions` are their revisions. `leases` are the hex ids of the leases whose expiry or revocation may have caused
    those deletes. The history was searched only above the revision `searched_after`.
    """

    revisions: frozenset[int]
    leases: frozenset[str]
    searched_after: int


@frozen
class Question:
    """A user's question about what happened to one lock, service or key.

    `about` is `lock`, `service` or `key`. For a key, `name` is treated as a prefix. If the store's history was searched
    too, `in_history` has the writes found there, and log lines about those writes are selected to explain them.
    """

    about: str
    name: str
    in_history: InHistory | None = None

    @property
    def prefix(self) -> str:
        """The key prefix under which the lock, service or keys in question are stored."""
        return self.name if self.about == "key" else self.name.removesuffix("/") + "/"

    @property
    def unanswered(self) -> str:
        """The text to show if no log line answers the question."""
        return f"{_NO_LINE_TELLS.format(self.about)}. {NAMESPACE_HINT} {_UNKNOWN[self.about]}"

    def outlasts_history(self, sentence: str) -> bool:
        """Return whether a node's caveat about its logs still applies once the store's history was consulted.

        The history makes two caveats obsolete: that a later change may be missing, and that no log line has the answer.
        """
        return sentence != LATER_CHANGE and not sentence.startswith(_NO_LINE_TELLS.format(self.about))

    def with_doubt(self, incident: Incident) -> Incident:
        """Return the incident, with a caveat if its range delete may not have affected the name in question.

        That is the case if the deleted range merely includes the name, and the log does not prove that such keys
        existed.
        """
        if incident.facts is None or incident.kind in KINDS:
            return incident
        losses = tuple(
            evolve(one, is_doubtful=one.how != How.CHANGE and not (one.keys and one.prefix.startswith(self.prefix)))
            for one in incident.facts.losses
        )
        return incident.with_facts(evolve(incident.facts, losses=losses))

    def is_told_by(self, finding: Finding) -> bool:
        """Return whether one of the finding's events matches the lock, service or key in question."""
        return any(event.name in ABOUT_NAMES and self.matches(event) for event in finding.events)

    def is_answered_by(self, finding: Finding) -> bool:
        """Return whether a finding explains how the lock, service or key in question was lost.

        For a lock or service, a range delete alone is not an answer, because the range may not have contained its keys.
        """
        return (self.about == "key" or finding.kind in KINDS) and self.is_told_by(finding)

    def is_only_about_lease(self, incident: Incident) -> bool:
        """Return whether an incident about a lost lock or service does not name the one that the user asked about.

        Such an incident was selected only because it concerns a lease that the store's history links to that name.
        """
        by_name = evolve(self, in_history=None)
        events = (Event(str(line["event"]), "", 0, 0, line, "", 0) for line in incident.evidence)
        return incident.kind in KINDS and not any(one.name in LOSSES and by_name.matches(one) for one in events)

    def may_be_answered_by(self, kind: str) -> bool:
        """Return whether suppressed log lines of this `kind` could have been relevant to the question."""
        if self.in_history is not None and not self.in_history.searched_after:
            return kind in (*EXPIRIES, CLOSED) and bool(self.in_history.leases)
        return kind in (*LOSSES, CLOSED) or (kind in ABOUT_RANGES and self.about == "key")

    def matches(self, event: Event) -> bool:
        """Return whether a log line is relevant to the question.

        It is if it concerns the name in question, a write or lease that the history has found, or a matching write that
        is too old for the history.
        """
        if (history := self.in_history) is not None:
            if event.name in ABOUT_LEASES and event.text("lease") in history.leases:
                return True
            # The store's history shows which writes affected the lock or service that the user asked about. If one was
            # a transaction, also keep the log lines about other locks that it deleted. They show whether it was a
            # normal release, or deleted the keys of several leases.
            is_in_txn = event.name == LOCK_DELETED and event.text("operation") == "txn"
            if is_in_txn and self.about != "key" and event.number("revision") in history.revisions:
                return True
            is_range = event.name in ABOUT_RANGES or (event.name == AUDITED and "lock" not in event.line)
            if is_range and event.number("revision") > history.searched_after:
                return event.number("revision") in history.revisions
        if event.name in ABOUT_RANGES:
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
        # The user may ask by lease id, because that is what an error about a session shows.
        lease = event.text("lease")
        is_session = lease == self.name != "" or (len(lease) >= _LEASE_DIGITS_MIN and self.name.endswith(lease))
        stored = locks_of(event) + event.texts("services")
        return is_session or any(is_named(one, _shown(self.name)) for one in stored)

    def with_name_first(self, event: Event) -> Event:
        """Return the event with the lock in question first in its `locks`, since a report names only the first few."""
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
        """Return whether the key range from `start` to `end` can contain a key with the question's prefix.

        If `end` equals `start`, the range is all keys that begin with `start`. If `end` is None, it has no upper bound.
        """
        prefix = self.prefix.encode(errors="replace")[:KEY_BYTES_SHOWN]
        if end == start:
            return prefix.startswith(start) or start.startswith(prefix)
        return start[: len(prefix)] <= prefix and (end is None or prefix < end)


def _shown(name: str) -> str:
    """Return `name` truncated in the same way as names in log lines are, so that the two can be compared."""
    return name.encode(errors="replace")[:KEY_BYTES_SHOWN].decode(errors="backslashreplace")


def is_short_stall(kind: str, intervals: Iterable[tuple[float, float | None]]) -> bool:
    """Return whether a fault is a brief stall, as is common on busy hosts and too short to cost a lock."""
    return kind in ("member_paused", "slow_disk", "overload") and all(
        ended_s is not None and ended_s - began_s < _SHORT_STALL_S for began_s, ended_s in intervals
    )
