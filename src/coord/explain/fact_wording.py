"""Turns the `Facts` about locks, service instances and keys into a summary and advice. Pure.

A sentence states only what a field records. So none says that a client was away or died, or that two clients with the
same name are the same client.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain, groupby
from typing import Final

from attrs import evolve

from coord.explain.event import counted, listed, show_second
from coord.explain.facts import NO_QUORUM, Actor, Cause, Facts, How, Loss, Why
from coord.observe.lock_names import title_of
from coord.text.durations import span
from coord.text.printable import printable
from coord.types import host_of

TOGETHER_S: Final = 5.0
"""An answer counts the other leases that expired within this time."""
_SHOWN_MAX: Final = 10
_EXAMPLES: Final = 3
_BY: Final = {"txn": " in a transaction", "revert": " in a revert", "import": " by an import"}
_UNLESS_COMPACTED: Final = "unless the history has been compacted since"
_RESTORE_ACCESS: Final = "Restore that program's access, or stop the program."
_ADVICE: Final[dict[str, str]] = {
    Why.UNKNOWN: "The holder's own log may show more. A longer TTL lets a lease survive short interruptions.",
    Why.REFUSED: _RESTORE_ACCESS,
    Why.RESTORE: "Check that the program has opened a new session (lease) since the restore or recovery.",
    Why.OUTAGE: (
        "Fix the cause of that outage. Also check that each holder still runs, because a crash during an outage looks "
        "the same. A longer TTL lets a lease survive short outages."
    ),
}
_ADVICE_BY_REPORT: Final = {
    "paused": "Find out what paused that process. A longer TTL lets a lease survive short pauses.",
    "blocked": "Move the blocking code to a thread, or give the session a longer TTL.",
    "refused": _RESTORE_ACCESS,
    "unanswered": (
        "Look into any stall that the holder reports, and check that client's endpoints and its network. A longer TTL "
        "lets a lease survive short interruptions."
    ),
    "ended": "The logs do not show who revoked that lease, or whether it expired. Find out who else has used it.",
}


def summary_of(facts: Facts) -> str:
    """Return the sentences that say what happened, to whom, and why."""
    shown = _shown(facts.losses)
    readable = [one for one in shown if one.last_revision]
    # In a long entry, one sentence about the last values stands for those of all its writes. If a compaction may have
    # passed some of those writes, only the newest few get a sentence.
    is_long = len(readable) > _EXAMPLES and not facts.omitted and all(one.last_revision for one in facts.losses)
    readable = [] if is_long else readable[-_EXAMPLES:]
    shown = [one if one in readable else evolve(one, last_revision=0) for one in shown]
    count = len(facts.losses) + facts.omitted
    sentences = []
    for (act, at), group in groupby(shown, lambda one: (_act(one), _time(one) if count > 1 else "")):
        losses = list(group)
        losers = [f"{_holder(one)} {_lost(one)}" for one in losses if one.is_lost]
        said = ": ".join(filter(None, (", and ".join(losers), act)))
        sentences.append(f"At {at}, {said}." if at else f"{_opening(said)}.")
        names = [str(one.holder) if one.is_lost and len(losers) > 1 else "the holder" for one in losses]
        sentences += dict.fromkeys(chain.from_iterable(map(_details, losses, names)))
    if count > len(shown):
        sentences += _totals(facts)
    if is_long:
        sentences.append(f"The previous values can be read at the revision before each write, {_UNLESS_COMPACTED}.")
    sentences += _emptied(facts.losses)
    if facts.cause is not None:
        sentences += _causes(facts.cause, facts.losses[0])
    if facts.other_expiries:
        others = f"{'At least ' if facts.may_have_more_expiries else ''}{counted(facts.other_expiries, 'other lease')}"
        sentences.append(f"{others} with a lock or a service instance expired within {TOGETHER_S:.0f} s.")
    return printable(facts.label + " ".join(sentences))


def advice_of(facts: Facts) -> str:
    """Return what to do next, or an empty string."""
    lost = [one for one in facts.losses if one.is_lost]
    if (cause := facts.cause) is not None and lost:
        advice = _ADVICE.get(cause.why) or _ADVICE_BY_REPORT.get(cause.detail, "")
        return f"If the refused client was this holder, restore its access. {advice}" if cause.refused_by else advice
    if any(one.locks for one in lost):
        return "Check whether the work protected by each lost lock was finished."
    if lost:
        return (
            f"Check whether {'that instance has registered again' if lost[0].services else 'the holder has noticed'}."
        )
    last = facts.losses[-1]
    if last.keys and last.how == How.EXPIRY:
        return "If these keys were not meant to expire, their program has to renew the lease."
    return (
        "Check whether that client meant to delete all keys attached to the lease." if last.keys and last.lease else ""
    )


def thing_of(name: str, *, is_election: bool = False) -> str:
    """Return a phrase for the lock that is stored under `name`, such as "the job report"."""
    return f"{'an' if is_claim(name) else 'the'} {title_of(name, is_election=is_election)}"


def is_claim(name: str) -> bool:
    """Return whether the lock that is stored under `name` stands for the claims on a queue's items."""
    return title_of(name).startswith("item")


def _thing_lost(loss: Loss, name: str) -> str:
    """Like `thing_of`, but count the items of a queue, because all claims on them have the same name."""
    if not is_claim(name):
        return thing_of(name, is_election=name in loss.elections)
    count = dict(loss.items).get(name, 0)
    if count and not (loss.has_more_locks or loss.has_more_keys or loss.how == How.REPORT):
        items = "an item" if count == 1 else counted(count, "item")
    else:
        items = f"at least {counted(count or 1, 'item')}"
    return items + title_of(name).removeprefix("item")


def wait_of(holder: str, until_revision: int, *, is_certain: bool) -> str:
    """Return the sentence about a holder that had older keys ahead of it. In a semaphore, it need not have waited."""
    if is_certain:
        return f"{_opening(holder)} had waited in line until revision {until_revision}."
    return f"An older key was ahead of {holder} in the queue until revision {until_revision}."


def _time(loss: Loss) -> str:
    return show_second(loss.at_s) if loss.at_s else ""


def _totals(facts: Facts) -> Iterator[str]:
    """Yield the counts of a whole entry.

    They are lower bounds, because nodes suppress repeated lines, logs have gaps, and the history is compacted.
    """
    until = f" up to {at}" if (at := _time(facts.losses[-1])) else ""
    # One write can hit several holders, and a member that restarts can log a write again.
    writes = {one.revision or one.lease or one.at_s: one.keys for one in facts.losses}
    lost = sum(one.is_lost for one in facts.losses)
    if (count := (lost or len(writes)) + facts.omitted) == 1:
        return
    total = f"there were at least {count:,} losses" if lost else f"that happened at least {count:,} times"
    yield f"In all, {total}{until}."
    if all(writes.values()):
        yield f"That deleted at least {sum(writes.values()):,} keys."


def _emptied(losses: Sequence[Loss]) -> Iterator[str]:
    """Yield the sentence about the services that lost their last instance."""
    emptied_s = {name: one.at_s for one in losses for name in one.emptied}
    # If a node has not examined all keys, the number of such services is unknown.
    names = list(emptied_s)[: _EXAMPLES if any(one.has_more_locks for one in losses) else None]
    if any(one.at_s > emptied_s[name] for one in losses for name in one.services if name in emptied_s):
        yield f"For a time, no instance of {listed(names)} was left."
    elif names:
        yield f"No instance of {listed(names)} was left."


def _shown(losses: Sequence[Loss]) -> list[Loss]:
    """Choose the losses to spell out. Of the repeats that hit the same thing, those are the newest and the largest."""
    newest: dict[object, int] = {}
    largest: dict[object, int] = {}
    for place, one in enumerate(losses):
        subject = one.holder, one.locks, one.services, one.key, one.prefix
        newest[subject] = place
        if one.keys >= losses[largest.get(subject, place)].keys:
            largest[subject] = place
    places = {*newest.values(), *largest.values()}
    # What the history has found is what the user asked about, so that comes before all that only the logs have.
    ranked = sorted(places, key=lambda place: (bool(losses[place].key), losses[place].keys, place))
    # A routine with too many ranges to name them all gets only some examples.
    is_routine = len(ranked) > _SHOWN_MAX and not any(one.is_lost for one in losses)
    places = set(ranked[-(_EXAMPLES if is_routine else _SHOWN_MAX) :])
    return [losses[place] for place in sorted(places)]


def _opening(text: str) -> str:
    """Capitalize the start of a sentence, unless that is the name of a client."""
    return text[0].upper() + text[1:] if text.startswith(("a ", "an ", "the ")) else text


def _holder(loss: Loss) -> str:
    return listed(loss.clients) if loss.clients else str(loss.holder or "an unknown client")


def _things(loss: Loss) -> str:
    """Return a phrase such as "the lock a and the job b", or an empty string."""
    things = [_thing_lost(loss, name) for name in loss.locks]
    if len(things) > 1 and things == [f"the lock {name}" for name in loss.locks]:
        things = [f"the locks {listed(loss.locks)}"]
    things += [f"an instance of the service {name}" for name in loss.services]
    if loss.has_more_locks and loss.holders > 1:
        return f"the locks of {loss.holders} sessions, such as {listed([*loss.locks, *loss.services][:_EXAMPLES])}"
    if loss.has_more_locks and things:
        # The keys that a node has not examined may be those of locks, of instances, or only of a waiter.
        some = [_thing_lost(loss, name) for name in loss.locks[:_EXAMPLES]]
        return listed([*(some or things[:_EXAMPLES]), "possibly more"])
    return listed(things) if things else ""


def _lost(loss: Loss) -> str:
    things = _things(loss)
    what = things or _keys(loss) or "its session"
    if things and loss.key:
        what += f" (with {_keys(loss)})"
    if loss.how == How.REPORT:
        return f"reports that it lost {what}"
    return f"{'lost or stopped waiting for' if loss.role == 'holder or waiter' else 'lost'} {what}"


def _keys(loss: Loss) -> str:
    """Return a phrase for the keys that the history has found, or an empty string."""
    # The history was searched only for the keys in question, so only the logs can show that the write hit no others.
    is_exact = loss.keys == 1 + loss.other_keys
    others = f" and {'' if is_exact else 'at least '}{counted(loss.other_keys, 'other key')}"
    return f"the key {loss.key}{others if loss.other_keys else ''}" if loss.key else ""


def _deleted(loss: Loss) -> str:
    """Return a phrase for the keys of a write, without those that the sentence has named as lost."""
    keys = "" if loss.is_lost else _keys(loss)
    if loss.keys > 1 + loss.other_keys * bool(keys):
        whole = f"{loss.keys:,} keys " + (f"with the prefix {loss.prefix}" if loss.prefix else "with no common prefix")
        return f"{whole}, including {keys}" if keys else whole
    if loss.key or not loss.prefix:
        return keys
    return f"the key {loss.prefix}" if loss.keys else f"a range that includes {loss.prefix}"


def _act(loss: Loss) -> str:
    """Return a clause that says who did what. Holders that one write has hit get the same clause."""
    keys = _deleted(loss)
    effect = f", which deleted {keys}" if keys else ""
    who = loss.author or "an unknown author"
    match loss.how:
        case How.REPORT:
            return ""
        case How.EXPIRY:
            bound = "at least " if loss.is_inherited else "up to " if loss.leases else ""
            silence = f" after {bound}{span(loss.silent_s)} without a renewal"
            act = counted(loss.leases, "lease") if loss.leases else f"the lease {loss.lease}".rstrip()
            act += f" expired{silence if loss.silent_s else ''}{effect}"
        case How.REVOKE:
            act = f"{who} revoked the lease {loss.lease}{effect}"
        case How.BREAK:
            act = f"{who} broke the lock {loss.broken}{effect}"
        case How.CHANGE if loss.operation == "revert":
            act = f"{who} reverted {loss.key}"
        case How.CHANGE:
            act = f"{who} changed {loss.key} by {loss.operation}"
        case How.OVERWRITE:
            act = f"{who} overwrote {keys or 'it'}{_BY.get(loss.operation, '')}"
            act += f" and detached it from the lease {loss.lease}" if loss.lease else ""
        case _:
            own = "its key" if loss.is_lost else f"a key of {_things(loss)}"
            act = f"{who} deleted {keys or (own if _things(loss) else 'it')}"
            act += _BY.get(loss.operation, "")
    return f"{act} (revision {loss.revision})" if loss.revision else act


def _details(loss: Loss, holder: str) -> Iterator[str]:
    """Yield the sentences about one holder, whom they call `holder`."""
    if loss.role and not loss.is_lost:
        may_have_held = loss.role == "waiter" and not loss.is_wait_certain
        # The delete of a lock's key looks the same whether its client has released the lock or has given up waiting.
        may_have_waited = loss.role == "holder or waiter" or (loss.role == "holder" and loss.locks)
        role = "key's owner" if may_have_held or may_have_waited else loss.role
        holder = f"the {role}"
        if _is_match(loss.author, loss.holder):
            yield f"That client's name, user and host match those of the {role}."
        else:
            yield f"The {role} was {loss.holder}." if loss.holder else f"The {role} is unknown."
        if may_have_held:
            yield "An older key was still ahead of that key in the queue."
    if loss.grantee:
        yield f"The lease {loss.lease} had been granted to {loss.grantee}."
    if loss.waited_until_revision:
        yield wait_of(holder, loss.waited_until_revision, is_certain=loss.is_wait_certain and loss.is_lost)
    if loss.closed_at_s:
        # A member that was paused notices the end of a connection only when it runs again.
        member = f" to {loss.closed_on}" if loss.closed_on else ""
        yield f"A connection{member} that had used that lease had closed by {show_second(loss.closed_at_s)}."
    if loss.report:
        yield f'{_opening(holder)} says: "{loss.report}".'
    # A leader that has taken over the lease, even after its own restart, does not know of the renewals before that.
    if loss.was_renewed is False and loss.is_lost and not (loss.is_inherited or loss.locks or loss.services):
        yield "The leader had never received a renewal of that lease, so it may have been meant to expire."
    if loss.last_revision:
        values = "value" if loss.key and not loss.other_keys else "values"
        yield f"The last {values} can be read at revision {loss.last_revision}, {_UNLESS_COMPACTED}."
    if loss.is_doubtful:
        yield "The logs do not show whether what you asked about was among the deleted keys."
    if not loss.at_s:
        yield "The time of that write is unknown, because the store has no timestamp for it."


def _is_match(author: Actor | None, holder: Actor | None) -> bool:
    if author is None or holder is None:
        return False
    return (author.name, author.user, host_of(author.address)) == (holder.name, holder.user, host_of(holder.address))


def _causes(cause: Cause, first: Loss) -> Iterator[str]:
    if cause.why == Why.REFUSED:
        yield f"The renewals were refused ({cause.detail})."
    elif cause.why == Why.RESTORE:
        yield "That followed a restore or a recovery."
    elif cause.why == Why.OUTAGE and cause.detail == NO_QUORUM:
        yield "The cluster had no quorum in that time."
    elif cause.why == Why.OUTAGE and cause.is_upper_bound:
        yield f"The cluster was unavailable: it had no leader for at most {span(cause.outage_s)}."
    elif cause.why == Why.OUTAGE:
        length = f"for {span(cause.outage_s)}"
        yield f"The cluster was unavailable: no leader answered {length if cause.outage_s else 'in that time'}."
    elif cause.why == Why.UNKNOWN and first.how == How.EXPIRY:
        yield "No lease renewal arrived, and the logs do not show why."
    if cause.refused_by:
        yield f"{cause.refused_by} refused a client with the same user and host during that time ({cause.refusal})."
    if cause.faulty:
        yield f"{listed(cause.faulty)} had a fault around that time."
    if cause.has_no_line:
        yield "The log line about that expiry is missing, or you may not read it."
    if cause.lacking:
        yield f"Log lines of {listed(cause.lacking)} from that time are missing."
