"""Compares what is said of losses and of clients' actions with the facts: the cause, the actor and the holder."""

from __future__ import annotations

import re
from collections.abc import Iterator
from math import inf
from typing import Final

from coord.observe.explain.incident import Incident
from coord.observe.explain.questions import Question
from simulators.explain.ground_truth import DOWN, Fact, Truth
from simulators.explain.holders import TTL_S
from simulators.explain.record import Action

LOSSES: Final = ("lock_lost", "service_lost")
ACTIONS: Final = ("keys_deleted", "action")
_CAUSES: Final = {
    "break": r"broke the lock",
    "revoke": r"revoked (the lease|\d+ leases)",
    "transaction": r"deleted .* in a transaction",
    "range": r"deleted ",
    "delete": r"deleted (a key|keys) \(",
    "expiry": r": (no renewal came|its renewals were refused) for",
}
_DEEDS: Final = {
    "deleted keys": r"delete.*\(revision (\d+)\)",
    "compaction": r"compacted the history \(revision: (\d+)",
    "changed quota": r"changed the quota \(prefix: ([\w/]+)",
}
_NAME: Final = re.compile(r"case\d+/own/x")
_CLIENT: Final = re.compile(r"\b(?:holder|other)\d+\b|\b10(?:\.\d+){3}:\d+")
_USER: Final = re.compile(r"[Tt]he user (\w+)")
_REFUSED: Final = "its renewals were refused"
_AWAY: Final = "so the client was away."
_LATE_S: Final = 1.0
_ANSWER_S: Final = 0.1
"""A client that is answered so soon after the commit has waited for that entry."""


def false_losses(incident: Incident, truth: Truth, logs_end_s: float) -> Iterator[str]:
    """Yield what is false in a `lock_lost` or a `service_lost`. No log shows a refusal after its last line."""
    said = incident.summary.partition(" The client itself says")[0]
    if "reports that it lost" in said:
        yield from _false_reports(incident, said, truth)
        return
    names = set(_NAME.findall(said))
    # A member logs an entry when it applies it, which a fault can delay for any time.
    facts = truth.find(["lost lock"], None, -inf, (incident.ended_s or inf) + _LATE_S)
    facts = [one for one in facts if one.details["name"] in names and _is_in_time(incident, one, truth)]
    if not names or names - {one.details["name"] for one in facts}:
        yield "no such loss"
        return
    facts = [one for one in facts if re.search(_CAUSES[one.details["how"]], said)]
    actor, _, holders = said.partition(", so ") if not re.search(_CAUSES["expiry"], said) else ("", "", said)
    if names - {one.details["name"] for one in facts}:
        yield "another cause"
    elif not all(_is_actor(actor, one.details) for one in facts if actor):
        yield "another actor"
    elif set(_CLIENT.findall(holders)) - {word for one in facts for word in one.details["holder"]}:
        yield "another holder"
    elif (incident.kind == "service_lost") != all(one.details["thing"] == "service" for one in facts):
        yield "another kind"
    elif _REFUSED in said and not all(_was_refused(one, truth) and not _gave_up_first(one, truth) for one in facts):
        yield "its renewals were not refused"
    elif _AWAY in said and any(_was_refused(one, truth) and one.began_s < logs_end_s for one in facts):
        yield "its renewals were refused"


def _false_reports(incident: Incident, said: str, truth: Truth) -> Iterator[str]:
    """The cause is the holder's own word, so only the loss and its holder are judged."""
    facts = truth.find(["holder gave up"], None, incident.began_s - _LATE_S, inf)
    numbers = {one.details["address"].partition(":")[0].rpartition(".")[2] for one in facts}
    if set(re.findall(r"\b(?:case|holder|user)(\d+)", said)) - numbers:
        yield "it has lost no session"


def false_actions(incident: Incident, truth: Truth) -> Iterator[str]:
    """Yield what is false in a delete of keys, a compaction or a change of a quota. Other actions are not judged."""
    for kind, pattern in _DEEDS.items():
        if re.search(pattern, incident.summary):
            facts = truth.find([kind], None, -inf, (incident.ended_s or inf) + _LATE_S)
            facts = [one for one in facts if _is_deed(incident, one)]
            if not facts:
                yield "no such action"
            elif not any(_is_actor(incident.summary, one.details) for one in facts):
                yield "another actor"


def _is_deed(incident: Incident, fact: Fact) -> bool:
    details = fact.details
    found = re.search(_DEEDS[fact.kind], incident.summary)
    if found is None or fact.kind != "deleted keys":
        return found is not None and found[1] == details["name"]
    keys = f"{details['keys']:,} keys" if details["keys"] > 1 else "the key"
    return int(found[1]) == details["revision"] and f"deleted {keys} " in incident.summary


def _is_actor(said: str, details: Action) -> bool:
    """The scenes' clients are not known by name."""
    if details["actor"] is None:
        return True
    return set(_CLIENT.findall(said)) <= set(details["actor"]) and set(_USER.findall(said)) <= {details["user"]}


def _is_in_time(incident: Incident, fact: Fact, truth: Truth) -> bool:
    return incident.began_s - _LATE_S <= max(fact.began_s, _applied_s(fact, truth) or inf)


def _of_holder(kind: str, loss: Fact, truth: Truth) -> list[Fact]:
    facts = truth.find([kind], None, -inf, loss.began_s)
    return [one for one in facts if one.details["address"] == loss.details["holder"][1]]


def _was_refused(loss: Fact, truth: Truth) -> bool:
    return loss.details["how"] == "expiry" and bool(_of_holder("refusal", loss, truth))


def _outage_follows_refusals(loss: Fact, truth: Truth) -> bool:
    """The holder may then have given up because of the outage, so either cause is true."""
    last_s = max(one.began_s for one in _of_holder("refusal", loss, truth))
    return any(min(end_s, loss.began_s) - max(start_s, last_s) >= TTL_S / 2 for start_s, end_s in truth.commit_gaps())


def _gave_up_first(loss: Fact, truth: Truth) -> bool:
    """Return whether the holder gave up before its first refusal. Only its cleanup was refused then, and no renewal."""
    first_s = min(one.began_s for one in _of_holder("refusal", loss, truth))
    return any(one.began_s < first_s for one in _of_holder("holder gave up", loss, truth))


def _applied_s(fact: Fact, truth: Truth) -> float | None:
    """Return when the process that has proposed an entry was seen to have applied it, or None if it ended before."""
    details = fact.details
    leaders = (one.after["leader"] for one in truth.steps if one.after["term"] == details["term"])
    member = truth.names.get(details["origin"] or next(filter(None, leaders), 0))
    own = [one for one in truth.steps if one.member == member]
    applied = (one.at_s for one in own if one.at_s >= fact.began_s and one.after["applied"] >= details["index"])
    if (applied_s := next(applied, None)) is None:
        return None
    # The entry may have waited for its commit since the last one before it.
    proposed_s = max((at_s for at_s in truth.commits_s if at_s < fact.began_s - _ANSWER_S), default=-inf)
    return None if truth.find(DOWN, member, proposed_s, applied_s) else applied_s


def must_be_told(truth: Truth) -> Iterator[Fact]:
    """Yield the losses and actions that whole logs have to tell. The manual names the exceptions."""
    for fact in truth.find(["lost lock", *_DEEDS], None, -inf, inf):
        details = fact.details
        if details["name"] and _applied_s(fact, truth) and not _may_be_own(details):
            yield fact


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
    if _was_refused(fact, truth) and not (_outage_follows_refusals(fact, truth) or _gave_up_first(fact, truth)):
        return "refused renewals"
    return "dead holder" if fact.details["is_calm"] and _of_holder("holder left", fact, truth) else "expiry in a fault"


def tells(incident: Incident, fact: Fact, truth: Truth) -> bool:
    """Return whether an incident, in which nothing is false, has all that is known of a loss or an action."""
    details = fact.details
    said = incident.summary
    words = []
    if details["actor"] is not None:
        answers = truth.find(["answer"], None, fact.began_s, (_applied_s(fact, truth) or 0) + _ANSWER_S)
        # A member does not know the name and the address of a client that has left.
        has_waited = any(one.details["address"] == details["actor"][1] for one in answers)
        words += [details["user"], details["actor"][0] * has_waited, details["actor"][1].partition(":")[0] * has_waited]
    if fact.kind != "lost lock":
        return _is_deed(incident, fact) and all(word in said for word in words)
    words += [details["name"], *(details["holder"] if details["is_holder_stored"] else ())]
    words.append({"refused renewals": _REFUSED, "dead holder": _AWAY}.get(cause_of(fact, truth), ""))
    is_cause = incident.kind in LOSSES and re.search(_CAUSES[details["how"]], said)
    return bool(is_cause) and _is_in_time(incident, fact, truth) and all(word in said for word in words)
