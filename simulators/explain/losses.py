"""Compares what is said of losses and of clients' actions with the facts: the cause, the actor and the holder.

For locks, services and keys it reads the fields of `Incident.facts`, and never the sentences that are made from them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from math import inf
from typing import Final

from coord.explain.facts import Actor, Cause, Facts, How, Loss, Why
from coord.explain.incident import Incident
from coord.explain.questions import Question
from simulators.explain.ground_truth import DOWN, NETWORK, Fact, Truth
from simulators.explain.holders import TTL_S
from simulators.explain.record import Action

LOSSES: Final = ("lock_lost", "service_lost")
ACTIONS: Final = ("keys_deleted", "action")
_HOW: Final = {
    "break": How.BREAK,
    "revoke": How.REVOKE,
    "transaction": How.DELETE,
    "range": How.DELETE,
    "delete": How.DELETE,
    "expiry": How.EXPIRY,
}
_DEEDS: Final = {
    "compaction": r"compacted the history \(revision: (\d+)",
    "changed quota": r"changed the quota \(prefix: ([\w/]+)",
}
"""These actions have no fields, so their sentences are read."""
_FAULTS: Final = (
    *DOWN, *NETWORK, "starting", "paused", "slow disk", "full disk", "rolled back", "wiped", "cloned", "old member",
    "gave way", "expired certificate",
)  # fmt: skip
_NAME: Final = re.compile(r"case(\d+)/own/x")
_CLIENT: Final = re.compile(r"\b(?:holder|other)\d+\b|\b10(?:\.\d+){3}:\d+")
_USER: Final = re.compile(r"[Tt]he user (\w+)")
_LATE_S: Final = 1.0
_OUTAGE_ERROR_S: Final = 1.0
"""The length of an outage may be overstated by this much."""
_OUTAGE_S_MIN: Final = TTL_S / 2 - 0.2
"""An outage is a cause if it lasts for half of the TTL. Members log its ends a little before or after the commits."""
_AROUND_S: Final = 5.0
"""A fault of a member counts as a circumstance of a countdown that begins up to this long after its end."""
_TOGETHER_S: Final = 5.0
"""An answer counts the other leases that expired within this time."""
_ANSWER_S: Final = 0.1
"""A client that is answered so soon after the commit has waited for that entry."""


def false_losses(incident: Incident, truth: Truth, logs_end_s: float) -> Iterator[str]:
    """Yield what is false in a `lock_lost` or a `service_lost`. Its one cause must hold for each of its holders."""
    if (said := incident.facts) is None or not said.losses:
        yield "it has no facts"
        return
    if (incident.kind == "service_lost") != all(one.services and not one.locks for one in said.losses):
        yield "another kind"
    for loss in said.losses:
        names = [_NAME.match(one) for one in (*loss.locks, *loss.services)]
        if not names or not all(names):
            yield "no such loss"
        for name in filter(None, names):
            if loss.how == How.REPORT:
                yield from _false_report(incident, loss, said.cause or Cause(), name[1], truth)
                continue
            # A holding can end twice: before a restore, and again in the restored cluster.
            facts = [one for one in _ends_near(incident, truth) if one.details["name"] == name[0]]
            reasons = [next(_false_loss(incident, loss, one, truth, logs_end_s), "") for one in reversed(facts)]
            if all(reasons):
                yield reasons[0] if reasons else "no such loss"
    if said.other_expiries > len(_other_expiries(said, truth, _TOGETHER_S + _LATE_S)):
        yield "fewer other leases expired"


def _ends_near(incident: Incident, truth: Truth) -> list[Fact]:
    # A member logs an entry when it applies it, which a fault can delay for any time.
    facts = truth.find(["lost lock"], None, -inf, (incident.ended_s or inf) + _LATE_S)
    return [one for one in facts if _is_in_time(incident, one, truth)]


def _false_loss(incident: Incident, loss: Loss, fact: Fact, truth: Truth, logs_end_s: float) -> Iterator[str]:
    """Yield what keeps `loss` from being a true record of `fact`."""
    details = fact.details
    name, address = details["holder"]
    if not _is_how(loss, fact):
        yield "another cause"
    if not _may_be(loss.author, details["actor"] or ("", ""), details["user"]):
        yield "another actor"
    if not _may_be(loss.holder, details["holder"], details["holder_user"]):
        yield "another holder"
    if set(_CLIENT.findall(" ".join(loss.clients))) - {name, address} and loss.lease:
        yield "another holder"
    if (details["thing"] == "service") != any(one.startswith(details["name"]) for one in loss.services):
        yield "another kind"
    if loss.revision not in (0, details["revision"]) or loss.keys not in (0, details["keys"]):
        yield "another write"
    if loss.lease not in ("", details["lease"]):
        yield "another lease"
    if loss.report and not _of_holder("holder gave up", address, truth):
        yield "it has lost no session"
    if loss.closed_at_s and not _may_have_closed(loss, fact, truth):
        yield "no connection closed then"
    cause = incident.facts.cause if incident.facts else None
    if loss.how == How.EXPIRY:
        # The leader ends the countdown when it proposes the expiry, which may have waited since the commit before it.
        since_s = max(incident.began_s, _proposed_s(fact, truth) - loss.silent_s)
        yield from _false_cause(cause or Cause(), address, details["lease"], since_s, fact.began_s, truth)
        yield from _false_refusals(cause or Cause(), fact, truth, logs_end_s)
    elif cause is not None:
        yield "another cause"


def _false_refusals(cause: Cause, expiry: Fact, truth: Truth, logs_end_s: float) -> Iterator[str]:
    """Refused renewals may be neither invented nor denied. No log shows a refusal after its last line."""
    if not _was_refused(expiry, truth) or _gave_up_first(expiry, truth):
        if cause.why == Why.REFUSED:
            yield "its renewals were not refused"
        return
    is_excused = cause.lacking or (cause.faulty and _outage_follows_refusals(expiry, truth))
    if cause.why == Why.UNKNOWN and not is_excused and expiry.began_s < logs_end_s:
        yield "its renewals were refused"


def _false_report(incident: Incident, loss: Loss, cause: Cause, number: str, truth: Truth) -> Iterator[str]:
    """Yield what is false in a loss that only the holder of the case with this `number` has reported."""
    facts = truth.find(["holder gave up"], None, incident.began_s - _LATE_S, inf)
    address = f"10.1.0.{number}:4000"
    if not any(one.details["address"] == address for one in facts):
        yield "it has lost no session"
    if not _may_be(loss.holder, (f"holder{number}", address), f"user{number}"):
        yield "another holder"
    yield from _false_cause(cause, address, loss.lease, incident.began_s, loss.at_s, truth)


def _false_cause(cause: Cause, address: str, lease: str, since_s: float, until_s: float, truth: Truth) -> Iterator[str]:
    """Yield what did not happen to the holder at `address`, whose lease went unrenewed from `since_s` to `until_s`."""
    began_s = min((one.began_s for one in _of_holder("holder began", address, truth)), default=-inf)
    gave_up = _given_up(address, lease, truth)
    is_refused = bool(_of_holder("refusal", address, truth, until_s))
    match cause.why:
        case Why.REFUSED if not is_refused:
            yield "its renewals were not refused"
        case Why.RESTORE if not truth.find(["restored"], None, began_s, until_s):
            yield "its lease went through no restore"
        case Why.REPORT if not any(one.details["cause"] == cause.detail for one in gave_up):
            yield "it has reported no such cause"
        case Why.OUTAGE:
            if not cause.outage_s:
                # An outage without a length rests on the holder's report. The holder may have given up long before the
                # countdown of the last leader began.
                until_s = min((one.began_s - one.details["ago_s"] for one in gave_up), default=-inf)
                since_s = until_s - TTL_S
            gap_s = truth.longest_gap_s(max(since_s - _LATE_S, began_s), until_s)
            # The check for power cuts judges the length of an outage that is given as an upper bound.
            is_overstated = not cause.is_upper_bound and cause.outage_s > gap_s + _OUTAGE_ERROR_S
            if gap_s < _OUTAGE_S_MIN or is_overstated:
                yield f"writes paused for only {gap_s:.1f} s"
        case why if why not in tuple(Why):
            yield "a cause that the judge does not know"
    if cause.refused_by and not is_refused:
        yield "no client of its user and host was refused"
    names = {f"{member:x}": name for member, name in truth.names.items()}
    for member in cause.faulty:
        if not truth.find(_FAULTS, names.get(member, member), since_s - _AROUND_S, until_s + _LATE_S):
            yield f"{member} had no fault then"


def _is_how(loss: Loss, fact: Fact) -> bool:
    how = fact.details["how"]
    return loss.how == _HOW[how] and (loss.how != How.DELETE or (loss.operation == "txn") == (how == "transaction"))


def _may_be(said: Actor | None, client: Sequence[str], user: str) -> bool:
    """Return whether each field that is filled in is true of this client. An address may lack its port."""
    name, address = client
    return said is None or (
        said.name in ("", name) and said.address in ("", address, address.partition(":")[0]) and said.user in ("", user)
    )


def _may_have_closed(loss: Loss, fact: Fact, truth: Truth) -> bool:
    """Without a fault, a client of coord keeps its connection until it leaves. One of etcd connects for each call."""
    name, address = fact.details["holder"]
    is_kept = name and fact.details["is_calm"] and not _was_refused(fact, truth)
    starts = _of_holder("holder left" if is_kept else "holder began", address, truth)
    return any(one.began_s - _LATE_S <= loss.closed_at_s <= loss.at_s for one in starts)


def _other_expiries(said: Facts, truth: Truth, within_s: float) -> list[Fact]:
    """Return the expiries that are not in an entry, and that may have been logged within this time of one that is."""
    leases = {one.lease for one in said.losses}
    return [
        fact
        for fact in truth.find(["lost lock"], None, -inf, inf)
        if fact.details["how"] == "expiry" and fact.details["lease"] not in leases
        if any(
            fact.began_s - within_s <= one.at_s <= (_applied_s(fact, truth) or inf) + within_s for one in said.losses
        )
    ]


def false_actions(incident: Incident, truth: Truth) -> Iterator[str]:
    """Yield what is false in a delete of keys, a compaction or a change of a quota. Other actions are not judged."""
    until_s = (incident.ended_s or inf) + _LATE_S
    if incident.kind == "large_delete" and incident.facts:
        large = truth.find(["large delete"], None, incident.began_s - _LATE_S, (incident.ended_s or inf) + 0.5)
        if {one.keys for one in incident.facts.losses} - {one.details["keys"] for one in large}:
            yield "no such fault"
    if incident.kind != "action":
        yield from _false_deletes(incident.facts, truth.find(["deleted keys"], None, -inf, until_s))
    for kind, pattern in _DEEDS.items():
        if re.search(pattern, incident.summary):
            facts = [one for one in truth.find([kind], None, -inf, until_s) if _is_deed(incident, one)]
            if not facts:
                yield "no such action"
            elif not any(_is_actor(incident.summary, one.details) for one in facts):
                yield "another actor"


def _false_deletes(said: Facts | None, deletes: list[Fact]) -> Iterator[str]:
    if said is None or not said.losses:
        yield "it has no facts"
        return
    for loss in said.losses:
        facts = [one.details for one in deletes if _is_delete(loss, one)]
        if not facts:
            yield "no such action"
        # The scenes' clients are not known by name.
        elif not any(one["actor"] is None or _may_be(loss.author, one["actor"], one["user"]) for one in facts):
            yield "another actor"
        elif loss.last_revision not in (0, loss.revision - 1):
            yield "another last revision"


def _is_delete(loss: Loss, fact: Fact) -> bool:
    details = fact.details
    is_write = (loss.revision, loss.keys) == (details["revision"], details["keys"])
    is_range = not details["name"] or loss.prefix == details["name"]
    return is_write and is_range and (loss.how == How.EXPIRY) == details["is_expiry"]


def _is_deed(incident: Incident, fact: Fact) -> bool:
    found = re.search(_DEEDS[fact.kind], incident.summary)
    return found is not None and found[1] == fact.details["name"]


def _is_actor(said: str, details: Action) -> bool:
    return set(_CLIENT.findall(said)) <= set(details["actor"]) and set(_USER.findall(said)) <= {details["user"]}


def _is_in_time(incident: Incident, fact: Fact, truth: Truth) -> bool:
    return incident.began_s - _LATE_S <= max(fact.began_s, _applied_s(fact, truth) or inf)


def _of_holder(kind: str, address: str, truth: Truth, until_s: float = inf) -> list[Fact]:
    return [one for one in truth.find([kind], None, -inf, until_s) if one.details["address"] == address]


def _given_up(address: str, lease: str, truth: Truth) -> list[Fact]:
    """Return the holder's loss of this lease. A registration goes on with a new lease, which has its own fate."""
    return [one for one in _of_holder("holder gave up", address, truth) if one.details.get("lease", lease) == lease]


def _before(kind: str, loss: Fact, truth: Truth) -> list[Fact]:
    return _of_holder(kind, loss.details["holder"][1], truth, loss.began_s)


def _was_refused(loss: Fact, truth: Truth) -> bool:
    return loss.details["how"] == "expiry" and bool(_before("refusal", loss, truth))


def _refused_while_holding_s(loss: Fact, truth: Truth) -> list[float]:
    """Return the times of the refusals before the holder gave up. After that, only its cleanup is refused."""
    # The holder may record that it gave up only after the expiry, when it has finished its cleanup.
    reports = _given_up(loss.details["holder"][1], loss.details["lease"], truth)
    gave_up_s = min((one.began_s - one.details["ago_s"] for one in reports), default=inf)
    return [one.began_s for one in _before("refusal", loss, truth) if one.began_s <= gave_up_s]


def _outage_follows_refusals(loss: Fact, truth: Truth) -> bool:
    """The holder may then have given up because of the outage, so either cause is true."""
    last_s = max(_refused_while_holding_s(loss, truth), default=inf)
    return any(min(end_s, loss.began_s) - max(start_s, last_s) >= TTL_S / 2 for start_s, end_s in truth.commit_gaps())


def _gave_up_first(loss: Fact, truth: Truth) -> bool:
    return not _refused_while_holding_s(loss, truth)


def _restore_ended_session(loss: Fact, truth: Truth) -> bool:
    """Return whether the lease expired in a restored cluster that has refused no renewal of a live session.

    S38: a client of coord ends its session when it meets the restored cluster, whatever becomes of its renewal.
    """
    began_s = min((one.began_s for one in _before("holder began", loss, truth)), default=-inf)
    last_s = max(one.began_s for one in _before("refusal", loss, truth))
    return bool(truth.find(["restored"], None, began_s if loss.details["holder"][0] else last_s, loss.began_s))


def _proposer(fact: Fact, truth: Truth) -> str | None:
    # A restored cluster can repeat a term of the old one, so take the leader of that term who is nearest in time.
    led = (one for one in truth.steps if one.after["term"] == fact.details["term"] and one.after["leader"])
    nearest = min(led, key=lambda one: abs(one.at_s - fact.began_s), default=None)
    return truth.names.get(fact.details["origin"] or (nearest.after["leader"] if nearest else 0))


def _applied_s(fact: Fact, truth: Truth) -> float | None:
    """Return when the process that has proposed an entry was seen to have applied it, or None if it ended before."""
    details = fact.details
    member = _proposer(fact, truth)
    own = [one for one in truth.steps if one.member == member]
    applied = (one.at_s for one in own if one.at_s >= fact.began_s and one.after["applied"] >= details["index"])
    if (applied_s := next(applied, None)) is None:
        return None
    return None if truth.find(DOWN, member, _proposed_s(fact, truth), applied_s) else applied_s


def _proposed_s(fact: Fact, truth: Truth) -> float:
    """The entry may have waited for its commit since the last one before it."""
    return max((at_s for at_s in truth.commits_s if at_s < fact.began_s - _ANSWER_S), default=-inf)


def must_be_told(truth: Truth) -> Iterator[Fact]:
    """Yield the losses and actions that whole logs have to tell. The manual names the exceptions."""
    for fact in truth.find(["lost lock", "deleted keys", *_DEEDS], None, -inf, inf):
        details = fact.details
        if details["name"] and _has_applied(fact, truth) and not _may_be_own(details):
            yield fact


def _has_applied(fact: Fact, truth: Truth) -> bool:
    """Only the member that proposed an entry logs it, and cannot do so if a snapshot takes it past that entry."""
    if (applied_s := _applied_s(fact, truth)) is None:
        return False
    snapshots = truth.find(["installed snapshot"], _proposer(fact, truth), fact.began_s, applied_s)
    return all(one.details["index"] < fact.details["index"] for one in snapshots)


def _may_be_own(details: Action) -> bool:
    """An old cluster version stores no holders. A member then knows only the ids of the grants that it has applied."""
    if details.get("how") in (None, "expiry", "break") or details["is_holder_stored"]:
        return False
    return not (details["is_calm"] and details["holder"][0])


def question_about(fact: Fact) -> Question | None:
    """Return what a user would ask, or None for an action that is only listed among the changes."""
    if fact.kind == "lost lock":
        return Question("service" if fact.details["thing"] == "service" else "lock", fact.details["name"])
    return Question("key", fact.details["name"]) if fact.kind == "deleted keys" else None


def cause_of(fact: Fact, truth: Truth) -> str:
    """Return the true cause of a loss, or the kind of an action."""
    if fact.details.get("how") != "expiry":
        return str(fact.details.get("how", fact.kind))
    if _was_refused(fact, truth):
        others = _outage_follows_refusals, _gave_up_first, _restore_ended_session
        if not any(is_cause(fact, truth) for is_cause in others):
            return "refused renewals"
    return "dead holder" if fact.details["is_calm"] and _before("holder left", fact, truth) else "expiry in a fault"


def tells(incident: Incident, fact: Fact, truth: Truth) -> bool:
    """Return whether an incident, in which nothing is false, has all that is known of a loss or an action."""
    details = fact.details
    known = _known_of_actor(fact, truth)
    if fact.kind in _DEEDS:
        return _is_deed(incident, fact) and all(word in incident.summary for word in known)
    if (said := incident.facts) is None:
        return False
    losses = [one for one in said.losses if _has(one.author, *known)]
    if fact.kind == "deleted keys":
        return any(_is_delete(one, fact) for one in losses)
    name, address = details["holder"] if details["is_holder_stored"] else ("", "")
    is_told = any(
        _is_how(one, fact) and _has(one.holder, name, "", address) and _names(one, details["name"]) for one in losses
    )
    is_whole = _has_cause(said, fact, truth) and _counts_others(said, fact, truth)
    return incident.kind in LOSSES and is_told and _is_in_time(incident, fact, truth) and is_whole


def _known_of_actor(fact: Fact, truth: Truth) -> tuple[str, str, str]:
    """Return the name, the user and the host of the actor, as far as its member must have known them."""
    if (actor := fact.details["actor"]) is None:
        return "", "", ""
    answers = truth.find(["answer"], None, fact.began_s, (_applied_s(fact, truth) or 0) + _ANSWER_S)
    # A member does not know the name and the address of a client that has left.
    has_waited = any(one.details["address"] == actor[1] for one in answers)
    return actor[0] * has_waited, fact.details["user"], actor[1].partition(":")[0] * has_waited


def _has(said: Actor | None, name: str, user: str, address: str) -> bool:
    said = said or Actor()
    return name in said.name and user in said.user and address in said.address


def _names(loss: Loss, name: str) -> bool:
    return any(one.startswith(name) for one in (*loss.locks, *loss.services))


def _has_cause(said: Facts, fact: Fact, truth: Truth) -> bool:
    """Nothing records that a holder has died. But without a fault, the answer may not point to missing lines."""
    match cause_of(fact, truth):
        case "refused renewals":
            return said.cause is not None and said.cause.why == Why.REFUSED
        case "dead holder":
            return said.cause is not None and said.cause.why == Why.UNKNOWN and not said.cause.lacking
    return True


def _counts_others(said: Facts, fact: Fact, truth: Truth) -> bool:
    """Without a fault, each expiry is logged at once, so an answer has to count all that were near."""
    if fact.details["how"] != "expiry" or not fact.details["is_calm"]:
        return True
    return said.other_expiries >= sum(
        one.details["is_calm"] for one in _other_expiries(said, truth, _TOGETHER_S - _LATE_S)
    )
