"""The status of its cluster that a member includes in the answer to a hello.

An old cluster and its restored or recovered successor use it to decide which of them stops (S49). The old cluster may
run a release that is too old for a member of the new one, so the shorter status of release 0.5 still decodes. Because
clocks differ, the times in an answer are relative to the moment of sending, and so are negative. The receiver converts
them to its own wall clock.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import evolve, frozen

from coord.errors import DecodeError
from coord.protocol.fields import BOOL, INT, LIST, UINT, Field, read_fields
from coord.protocol.peer.choice import NO_CHOICE, Choice, Side

REPLACEMENTS_MAX: Final = 32
"""A member remembers at most this many records of one cluster replacing another, and forgets the oldest first."""
_URLS_MAX: Final = 1_000
_STATUS: Final = (Field("cluster id", UINT), Field("start", INT), Field("replacements", LIST), Field("served", LIST))
_SERVED: Final = (Field("begin", INT), Field("end", INT))
_REPLACEMENT: Final = (
    Field("old", UINT),
    Field("new", UINT),
    Field("time", INT),
    Field("choice", UINT),
    Field("URLs", LIST),
)
_STATUS_SINCE_0_6: Final = (Field("used", BOOL), Field("revision", UINT), Field("URLs", LIST))
_REPLACEMENT_SINCE_0_6: Final = (
    Field("floor", UINT),
    Field("committed", UINT),
    Field("copied", UINT),
    Field("first revision", UINT),
    Field("keys", LIST),
)

Interval = tuple[int, int]


@frozen
class Replacement:
    """Cluster `new` was made at `made_ms`, by a recovery or a restore, to replace cluster `old`.

    `old_urls` are the peer URLs that the old cluster had.
    """

    old: int
    new: int
    made_ms: int
    choice: Choice = NO_CHOICE
    old_urls: tuple[str, ...] = ()
    floor: int = 0
    """Of an old cluster and its restored or recovered successor, only one keeps serving. It must raise its revision to
    this value before it accepts a write, so that fencing tokens never fall (S55)."""
    source: Interval = (0, 0)
    """How much of the old cluster's history the new cluster has: the last revision that it certainly has, and the last
    that it may have. 0 means unknown."""
    first_revision: int = 0
    """The revision at which the new cluster began, or 0 if that was not derived from a clock. Clients compare first
    revisions to tell which cluster is newer."""
    old_keys: tuple[bytes, ...] = ()
    """The fingerprints of the public keys that were registered for the old cluster's voters."""

    @property
    def stopped(self) -> int:
        """The id of whichever must stop serving, the old cluster or its successor, or 0 if that is not decided yet."""
        return {Side.OLD: self.old, Side.NEW: self.new}.get(self.choice.stops, 0)

    @property
    def chosen(self) -> int:
        """The id of the cluster that keeps serving, or 0 if that is not decided yet."""
        return {Side.OLD: self.new, Side.NEW: self.old}.get(self.choice.stops, 0)

    def to_wire(self) -> list[Any]:
        """Return this record as a list for encoding, in the format `replacement` of peer.cddl."""
        later = self.floor, *self.source, self.first_revision, list(self.old_keys)
        return [self.old, self.new, self.made_ms, self.choice.to_wire(), list(self.old_urls), *later]

    @classmethod
    def from_wire(cls, item: Any) -> Replacement:
        """Parse the record that one cluster replaces another from the list that `to_wire` returned.

        Raises `DecodeError`.
        """
        old, new, made_ms, choice, urls = read_fields("a replacement", item, _REPLACEMENT)
        later = item[len(_REPLACEMENT) :] or [0, 0, 0, 0, []]
        floor, committed, copied, first, keys = read_fields("a replacement", later, _REPLACEMENT_SINCE_0_6)
        if len(keys) > _URLS_MAX or any(type(key) is not bytes for key in keys):
            raise DecodeError(
                f"malformed peer message: the keys in a record of a replaced cluster must be at most {_URLS_MAX} byte "
                "strings"
            )
        old_urls = _read_urls("a replacement", urls)
        return cls(
            old, new, made_ms, Choice.from_wire(choice), old_urls, floor, (committed, copied), first, tuple(keys)
        )


@frozen
class ClusterStatus:
    """What a member reports about its cluster, so that an old cluster and its successor can decide which stops.

    `started_ms` is when the member's process started. `served` is the begin and the end of the period in which the
    cluster's quorum has served without interruption.
    """

    cluster_id: int
    started_ms: int
    replacements: tuple[Replacement, ...] = ()
    served: Interval | None = None
    is_used: bool = True
    """False only for a restored or recovered cluster that has not yet acknowledged a write or taken a new member.
    Releases before 0.6 do not send this, and count as used."""
    revision: int = 0
    member_urls: tuple[str, ...] = ()
    """The peer URLs of the other members of the sender's cluster."""

    @property
    def stopped_by(self) -> Replacement | None:
        """The record that orders this cluster to stop serving, or None.

        A restore or a recovery makes a new cluster to replace an old one, and the record says which of the two must
        stop.
        """
        return next((one for one in self.replacements if one.stopped == self.cluster_id != 0), None)

    def shifted(self, by_ms: int) -> ClusterStatus:
        """Return a copy with `by_ms` added to all times, to convert them to another clock."""
        replacements = tuple(evolve(one, made_ms=one.made_ms + by_ms) for one in self.replacements)
        served = self.served and (self.served[0] + by_ms, self.served[1] + by_ms)
        return evolve(self, started_ms=self.started_ms + by_ms, replacements=replacements, served=served)

    def to_wire(self) -> list[Any]:
        """Return the status as a list for encoding, in the format `standing` of peer.cddl."""
        rows = [one.to_wire() for one in self.replacements]
        later = self.is_used, self.revision, list(self.member_urls)
        return [self.cluster_id, self.started_ms, rows, list(self.served or ()), *later]


def read_cluster_status(what: str, items: list[Any], position: int) -> ClusterStatus | None:
    """Return the status at `position` of a message, or None if it has none. Raises `DecodeError`."""
    # A welcome without a status has its checksum, a byte string, at this position.
    if len(items) <= position or type(items[position]) is bytes or items[position] is None:
        return None
    name = f"the status of {what}"
    cluster_id, started_ms, rows, served = read_fields(name, items[position], _STATUS)
    if len(rows) > REPLACEMENTS_MAX:
        raise DecodeError(f"malformed peer message: {name} lists more than {REPLACEMENTS_MAX} replaced clusters")
    interval = tuple(read_fields(name, served, _SERVED)) if served else None
    is_used, revision, urls = read_fields(name, items[position][len(_STATUS) :] or [True, 0, []], _STATUS_SINCE_0_6)
    replacements = tuple(map(Replacement.from_wire, rows))
    return ClusterStatus(cluster_id, started_ms, replacements, interval, is_used, revision, _read_urls(name, urls))


def _read_urls(what: str, urls: list[Any]) -> tuple[str, ...]:
    if len(urls) > _URLS_MAX or any(type(url) is not str for url in urls):
        raise DecodeError(f"malformed peer message: the URLs of {what} must be at most {_URLS_MAX} strings")
    return tuple(urls)
