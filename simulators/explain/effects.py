"""Which faults of a run had an effect. `coord explain` should name these, and may name the others."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from simulators.explain.ground_truth import DOWN, NETWORK, Fact, Step, Truth

_AWAY: Final = (*DOWN, "starting", "paused")
_CAUSES: Final = (*_AWAY, *NETWORK, "slow disk", "rolled back", "wiped", "moved")
_ALWAYS: Final = (
    "failed start", "expired certificate", "power cut", "large delete", "lost access", "dropped history",
    "gave way",
)  # fmt: skip
_NOTICED: Final = 0.45
"""In election timeouts. No member gives up another sooner, so an earlier loss has another cause."""
_REAL_S: Final = 4.0
"""Nobody looks into a real process. A fault of its links or its disk counts if it lasts so long."""


def faults_with_effect(truth: Truth) -> Iterator[list[Fact]]:
    """Yield the facts of each such fault. What struck several links or members at once is one fault."""
    faults: list[list[Fact]] = []
    for fact in truth.facts:
        if _had_effect(truth, fact):
            if not faults or faults[-1][0].kind != fact.kind or fact.began_s > faults[-1][0].began_s + 0.05:
                faults.append([])
            faults[-1].append(fact)
    yield from faults


def _had_effect(truth: Truth, fact: Fact) -> bool:
    lasted_s = min(fact.ended_s, truth.ended_s) - fact.began_s
    during = [step for step in truth.steps if fact.began_s < step.at_s <= fact.ended_s]
    own = [step for step in during if step.member in fact.members]
    match fact.kind:
        case "died" | "stopped":
            # The end of a process that did not serve yet changes nothing.
            has_served = not truth.find(["starting"], fact.members[0], fact.began_s - 1e-6, fact.began_s - 1e-6)
            # The last end is no fault: the test is over, or the member was removed.
            return has_served and fact.ended_s < truth.ended_s
        case kind if kind in _ALWAYS:
            return True
        case "paused" if truth.is_real:
            return lasted_s >= 1.5 * truth.election_s
        case "rolled back" if truth.is_real:
            return True
        case "cut" | "slow disk" | "full disk" if truth.is_real:
            return lasted_s >= _REAL_S
        case "paused":
            harmed = own + [step for step in during if _lost_leader(truth, step) in fact.members]
            return _longest_stall_s(truth, fact) >= truth.election_s or any(_blames(truth, s, fact) for s in harmed)
        case "cut":
            return any(_misses_other_end(truth, step, fact) for step in own)
        case "disturbed":
            return any(_misses_other_end(truth, step, fact) and _blames(truth, step, fact) for step in own)
        case "slow disk" | "full disk":
            return any(step.after["disk"] or _blames(truth, step, fact) for step in own)
        case "rolled back":
            return _has_lost_writes(truth, fact) or any(step.after["is_rejoining"] for step in own)
        case "wiped":
            # If the operator replaces the member first, it has only died.
            later = truth.find(["starting", "added"], None, fact.began_s, fact.ended_s)
            return next((one.kind for one in later if one.members in ((), fact.members)), "") == "starting"
        case "at quota":
            return any(step.after["has_alarm"] for step in during)
        case "slow reader":
            return any(step.after["applied"] > own[0].before["applied"] + 5 for step in own)
    return False


def _longest_stall_s(truth: Truth, pause: Fact) -> float:
    stalls = truth.find(["stalled"], pause.members[0], pause.began_s, pause.ended_s)
    return max(one.ended_s - one.began_s for one in stalls)


def _has_lost_writes(truth: Truth, rollback: Fact) -> bool:
    return bool(truth.find(["lost writes"], rollback.members[0], rollback.began_s, rollback.ended_s))


def _lost_leader(truth: Truth, step: Step) -> str | None:
    """Return the leader that a member no longer follows, or that no longer confirms its reads."""
    has_lost = step.before["leader"] != step.after["leader"] or step.before["is_ready"] > step.after["is_ready"]
    return truth.names.get(step.before["leader"]) if has_lost else None


def _lost_links(step: Step) -> set[str]:
    return set(step.after["unlinked"]) - set(step.before["unlinked"])


def _blames(truth: Truth, step: Step, fact: Fact) -> bool:
    """The member is in trouble, and nothing else can be the cause."""
    if not (_lost_leader(truth, step) or _lost_links(step)) or step.at_s < fact.began_s + _NOTICED * truth.election_s:
        return False
    near = truth.find(_CAUSES, None, step.at_s - 2 * truth.election_s, step.at_s)
    return all((one.kind, one.began_s) == (fact.kind, fact.began_s) for one in near)


def _misses_other_end(truth: Truth, step: Step, link: Fact) -> bool:
    """Both ends have run for long enough to notice. Then one loses the link, or the leader that is one of them."""
    since_s = step.at_s - _NOTICED * truth.election_s
    if since_s < link.began_s or any(truth.find(_AWAY, end, since_s, step.at_s) for end in link.members):
        return False
    is_moved = bool(truth.find(["moved"], None, since_s, step.at_s))
    return bool(_lost_links(step) & set(link.members)) or (_lost_leader(truth, step) in link.members and not is_moved)
