"""Builds the report for a user without the root role: its own losses, and refusals by its quotas and limits.

The relevant rules run again on events from which other users' names have been removed. They can still see the faults of
the whole cluster, so they can say whether the client or the cluster was at fault.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from typing import Final

from attrs import evolve, frozen

from coord.explain.counted_lines import counted_lines
from coord.explain.event import Event
from coord.explain.incident import Incident
from coord.explain.logs import Logs
from coord.explain.questions import ABOUT_NAMES, ABOUT_RANGES, LATER_CHANGE, Question
from coord.explain.rules import actions, holders, losses, quotas, user_limits
from coord.explain.wording import incident_of
from coord.observe.lock_names import title_of

EVENTS: Final = (*ABOUT_NAMES, holders.CLOSED, quotas.EXCEEDED, *user_limits.EVENTS)
_RULES: Final = (
    holders.taken_locks,
    holders.reported_losses,
    losses.large_deletes,
    quotas.exceeded_quotas,
    user_limits.limited_users,
)
_HIDDEN: Final = "(of others)"


@frozen
class Viewer:
    """A non-root user who asks for an explanation, with the permission checks that decide what it may see.

    `may_read(prefix)` says whether this user may read a prefix. With a `question`, only events about that name are
    shown. `may_write(user, prefix)` says whether another user may write to a prefix, and so could have changed its
    keys. A user with the role root, who `sees_all`, is a viewer too if it asks a question.
    """

    user: str
    may_read: Callable[[str], bool]
    question: Question | None = None
    may_write: Callable[[str, str], bool] = lambda user, prefix: True
    sees_all: bool = False

    def _is_own(self, user: str) -> bool:
        return self.sees_all or user == self.user

    def may_miss(self, counted: Event) -> bool:
        """Return whether the lines that a `log.rate.reached` event suppressed could matter to this user's report."""
        kind = counted.text("kind")
        if not (self.question.may_be_answered_by(kind) if self.question else kind in EVENTS):
            return False
        user = counted.text("user")
        return user in ("", self.user) or self.may_write(user, self.question.prefix if self.question else "")

    def view_of(self, event: Event) -> Event | None:
        """Return the event without what this user may not see, or None if it does not concern the user."""
        if event.name not in ABOUT_NAMES:
            is_wanted = self.question is None or event.name == holders.CLOSED
            return event if self._is_own(event.text("user")) and is_wanted else None
        view = self._view_of_range(event) if event.name in ABOUT_RANGES else self._view_of_loss(event)
        is_asked = self.question is None or event.name == actions.REPORTED or (view and self.question.matches(view))
        if is_asked:
            return view
        # The answer counts the other leases that expired at the same time, but only those of this user.
        is_counted = event.name in holders.EXPIRIES and self._is_own(event.text("user"))
        return evolve(event, name=holders.OTHER_EXPIRY) if is_counted else None

    def without_other_users(self, incident: Incident) -> Incident:
        """Return the incident without the user names of other holders, which only the rules may see."""
        if incident.facts is None:
            return incident
        losses = tuple(
            evolve(one, holder=evolve(one.holder, user="")) if one.holder and not self._is_own(one.holder.user) else one
            for one in incident.facts.losses
        )
        return incident.with_facts(evolve(incident.facts, losses=losses))

    def _view_of_range(self, event: Event) -> Event | None:
        if self.may_read(event.text("prefix")):
            return event
        if self.question is None or not (self.may_read(self.question.prefix) and self.question.matches(event)):
            return None
        return evolve(event, line={**event.line, "prefix": self.question.prefix, "start": "", "end": "", "keys": 0})

    def _view_of_loss(self, event: Event) -> Event | None:
        # An event about the user's own session is shown in full, even if the user has just lost the permission to read
        # its keys.
        is_own = event.text("holder_user" if event.name in holders.TAKEN else "user") == self.user != ""
        if is_own and event.text("lease"):
            return event
        locks = [name for name in holders.locks_of(event) if self._may_see(name)]
        services = list(filter(self._may_see, event.texts("services")))
        if not (locks or services):
            return None
        titles = {title_of(name, is_election=is_election) for name in locks for is_election in (False, True)}
        line = {
            **event.line,
            "locks": locks,
            "services": services,
            "emptied": [name for name in event.texts("emptied") if name in services],
            "names": [name for name in event.texts("names") if name in titles] + [f"service {one}" for one in services],
            "clients": [],  # Hide `clients`, because for a mass expiry it lists the clients of all users.
            "unexamined": 0,
            "awaited": list(filter(self._may_see, event.texts("awaited"))),
            "leases": 0,
            "holders": 0,
        }
        if event.name == actions.AUDITED:
            broken, _, lease = event.text("lock").rpartition("/")
            shown = broken if self._may_see(broken) else _HIDDEN
            line |= {"lock": f"{shown}/{lease}", "keys": [], "detail": f"lease {lease}"}
        return evolve(event, line=line)

    def _may_see(self, name: str) -> bool:
        return self.may_read(name.removesuffix("/") + "/")


def own_incidents(
    read: Iterable[Logs], viewer: Viewer, should_yield: Callable[[int], bool]
) -> Generator[None, None, tuple[list[Incident], list[str]]]:
    """Return the user's incidents, oldest first, and sentences about what the report may be missing.

    This is a generator, so that other work can run in between. It reports the work for each event to `should_yield`,
    and yields if that returns True.
    """
    question = viewer.question
    incidents = []
    unseen: list[str] = []
    omits_locks = False
    for logs in read:
        seen = []
        for event in logs.named(*EVENTS):
            omits_locks |= holders.omits_locks(event)
            if view := viewer.view_of(event):
                seen.append(question.with_name_first(view) if question else view)
            if should_yield(1 + len(holders.locks_of(event))):
                yield
        narrowed = logs.narrowed((*EVENTS, holders.OTHER_EXPIRY), seen)
        unseen += counted_lines(logs, viewer.may_miss)
        findings = list(holders.expired_leases(narrowed, is_asked=question is not None))
        findings += [finding for rule in _RULES for finding in rule(narrowed)]
        if question is not None and question.about == "key":
            told = {event for finding in findings for event in finding.events}
            deletes = [one for one in narrowed.named(*ABOUT_RANGES) if one not in told]
            findings += actions.changes_of(narrowed, deletes)
        for finding in findings:
            if question is None or question.is_answered_by(finding):
                incidents.append(viewer.without_other_users(incident_of(narrowed, finding, None)))
            yield
    if omits_locks:
        unseen.append("A lease expiry or a delete removed more locks than its log line lists.")
    if question is not None:
        unseen.append(LATER_CHANGE if incidents else question.unanswered)
    return sorted(incidents, key=lambda one: one.began_s), unseen
