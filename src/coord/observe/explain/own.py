"""What a user without the role root learns: how its locks were lost, and what its quotas and limits have refused.

The rules read the events again, without the names of others. They still know the faults of the whole cluster, so they
tell whether the client or the cluster was away.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Final

from attrs import evolve, frozen

from coord.observe.explain.event import Event
from coord.observe.explain.incident import Incident
from coord.observe.explain.logs import Logs
from coord.observe.explain.rules import clients, quotas, user_limits
from coord.observe.explain.wording import incident_of

EVENTS: Final = (*clients.LOSSES, quotas.EXCEEDED, *user_limits.EVENTS)
_RULES: Final = (
    clients.lost_locks,
    clients.broken_locks,
    clients.revoked_locks,
    quotas.exceeded_quotas,
    user_limits.limited_users,
)
_HIDDEN: Final = "(of others)"


@frozen
class Viewer:
    """`may_see` takes the name of a lock. With `lock`, only the losses of that one count."""

    user: str
    may_see: Callable[[str], bool]
    lock: str = ""

    def view_of(self, event: Event) -> Event | None:
        """Return what this user may know of an event, if it concerns the user."""
        if event.name not in clients.LOSSES:
            return event if event.text("user") == self.user and not self.lock else None
        names = clients.locks_of(event)
        seen = list(filter(self.may_see, names))
        if not seen or (self.lock and self.lock.rstrip("/") not in (name.rstrip("/") for name in seen)):
            return None
        if event.name != clients.AUDITED:
            # Of a mass expiry, `clients` are those of all users.
            return evolve(event, line={**event.line, "locks": seen, "clients": [], "unexamined": 0})
        lease = event.text("lock").rpartition("/")[2]
        broken = f"{names[0] if names[0] in seen else _HIDDEN}/{lease}"
        keys = [f"{name}/{lease}" for name in seen]
        return evolve(event, line={**event.line, "lock": broken, "keys": keys, "detail": f"lease {lease}"})


def own_incidents(
    read: Iterable[Logs], viewer: Viewer, should_yield: Callable[[int], bool]
) -> Generator[None, None, tuple[list[Incident], list[str]]]:
    """Return the user's incidents, oldest first, and what they leave out. `should_yield` counts the work."""
    incidents, omits_locks = [], False
    for logs in read:
        seen = []
        for event in logs.named(*EVENTS):
            omits_locks |= clients.omits_locks(event)
            if view := viewer.view_of(event):
                seen.append(view)
            if should_yield(1 + len(clients.locks_of(event))):
                yield
        narrowed = logs.narrowed(EVENTS, seen)
        for finding in (finding for rule in _RULES for finding in rule(narrowed)):
            incidents.append(incident_of(narrowed, finding, None))
            yield
    unseen = ["A mass expiry ended more locks than the log names."] * omits_locks
    return sorted(incidents, key=lambda one: one.began_s), unseen
