"""Rules for what clients have lost without a fault of the cluster: history, keys, or their access."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from typing import Final

from coord.explain.event import Event, counted, listed, span
from coord.explain.logs import Finding, Logs, count_of, runs
from coord.explain.rules.actions import (
    KEYS_DELETED,
    finding_about_keys,
    holder_lines,
    is_expiry,
    repeats,
    sentence_about,
)
from coord.limits import LARGE_DELETE_KEYS
from coord.text.shell import for_shell

_REPEATS_S: Final = 3_600.0
_SEARCH_S: Final = 600.0
"""After an early compaction, the leader logs within this time which users are filling the store."""
_TEAMS_MAX: Final = 3
_REFUSALS: Final = ("client.login.refused", "client.write.denied", "client.read.denied", "watch.stream.denied")
_RECENT_S: Final = 86_400.0
"""A user's first refusal is attributed to a change of its access only if the change is at most this old."""
_APPLIED_S: Final = 0.1
"""A change of access is treated as this much earlier than its log line. Another member can apply the change, and refuse
a request because of it, before the member that logs the change does."""
_CHANGES_MAX: Final = 16
"""At most this many access-reducing changes are tracked for each user, because each of the user's refusals is compared
with all of them."""
_CHANGED: Final = {
    "user_delete": "deleted the user {user}",
    "user_password": "changed the password of {user}",
    "user_key": "revoked a certificate of {user}",
    "user_revoke": "revoked the role {role} from {user}",
    "role_delete": "deleted the role {role}, which {user} had",
    "role_revoke": "removed the permission for {keys} from the role {role}, which {user} had",
    "role_grant": "narrowed the permission for {keys} of the role {role}, which {user} had",
}


def reported_rollbacks(logs: Logs) -> Iterator[Finding]:
    """Yield a `rollback_reported` finding when clients report that the cluster's revision has gone back.

    A client may be wrong (S57), so the advice suggests no command that changes anything.
    """
    for run in runs(logs.named("client.revision.reported"), _REPEATS_S, by_node=False):
        first = run[0]
        seen = int(first.number("seen"))
        found = int(first.number("found"))
        cause = sentence_about(
            first, f"reports that it had seen revision {seen}, but later found the cluster at revision {found}."
        )
        if others := len({(one.text("client"), one.text("peer")) for one in run}) - 1:
            cause += f" {counted(others, 'other client')} reported something similar."
        cause += (
            " This is an unverified client report. If it is true, the cluster was rolled back, and has lost writes."
        )
        yield Finding(
            kind="rollback_reported",
            node=None,
            began_s=first.at_s,
            ended_s=run[-1].at_s,
            cause=cause,
            advice="Follow 'Check whether the cluster has gone back' in reference/backups.md of the manual.",
            events=run,
        )


def dropped_history(logs: Logs) -> Iterator[Finding]:
    """Yield a `history_dropped` finding when history was compacted early because a store was near its quota."""
    for run in runs(logs.named("compaction.history.dropped"), _REPEATS_S, by_node=False):
        last = run[-1]
        times = f" {len(run)} times" if len(run) > 1 else ""
        cause = f"A store was near its quota, so the history of all keys was compacted early{times}"
        cause += f", up to revision {int(last.number('revision'))}."
        if ages_s := [one.seconds("age_ms") for one in run if "age_ms" in one.line]:
            cause += f" Only the last {span(min(ages_s))} of history was kept."
        if last.number("retention_ms"):
            cause += f" The configured retention is {span(last.seconds('retention_ms'))}."
        elif last.number("retention_revisions"):
            cause += f" The configured retention is {last.number('retention_revisions'):.0f} revisions."
        advice = "Run 'coord du' to see what fills the store. Write less, or raise --quota-backend-bytes."
        filled = logs.named("compaction.history.filled", since_s=run[0].at_s, until_s=last.at_s + _SEARCH_S)
        # List each group of users only once, with its most recent share of the written bytes.
        teams = list({tuple(one.texts("users")): one for one in filled if one.texts("users")}.values())[-_TEAMS_MAX:]
        if teams:
            cause += "".join(map(_heavy_writer, teams))
            users = sorted({user for one in teams for user in one.texts("users")})
            commands = listed(f"'coord user limit {for_shell(user)} --write-bytes 16Ki'" for user in users)
            advice = (
                f"Run {commands}, or set a lower rate if that limit is already set. Alternatively, raise "
                "--quota-backend-bytes."
            )
        yield Finding(
            kind="history_dropped",
            node=None,
            began_s=run[0].at_s,
            ended_s=last.at_s,
            cause=cause,
            advice=advice,
            events=[*run, *filled],
        )


def _heavy_writer(filled: Event) -> str:
    users = filled.texts("users")
    who = f"the user{'s' if len(users) > 1 else ''} {listed(users)}"
    return f" {filled.number('percent'):.0f} % of the most recently stored bytes were in the keys of {who}."


def large_deletes(logs: Logs) -> Iterator[Finding]:
    """Yield a `large_delete` finding for each write that deleted very many keys.

    Deletes that one program repeats are merged into one finding. A lease expiry that may have been
    intended is left out.
    """
    # Keep one event per revision, because a member that restarts may log the same delete again.
    large = [event for event in logs.named(KEYS_DELETED) if event.number("keys") >= LARGE_DELETE_KEYS]
    once = {event.number("revision"): event for event in reversed(large) if not _may_be_planned(logs, event)}
    for run in repeats(sorted(once.values(), key=lambda one: one.at_s)):
        yield finding_about_keys(logs, "large_delete", run)


def _may_be_planned(logs: Logs, deleted: Event) -> bool:
    """Return whether `deleted` records a lease expiry that the lease's owner may have intended, as with a TTL.

    Such a delete is listed as a change, and not as an incident. A lease is known to have been meant to last only if it
    was renewed, or held a lock or a service instance.
    """
    return is_expiry(deleted) and not any(
        one.line.get("was_renewed") is True or one.texts("locks") or one.texts("services") or one.number("unexamined")
        for one in holder_lines(logs, deleted)
    )


def _subject(change: Event) -> tuple[str, str, str]:
    """Return a key for what an access change affects: the user itself, its password, or a role or permission.

    A later change with the same key supersedes an earlier one.
    """
    operation = change.text("operation")
    if operation in ("user_add", "user_delete"):
        return "user", "", ""
    return "password" if operation == "user_password" else "role", change.text("of_role"), change.text("keys")


def _can_cause(change: Event, refusal: Event) -> bool:
    is_login = refusal.name == _REFUSALS[0] or refusal.text("code") == "unauthenticated"
    if (what := _subject(change)[0]) == "role":
        return refusal.text("code") == "permission_denied"
    return is_login or what == "user"


def lost_access(logs: Logs) -> Iterator[Finding]:
    """Yield an `access_lost` finding when a user was refused after a change that reduced its access.

    Changes that had been undone by the time of the refusal do not count.
    """
    about: dict[str, list[tuple[float, Event]]] = defaultdict(list)
    for change in logs.named("client.access.changed"):
        for user in change.texts("users"):
            about[user].append((change.at_s - _APPLIED_S, change))
    for refusal in logs.named(*_REFUSALS):
        if refusal.text("user") in about:
            about[refusal.text("user")].append((refusal.at_s, refusal))
    for user, events in about.items():
        ordered = [event for _, event in sorted(events, key=lambda pair: pair[0])]
        for change, refusals in _refusals_by_change(ordered).items():
            yield _lost_access(user, change, refusals)


def _refusals_by_change(events: list[Event]) -> dict[Event, list[Event]]:
    in_force: dict[tuple[str, str, str], Event] = {}
    after: dict[Event, list[Event]] = defaultdict(list)
    for event in events:
        if event.name in _REFUSALS:
            cause = next((one for one in reversed(in_force.values()) if _precedes(one, event)), None)
            if cause and (cause in after or event.at_s < cause.at_s + _RECENT_S):
                after[cause].append(event)
            continue
        if (subject := _subject(event))[0] == "user":
            in_force.clear()
        in_force.pop(subject, None)
        if event.line.get("is_loss") is True:
            in_force[subject] = event
            if len(in_force) > _CHANGES_MAX:
                del in_force[next(iter(in_force))]
    return after


def _precedes(change: Event, refusal: Event) -> bool:
    is_earlier = refusal.node == change.node and refusal.order < change.order
    return not is_earlier and change.text("operation") in _CHANGED and _can_cause(change, refusal)


def _lost_access(user: str, change: Event, refusals: list[Event]) -> Finding:
    """Build the `access_lost` finding for a change of access and the refusals that followed it.

    The logs prove only the order of events, and not that the change was the reason. So the text quotes the refusal
    instead of asserting a cause.
    """
    first = refusals[0]
    last = refusals[-1]
    did = _CHANGED[change.text("operation")].format(user=user, role=change.text("of_role"), keys=change.text("keys"))
    hosts = sorted({one.host for one in refusals if one.host})
    cause = f"{sentence_about(change, did)}. After that, {user} was refused {counted(count_of(refusals), 'time')}"
    if hosts:
        cause += f" at {listed(hosts)}"
    cause += f": {first.text('reason').removeprefix('etcdserver: ').rstrip('.')}."
    advice = f"If the change was a mistake, undo it. Otherwise stop the programs that run as {user}."
    if change.text("operation") == "user_password":
        advice = (
            f"Give the programs of {user} the new password. Next time, use 'coord user passwd --keep-old' to keep the "
            "old one valid meanwhile."
        )
    return Finding(
        kind="access_lost",
        node=None,
        began_s=min(change.at_s, first.at_s),
        ended_s=last.at_s,
        cause=cause,
        advice=advice,
        events=[change, *refusals],
    )
