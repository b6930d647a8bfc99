"""Decides whether a run has passed, from what the run noted and from the result of etcd's validator."""

from __future__ import annotations

from typing import Any

from attrs import define, field

PARTS = ("assumptions", "linearization", "watch", "serializable")
ANSWERS_MIN = 100
"""Each member must answer so many calls after the fault. Otherwise a run could pass without testing the recovery."""
COUNTS_MIN = {
    "Writes": (50, "answered writes"),
    "OldReads": (5, "answered reads at old revisions"),
    "Events": (500, "watch events"),
}
"""What a history must hold, because the validator skips failed calls and finds nothing wrong with an empty watch.

Both kinds of traffic have all three. A run lasts for a number of answers, not for a time, so a slow machine gets there.
"""


@define
class Facts:
    """What a run noted besides the history. It is saved with the history, so that the run can be judged again."""

    evidence: str = ""
    """How the fault showed. It is empty if the fault did not show."""
    members: dict[str, int] = field(factory=dict)
    """The ids of the members at the end, by name."""
    last_index: int = 0
    hashes: dict[str, str] = field(factory=dict)
    """Each member's hash of its keys at the end, with the revisions that the hash covers."""
    errors: list[str] = field(factory=list)


def objections(facts: Facts, result: dict[str, Any]) -> list[str]:
    """Return all reasons for which a run has failed."""
    found = list(facts.errors)
    if not facts.evidence:
        found.append("nothing shows that the fault happened")
    for name in PARTS:
        # etcd's own `Error()` takes a part that was not checked for a success.
        part = result["Parts"][name]
        if part["Status"] != "Success":
            found.append(f"{name}: {part['Status'] or 'not checked'} {part['Message']}".rstrip())
    if not facts.members:
        found.append("the members at the end are not known")
    for name, count in answers_after_fault(facts, result).items():
        if count < ANSWERS_MIN:
            found.append(f"{name} answered only {count} calls after the fault, and needs {ANSWERS_MIN}")
    for key, (count_min, what) in COUNTS_MIN.items():
        if result[key] < count_min:
            found.append(f"the history has only {result[key]} {what}, and needs {count_min}")
    hashes = {name: facts.hashes.get(name) for name in facts.members}
    if None in hashes.values() or len(set(hashes.values())) > 1:
        found.append(f"the members' hashes at the end are missing or differ: {hashes}")
    return found


def answers_after_fault(facts: Facts, result: dict[str, Any]) -> dict[str, int]:
    return {name: result["AnsweredAfterFault"].get(str(member), 0) for name, member in facts.members.items()}
