"""The record of what happened to locks, service instances and keys. Pure.

The rules fill in `Facts` from the logs, `cli/commands/monitoring/explain/key_history/` adds what the store's history
knows, and `fact_wording.py` turns the result into sentences. Code that has to know something about such a finding reads
these fields, and never its text.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from enum import StrEnum
from typing import Any, Final

from attrs import asdict, evolve, fields_dict, frozen

from coord.explain.event import Event
from coord.types import host_of, program_of

NO_QUORUM: Final = "no_quorum"
PUBLIC_FIELDS: Final = frozenset({
    # Facts
    "losses", "cause", "omitted", "other_expiries", "may_have_more_expiries", "label",
    # Cause
    "why", "detail", "outage_s", "is_upper_bound", "refused_by", "refusal", "faulty", "lacking", "has_no_line",
    # Loss
    "how", "at_s", "author", "operation", "revision", "lease", "broken", "keys", "prefix", "key", "other_keys",
    "has_more_keys", "last_revision", "is_doubtful", "is_lost", "holder", "grantee", "role", "locks", "awaited",
    "elections", "services", "emptied", "has_more_locks", "clients", "leases", "holders", "waited_until_revision",
    "is_wait_certain", "is_other_client", "is_swept", "silent_s", "is_inherited", "ttl_s", "was_renewed",
    "closed_at_s", "closed_on", "report", "items",
    # Actor
    "name", "user", "address",
})  # fmt: skip
"""The fields that JSON and the wire have. A field that has been released must stay. The command of a user without the
role root words its answer from these fields, and an older node sends fewer, so a default must give the weaker sentence.
"""
_LOSSES_EXPORTED: Final = 100


class How(StrEnum):
    """What ended a holding, or changed some keys."""

    EXPIRY = "expiry"
    REVOKE = "revoke"
    BREAK = "break"
    DELETE = "delete"
    OVERWRITE = "overwrite"
    CHANGE = "change"
    """A write from the audit log, which does not say what became of each key."""
    REPORT = "report"
    """The holder has reported that it lost its session, and no node has logged the end of the lease."""


class Why(StrEnum):
    """The recorded reason why a lease was not renewed."""

    UNKNOWN = "unknown"
    REFUSED = "refused"
    RESTORE = "restore"
    OUTAGE = "outage"
    REPORT = "report"


@frozen
class Actor:
    """A client, as far as it is recorded. An `address` from the logs has a port, and one from the history has none."""

    name: str = ""
    user: str = ""
    address: str = ""

    @staticmethod
    def of(event: Event) -> Actor:
        """Return the client that a log line is about."""
        return Actor(event.text("client"), event.text("user"), event.text("peer"))

    @property
    def program(self) -> tuple[str, str, str]:
        """The program, user and host, which all processes of one script or service on a host have in common."""
        return program_of(self.name), self.user, host_of(self.address)

    def __str__(self) -> str:
        user = f" (user {self.user})" if self.user else ""
        return f"{self.name or 'a client'}{user}" + (f" at {self.address}" if self.address else "")


@frozen(kw_only=True)
class Loss:
    """What one write or expiry did to one holder, or to some keys without a holder. An empty field is not known."""

    how: str
    at_s: float = 0.0
    author: Actor | None = None
    operation: str = ""
    revision: int = 0
    lease: str = ""
    broken: str = ""
    """The lock that `coord locks break` was asked to break."""

    keys: int = 0
    prefix: str = ""
    """The logs' count of all keys that the write deleted, and their common prefix. A count of 0 with a prefix means
    that the user may not see the count."""
    key: str = ""
    other_keys: int = 0
    has_more_keys: bool = False
    """The history's first affected key, the number of others that were asked for, and whether there may be more."""
    last_revision: int = 0
    """A revision at which the keys still had their last values, unless a compaction is known to have passed it."""
    is_doubtful: bool = False
    """True if a deleted range covers what the user asked about, but the logs do not show that it existed then."""

    is_lost: bool = False
    """True if a holder lost something. False for a waiter, for a possible release, and for keys without a lease."""
    holder: Actor | None = None
    grantee: Actor | None = None
    """The client that asked for the lease, if that is not the holder."""
    role: str = ""
    """`holder`, `waiter`, `previous writer`, or `holder or waiter` if nothing records the difference."""
    locks: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()
    elections: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    emptied: tuple[str, ...] = ()
    items: tuple[tuple[str, int], ...] = ()
    """For those of `locks` that stand for claims on a queue's items, the number of items, if it is known."""
    has_more_locks: bool = False
    clients: tuple[str, ...] = ()
    leases: int = 0
    holders: int = 0
    """If a node has logged many expiries in one line: their programs, their number, and how many held locks."""
    waited_until_revision: int = 0
    """The revision until which an older key was ahead of the holder's in the lock's queue."""
    is_wait_certain: bool = False
    """True if a record shows that the older keys made this client wait. In a semaphore, they need not have."""
    is_other_client: bool = False
    """True if the node has compared the client ids of the author and the holder, and they differ."""
    is_swept: bool = False
    """True if the write deleted a range or the keys of several leases, which no release does."""

    silent_s: float = 0.0
    is_inherited: bool = False
    """True if a new leader had taken over the lease. `silent_s` then counts from that, and is only a lower bound."""
    ttl_s: int = 0
    was_renewed: bool | None = None
    """Whether the leader that expired the lease had ever received a renewal, or None if no log line says."""
    closed_at_s: float = 0.0
    """When a connection that had used the lease closed, if no renewal is known after that. This is never a cause."""
    closed_on: str = ""
    """The member that logged the end of that connection."""
    report: str = ""
    """The holder's own words about its loss."""

    def after_compaction(self, compact_revision: int) -> Loss:
        """Return this loss without its `last_revision`, if a compaction up to `compact_revision` has removed that."""
        return evolve(self, last_revision=0) if self.last_revision < compact_revision else self

    def with_things_of(self, other: Loss) -> Loss:
        """Return this loss with the locks and services of another record of it."""
        lists: dict[str, Any] = {
            name: tuple(dict.fromkeys((*getattr(self, name), *getattr(other, name))))
            for name in ("locks", "awaited", "elections", "services", "emptied")
        }
        lists["items"] = tuple((Counter(dict(self.items)) | Counter(dict(other.items))).items())
        return evolve(self, has_more_locks=self.has_more_locks or other.has_more_locks, **lists)


@frozen(kw_only=True)
class Cause:
    """Why leases were not renewed. The fields from `refused_by` on are circumstances, which prove nothing."""

    why: str = Why.UNKNOWN
    detail: str = ""
    """The reason of a refusal, the code of the cause in the holder's report, or `NO_QUORUM` for such an outage."""
    outage_s: float = 0.0
    is_upper_bound: bool = False
    refused_by: str = ""
    refusal: str = ""
    """A member that refused some client with the holder's user and host, and its reason."""
    faulty: tuple[str, ...] = ()
    """The members that had a fault at that time."""
    lacking: tuple[str, ...] = ()
    """The members whose lines from that time are missing."""
    has_no_line: bool = False
    """True if only the history has the expiry, so the lines that could show its cause were not found."""


@frozen(kw_only=True)
class Facts:
    """One entry of a report: the losses that have one cause, or one client's repeats of an operation, oldest first."""

    losses: tuple[Loss, ...]
    cause: Cause | None = None
    omitted: int = 0
    """The number of further losses that are known, but were left out of `losses`. None is newer than its last."""
    other_expiries: int = 0
    """The number of other leases with a lock or an instance that expired within five seconds."""
    may_have_more_expiries: bool = False
    label: str = ""
    """The text before the summary, which names the cluster if a report covers several."""

    def exported(self) -> dict[str, Any]:
        """Return the public fields as plain data for JSON and the wire, without those that have their default value."""
        kept = self.losses[-_LOSSES_EXPORTED:]
        cut = evolve(self, losses=kept, omitted=self.omitted + len(self.losses) - len(kept))
        return asdict(
            cut,
            filter=lambda field, value: field.name in PUBLIC_FIELDS and (value != field.default or field.name == "why"),
            value_serializer=lambda _, __, value: str(value) if isinstance(value, StrEnum) else value,
        )

    @staticmethod
    def imported(data: Mapping[str, Any]) -> Facts:
        """Rebuild the facts that a node has exported. Fields of a later release are ignored."""
        return _built(Facts, data)


def _built[Record: ("Actor", "Loss", "Cause", "Facts")](kind: type[Record], data: Mapping[str, Any]) -> Record:
    values: dict[str, Any] = {}
    for name in data.keys() & fields_dict(kind).keys():
        value = data[name]
        if isinstance(value, Mapping):
            value = _built(Cause, value) if name == "cause" else _built(Actor, value)
        elif name == "items":
            value = tuple(map(tuple, value))
        elif isinstance(value, list | tuple):
            value = tuple(_built(Loss, one) if name == "losses" else one for one in value)
        values[name] = value
    return kind(**values)
