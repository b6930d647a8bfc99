"""Lists who held a lock or was an instance of a service, from when until when, and how that ended. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from attrs import asdict, evolve, field, frozen

from coord.cli.commands.monitoring.explain.key_history.ends import End, Holding, Verdict
from coord.client.admin.authors import Author
from coord.explain.event import counted, show_second, show_time
from coord.explain.facts import Actor, How, Loss
from coord.protocol.authors import CLUSTER, EXPIRY, IMPORT, REVOKE

_RELEASE: Final = "release"
_HELD: Final = "held"
_ENDINGS: Final = {
    _HELD: "Still there",
    _RELEASE: "Released",
    How.EXPIRY: "Its lease expired",
    How.REVOKE: "Its lease was revoked by {}",
    How.BREAK: "Broken by {}",
    How.DELETE: "Deleted by {}",
    How.OVERWRITE: "Overwritten by {}",
    None: "The search did not reach its end",
}


@frozen
class Period:
    """One client's time as a holder or an instance. Without an `end`, that time lasted beyond the searched writes."""

    holding: Holding
    end: End | None = None
    is_current: bool = False
    address: str = ""
    """The address that an instance had registered."""
    logged: Loss | None = None
    """The loss that a node has logged. Only a node can tell a break from a revoke, or two clients of one name apart."""

    @property
    def began(self) -> int:
        """The revision at which the client got its turn."""
        return max(self.holding.taken_at, self.holding.waited_until)

    @property
    def holder(self) -> Actor | None:
        """The client that wrote the key, if that is known."""
        return actor_of(self.holding.holder) or (self.logged.holder if self.logged else None)

    @property
    def how(self) -> str | None:
        """A key of `_ENDINGS`."""
        if self.end is None:
            return _HELD if self.is_current else None
        is_release = self.holding.verdict is Verdict.OWN and self.holding.is_deleted
        return str(self.logged.how if self.logged else _RELEASE if is_release else how_of(self.end))


@frozen
class Past:
    """The last holders or instances, oldest first. `times_ms` has only the revisions whose times may be stated."""

    periods: Sequence[Period] = ()
    omitted: int = 0
    vacancies: Sequence[tuple[int, int | None]] = ()
    """The revisions between which a service had no instance. A vacancy without an end lasts, and 0 is not known."""
    times_ms: Mapping[int, int | None] = field(factory=dict)
    may_be_semaphore: bool = False

    def with_losses(self, losses: Sequence[Loss]) -> Past:
        """Return this list with the `losses` of the report, so that the two do not contradict each other."""
        lost = [one for one in losses if one.is_lost and one.how != How.REPORT]

        def logged(end: End) -> Loss | None:
            revisions = (end.revision, 0) if end.may_end_lease else (end.revision,)
            lease = f"{end.main.pair.lease:x}"
            return next((one for one in lost if one.lease == lease and one.revision in revisions), None)

        return evolve(self, periods=[evolve(one, logged=logged(one.end)) if one.end else one for one in self.periods])

    def lines(self, noun: str, key: Callable[[bytes], str]) -> Iterator[str]:
        """Yield the list for the terminal. `noun` is `holder` or `instance`, and `key` adds the namespace to a key."""
        if self.periods:
            more = f" The search found {counted(self.omitted, 'other')}. Use --until to see earlier ones."
            yield f"The last {noun}s, oldest first.{more if self.omitted else ''}"
        for one in self.periods:
            holding = one.holding
            until = self._time(one.end.revision if one.end else None if one.is_current else 0)
            details = [key(holding.pair.key), one.address]
            if holding.waited_until:
                details.append(f"in line since {self._time(holding.taken_at)}")
            ending = _ENDINGS[one.how].format((one.end and actor_of(one.end.author)) or "an unknown author")
            who = f"{one.holder or 'an unknown client'} ({', '.join(filter(None, details))})"
            yield f"  From {self._time(one.began)} until {until}: {who}. {ending}."
        if self.may_be_semaphore:
            yield "If this was a semaphore, a client that seems to have been in line may have held a permit."
        for began, ended in self.vacancies:
            yield f"The service had no instance from {self._time(began)} until {self._time(ended)}."

    def _time(self, revision: int | None) -> str:
        if revision is None:
            return "now"
        return show_second(time_ms / 1000) if (time_ms := self.times_ms.get(revision)) else "an unknown time"

    def as_json(self, key: Callable[[bytes], str]) -> dict[str, Any]:
        """Return the fields that this list adds to the object `history`."""

        def period(began: int, ended: int | None) -> dict[str, str | None]:
            times_ms = {"from": self.times_ms.get(began), "until": self.times_ms.get(ended or 0)}
            return {name: show_time(time_ms / 1000) if time_ms else None for name, time_ms in times_ms.items()}

        holders = [
            {
                "key": key(one.holding.pair.key),
                "lease": f"{one.holding.pair.lease:x}",
                "holder": one.holder and asdict(one.holder),
                "address": one.address or None,
                **period(one.began, one.end.revision if one.end else None),
                "how": one.how,
                "author": asdict(one.end.author) if one.end and one.end.author else None,
            }
            for one in self.periods
        ]
        return {
            "last_holders": holders,
            "omitted_holders": self.omitted,
            "may_be_semaphore": self.may_be_semaphore,
            "without_instance": [period(*one) | {"is_current": one[1] is None} for one in self.vacancies],
        }


def vacancies_of(periods: Iterable[Period], read_after: int) -> Iterator[tuple[int, int | None]]:
    """Yield the revisions between which none of `periods` lasted. Writes up to `read_after` are not known."""
    reached = 0
    for one in sorted(periods, key=lambda one: one.began):
        # The time before a service's very first instance is of no interest.
        if one.began > max(reached, read_after) and (reached or read_after):
            yield reached, one.began
        if one.end is None:
            return
        reached = max(reached, one.end.revision)
    yield reached, None


def how_of(end: End) -> How:
    """Return what kind of write `end` was, as far as the history records that."""
    kind = end.author.kind if end.author else ""
    return {EXPIRY: How.EXPIRY, REVOKE: How.REVOKE}.get(kind, How.DELETE if end.main.is_deleted else How.OVERWRITE)


def actor_of(author: Author | None) -> Actor | None:
    """Return the author of a write in the form that the logs have too."""
    if author is None:
        return None
    name = {IMPORT: "an import", CLUSTER: "the cluster"}.get(author.kind, author.name)
    return Actor(name, author.user, author.address)
