"""The judge of `coord explain`: it refuses false claims, and the rules pass it."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest
from attrs import evolve

from coord.explain import explainer
from coord.explain.facts import Actor, Cause, Facts, How, Loss, Why
from coord.explain.incident import Incident
from coord.explain.logs import Finding
from coord.explain.rules import holders
from coord.explain.rules.lease_causes import Reason
from coord.node.writes.deletion_lines import DeletionLines
from simulators.explain import sim
from simulators.explain.claims import facts_named, untruths
from simulators.explain.counts import contradictions
from simulators.explain.damage import DAMAGES, NEW_FACTS, without_new_facts
from simulators.explain.effects import faults_with_effect
from simulators.explain.ground_truth import Fact, Truth
from simulators.explain.judge import judge
from simulators.explain.losses import cause_of, must_be_told, tells
from simulators.explain.record import SUFFIX, Action, Run
from simulators.explain.runs import play


def did(at_s: float, what: str, member: str = "", **fields: Any) -> Action:
    return {"at": at_s, "what": what, "member": member, **fields}


def fed(run: Run) -> explainer.Explainer:
    reader = explainer.Explainer()
    for lines in run.logs.values():
        for line in lines:
            reader.feed(line)
    return reader


ACTIONS = [
    *(did(0, what, name) for name in ("n1", "n2", "n3") for what in ("process", "serves")),
    *(did(10, "kill", "n1"), did(12, "process", "n1"), did(12, "serves", "n1")),
    *(did(20, "cut", sender="n2", receiver="n3"), did(25, "heal")),
    *(did(30, "cut", sender="n2", receiver="n3"), did(30, "cut", sender="n3", receiver="n2"), did(35, "heal")),
    did(38, "link stalls", sender="n1", receiver="n2", since_s=36),
    *(did(40, "pause", "n2"), did(40.1, "resume", "n2"), did(50, "pause", "n3"), did(53, "resume", "n3")),
    *(did(tick / 4, "commit") for tick in range(240) if not 40 < tick < 48),
    did(60, "end"),
]


@pytest.mark.parametrize(
    ("kind", "node", "at_s", "summary", "why"),
    [
        ("member_died", "n1", 10, "Writes paused for 2.0 s.", ""),
        ("member_died", "n1", 10, "Writes paused for 4.0 s.", "writes paused for only 2.0 s"),
        ("member_died", "n1", 10, "It has not come back.", "it was over"),
        ("member_died", "n2", 10, "", "no such fault"),
        ("member_died", "n1", 15, "", "no such fault"),
        ("member_restarted", "n1", 10, "", "no such fault"),
        ("a new kind", "n1", 10, "", "no such fault"),
        ("unknown", "n2", 10, "", ""),
        ("quorum_lost", None, 10, "", ""),
        ("quorum_lost", None, 10, "No write succeeds.", "it was over"),
        ("quorum_lost", None, 30, "", "the cluster went on committing"),
        ("one_way_link", "n2", 20, "Messages from n2 did not reach n3.", ""),
        ("one_way_link", "n3", 20, "Messages from n3 did not reach n2.", "not that direction alone"),
        ("one_way_link", "n2", 30, "Messages from n2 did not reach n3.", "not that direction alone"),
        ("partition", "n2", 30, "The network cut n2 off from n1 and n3.", "the links of n1 were whole"),
        ("partition", "n1", 36, "n1 and n2 could not reach each other.", ""),
        ("partition", "n1", 45, "n1 and n2 could not reach each other.", "no such fault"),
    ],
)
def test_a_claim_needs_its_fact(kind: str, node: str | None, at_s: float, summary: str, why: str) -> None:
    incident = Incident(kind, node, at_s, at_s + 2, summary, "", ())
    assert next(untruths(incident, Truth(ACTIONS), 60), "") == why


@pytest.mark.parametrize(
    ("kind", "summary", "intervals", "why"),
    [
        ("partition", "n2 and n3.", [(20, 25), (30, 35)], ""),
        ("partition", "n2 and n3.", [(20, 25), (27, 28), (30, 35)], "not in each of its intervals"),
        ("one_way_link", "Messages from n2 did not reach n3.", [(20, 25), (30, 35)], "not that direction alone"),
        ("member_paused", "", [(50, 53)], ""),
        ("member_paused", "", [(45, 53)], "not in each of its intervals"),
    ],
)
def test_a_claim_must_hold_in_each_interval(kind: str, summary: str, intervals: list, why: str) -> None:
    incident = Incident(kind, "n3", intervals[0][0], intervals[-1][1], summary, "", ({"node": "n3"},), "", intervals)
    assert next(untruths(incident, Truth(ACTIONS), 60), "") == why


@pytest.mark.parametrize(("bound_s", "why"), [(8, "it had no leader for longer"), (10, "")])
def test_a_power_cut_ends_with_the_first_leader_even_if_that_commits_nothing(bound_s: float, why: str) -> None:
    state = {"leader": 1, "is_ready": False, "applied": 0, "cluster": 1, "is_at_quota": False, "has_alarm": False}
    actions = [did(0, "commit"), did(10, "power cut", size=3), did(10, "commit"), did(19, "process", "n1")]
    actions += [did(20, "state", "n1", state=state), did(23, "commit"), did(60, "end")]
    incident = Incident("quorum_lost", None, 10, 20, f"The cluster had no leader for at most {bound_s} s.", "", ())
    assert next(untruths(incident, Truth(actions), 60), "") == why


def test_a_cut_between_the_intervals_of_an_incident_is_not_named() -> None:
    incident = Incident("partition", None, 20, 45, "n2 and n3.", "", (), intervals=((20, 25), (40, 45)))
    assert [fact.began_s for fact in facts_named(incident, Truth(ACTIONS))] == [20]


@pytest.mark.parametrize(
    ("kind", "node", "at_s", "summary", "named"),
    [
        ("peer_refused", "n2", 11, "n1 refused n2 (lost-entries).", [("rolled back", 10.5)]),
        ("peer_refused", "n1", 11, "n2 refused n1 (lost-entries).", []),
        ("peer_refused", "n2", 11, "n1 refused n2 (already-joined).", []),
        ("member_died", "n1", 10.6, "", [("died", 10.6)]),
    ],
)
def test_an_incident_does_not_name_a_fault_that_only_happened_close_by(kind, node, at_s, summary, named) -> None:
    truth = Truth([did(0, "commit"), did(60, "end")])
    truth.facts += [Fact("died", ("n1",), 10, 10.1), Fact("died", ("n1",), 10.6, 12)]
    truth.facts += [Fact("rolled back", ("n2",), 10.5, 12)]
    incident = Incident(kind, node, at_s, 12, summary, "", ())
    assert [(fact.kind, fact.began_s) for fact in facts_named(incident, truth)] == named


def test_only_faults_with_an_effect_must_be_named() -> None:
    faults = [(fact.kind, *fact.members) for (fact,) in faults_with_effect(Truth(ACTIONS))]
    assert faults == [("died", "n1"), ("paused", "n3")]


def lost(at_s: float, number: int, how: str, **fields: Any) -> Action:
    actor = None if how == "expiry" else (f"other{number}", f"10.2.0.{number}:5000")
    holder = f"holder{number}", f"10.1.0.{number}:4000"
    who = {"actor": actor, "user": "root" if actor else "", "holder": holder, "holder_user": f"user{number}"}
    entry = {"origin": 1, "term": 1, "index": 1, "revision": 20 + number, "keys": 1, "lease": f"a{number}"}
    what = {"name": f"case{number}/own/x", "how": how, "thing": "lock", "is_calm": False, "is_holder_stored": True}
    return did(at_s, "holding ends", **who | entry | what | fields)


def of_holder(at_s: float, what: str, number: int, **fields: Any) -> Action:
    return did(at_s, what, address=f"10.1.0.{number}:4000", **fields)


def loss(number: int, how: How = How.EXPIRY, at_s: float = 10, **fields: Any) -> Loss:
    """Return the true record of what `lost` did."""
    author = Actor(f"other{number}", "root", f"10.2.0.{number}:5000") if how not in (How.EXPIRY, How.REPORT) else None
    holder = Actor(f"holder{number}", f"user{number}", f"10.1.0.{number}:4000")
    true = Loss(how=how, at_s=at_s, author=author, holder=holder, lease=f"a{number}", silent_s=3, is_lost=True)
    return evolve(true, **{"locks": (f"case{number}/own/x",)} | fields)


def entry(*losses: Loss, kind: str = "lock_lost", other_expiries: int = 0, **cause: Any) -> Incident:
    facts = Facts(losses=losses, cause=Cause(**cause) if cause else None, other_expiries=other_expiries)
    return Incident(kind, None, losses[0].at_s - 3, losses[-1].at_s, "", "", (), facts=facts)


LOSSES = [
    *(of_holder(0, "holder begins", number) for number in range(1, 7)),
    *(lost(10, 1, "revoke"), of_holder(9, "is refused", 2), lost(10, 2, "expiry")),
    *(of_holder(7, "holder leaves", 3), lost(10, 3, "expiry", is_calm=True)),
    # Nothing is committed from 20 to 22 s, and from 40 to 41 s.
    *(did(0, "process", "n1"), did(20, "kill", "n1"), did(22, "serves", "n1")),
    *(of_holder(22, "holder gives up", 4, cause="unanswered", ago_s=0), lost(25, 4, "expiry")),
    *(did(40, "restored"), lost(44, 5, "expiry"), of_holder(41, "holder begins", 7), lost(44, 7, "expiry")),
    of_holder(50, "holder gives up", 6, cause="blocked", ago_s=0),
    *(did(tick / 4, "commit") for tick in range(240) if not (80 < tick < 88 or 160 < tick < 164)),
    did(60, "end"),
]
REVOKE = loss(1, How.REVOKE)
AFTER_OUTAGE = loss(4, at_s=25)
REPORT = loss(6, How.REPORT, 50)


def why_false(incident: Incident, actions: list[Action] = LOSSES, logs_end_s: float = 60) -> str:
    return next(untruths(incident, Truth(actions), logs_end_s), "")


@pytest.mark.parametrize(
    ("incident", "why"),
    [
        (entry(REVOKE), ""),
        (entry(evolve(REVOKE, author=Actor(address="10.2.0.1"), holder=None, revision=21)), ""),
        (evolve(entry(REVOKE), facts=None), "it has no facts"),
        (entry(evolve(REVOKE, how=How.BREAK)), "another cause"),
        (entry(REVOKE, why=Why.RESTORE), "another cause"),
        (entry(evolve(REVOKE, author=Actor(name="holder1"))), "another actor"),
        (entry(evolve(REVOKE, author=Actor(user="user1"))), "another actor"),
        (entry(evolve(REVOKE, author=Actor(address="10.1.0.1"))), "another actor"),
        (entry(evolve(REVOKE, holder=Actor(name="holder2"))), "another holder"),
        (entry(evolve(REVOKE, holder=Actor(user="root"))), "another holder"),
        (entry(evolve(REVOKE, locks=("case9/own/x",))), "no such loss"),
        (entry(evolve(REVOKE, revision=22)), "another write"),
        (entry(evolve(REVOKE, lease="a2")), "another lease"),
        (entry(REVOKE, kind="service_lost"), "another kind"),
        (entry(evolve(REVOKE, locks=(), services=REVOKE.locks), kind="service_lost"), "another kind"),
        (entry(REVOKE, loss(3, How.REVOKE)), "another cause"),
        (entry(loss(3, closed_at_s=7.1)), ""),
        (entry(loss(3, closed_at_s=4)), "no connection closed then"),
        (entry(loss(3), other_expiries=1), ""),
        (entry(loss(3), other_expiries=2), "fewer other leases expired"),
        (entry(loss(3, report="I was paused")), "it has lost no session"),
        (entry(loss(1, How.REPORT)), "it has lost no session"),
        (entry(evolve(REPORT, holder=REVOKE.holder)), "another holder"),
        (Incident("action", None, 7, 10, "A client compacted the history (revision: 9).", "", ()), "no such action"),
    ],
)
def test_a_loss_needs_its_write_its_actor_and_its_holder(incident: Incident, why: str) -> None:
    assert why_false(incident) == why


@pytest.mark.parametrize(
    ("incident", "why"),
    [
        (entry(loss(2), why=Why.REFUSED), ""),
        (entry(loss(3), why=Why.REFUSED), "its renewals were not refused"),
        (entry(loss(2), loss(3), why=Why.REFUSED), "its renewals were not refused"),
        (entry(loss(5, at_s=44), why=Why.RESTORE), ""),
        (entry(loss(3), why=Why.RESTORE), "its lease went through no restore"),
        (entry(loss(5, at_s=44), loss(7, at_s=44), why=Why.RESTORE), "its lease went through no restore"),
        (entry(AFTER_OUTAGE, why=Why.OUTAGE, outage_s=2), ""),
        (entry(AFTER_OUTAGE, why=Why.OUTAGE), ""),
        (entry(AFTER_OUTAGE, why=Why.OUTAGE, outage_s=4), "writes paused for only 2.0 s"),
        (entry(AFTER_OUTAGE, why=Why.OUTAGE, outage_s=4, is_upper_bound=True), ""),
        (entry(AFTER_OUTAGE, why=Why.OUTAGE, outage_s=10, is_upper_bound=True), "it was down for only 2.0 s"),
        (entry(loss(5, at_s=44), why=Why.OUTAGE, outage_s=1.5), "writes paused for only 1.0 s"),
        (entry(AFTER_OUTAGE, loss(5, at_s=44), why=Why.OUTAGE, outage_s=2), "writes paused for only 1.0 s"),
        (entry(loss(3), why=Why.OUTAGE), "writes paused for only 0.0 s"),
        (entry(REPORT, why=Why.OUTAGE), "writes paused for only 0.2 s"),
        (entry(AFTER_OUTAGE, why=Why.REPORT, detail="unanswered"), ""),
        (entry(REPORT, why=Why.REPORT, detail="blocked"), ""),
        (entry(REPORT, why=Why.REPORT, detail="paused"), "it has reported no such cause"),
        (entry(loss(3), why=Why.REPORT, detail="unanswered"), "it has reported no such cause"),
        (entry(loss(3), why="away"), "a cause that the judge does not know"),
        (entry(loss(3), why=Why.UNKNOWN), ""),
        (entry(loss(2), why=Why.UNKNOWN), "its renewals were refused"),
        (entry(loss(2), why=Why.UNKNOWN, lacking=("n2",), refused_by="n1"), ""),
        (entry(loss(3), refused_by="n1"), "no client of its user and host was refused"),
        (entry(AFTER_OUTAGE, faulty=("n1",)), ""),
        (entry(AFTER_OUTAGE, faulty=("n1", "n2")), "n2 had no fault then"),
        (entry(loss(5, at_s=44), faulty=("n1",)), "n1 had no fault then"),
    ],
)
def test_a_cause_must_have_happened_to_each_holder_of_its_entry(incident: Incident, why: str) -> None:
    assert why_false(incident) == why


def test_logs_that_end_before_an_expiry_need_not_show_its_refusal() -> None:
    assert why_false(entry(loss(2), why=Why.UNKNOWN), logs_end_s=8) == ""


@pytest.mark.parametrize(
    ("number", "incident", "is_told"),
    [
        (1, entry(REVOKE), True),
        (1, entry(evolve(REVOKE, holder=None)), False),
        (1, entry(evolve(REVOKE, author=None)), False),
        (2, entry(loss(2), why=Why.REFUSED, other_expiries=1), True),
        (2, entry(loss(2), why=Why.UNKNOWN, lacking=("n1",), other_expiries=1), False),
        (3, entry(loss(3), why=Why.UNKNOWN, other_expiries=1), True),
        (3, entry(loss(3), why=Why.UNKNOWN), False),
        (3, entry(loss(3), why=Why.UNKNOWN, lacking=("n1",), other_expiries=1), False),
    ],
)
def test_an_answer_must_drop_no_fact(number: int, incident: Incident, is_told: bool) -> None:
    truth = Truth([did(0, "begin"), *(one | {"is_calm": True} for one in LOSSES)])
    (fact,) = (one for one in truth.facts if one.details.get("name") == f"case{number}/own/x")
    assert tells(incident, fact, truth) == is_told


@pytest.mark.parametrize("kind", ["keys_deleted", "large_delete"])
@pytest.mark.parametrize(
    ("lie", "whys"),
    [
        ({}, {""}),
        ({"revision": 8}, {"no such action"}),
        ({"keys": 4_999}, {"no such action", "no such fault"}),
        ({"prefix": "case2/"}, {"no such action"}),
        ({"how": How.EXPIRY}, {"no such action"}),
        ({"author": Actor("other2")}, {"another actor"}),
        ({"last_revision": 9}, {"another last revision"}),
    ],
)
def test_each_delete_of_an_entry_needs_its_write(kind: str, lie: dict[str, Any], whys: set[str]) -> None:
    true = Loss(how=How.DELETE, at_s=10, author=REVOKE.author, revision=9, keys=5_000, prefix="case1/", last_revision=8)
    write = lost(10, 1, "range", name="case1/", revision=9, keys=5_000, is_expiry=False) | {"what": "keys end"}
    actions = [did(10, "deletes", keys=5_000), write, did(60, "end")]
    assert why_false(entry(true, evolve(true, **lie), kind=kind), actions) in whys


@pytest.mark.parametrize(
    ("gave_up_s", "cause", "why"),
    [(8, "expiry in a fault", "its renewals were not refused"), (9.5, "refused renewals", "")],
)
def test_a_refusal_after_the_holder_gave_up_is_no_refused_renewal(gave_up_s: float, cause: str, why: str) -> None:
    actions = [did(0, "begin"), of_holder(9, "is refused", 2)]
    actions += [of_holder(9.8, "holder gives up", 2, ago_s=9.8 - gave_up_s), lost(10, 2, "expiry"), did(60, "end")]
    truth = Truth(actions)
    assert [cause_of(one, truth) for one in truth.find(["lost lock"], None, 0, 60)] == [cause]
    assert why_false(entry(loss(2), why=Why.REFUSED), actions) == why


@pytest.mark.parametrize(("lease", "why"), [("a2", "its renewals were not refused"), ("b2", "")])
def test_a_holder_that_gave_up_one_lease_can_be_refused_for_its_next(lease: str, why: str) -> None:
    actions = [did(0, "begin"), of_holder(5, "holder gives up", 2, lease=lease, ago_s=0), of_holder(9, "is refused", 2)]
    assert why_false(entry(loss(2), why=Why.REFUSED), [*actions, lost(10, 2, "expiry"), did(60, "end")]) == why


@pytest.mark.parametrize(("gave_up_s", "cause"), [(7.5, "expiry in a fault"), (8.5, "refused renewals")])
def test_a_refused_cleanup_does_not_hide_the_outage_in_which_a_holder_gave_up(gave_up_s: float, cause: str) -> None:
    actions = [did(0, "process", "n1"), of_holder(5, "is refused", 2), of_holder(8.1, "is refused", 2)]
    actions += [of_holder(gave_up_s, "holder gives up", 2, ago_s=0), lost(11, 2, "expiry")]
    actions += [did(tick / 4, "commit") for tick in range(240) if not 24 < tick < 32]
    truth = Truth([*sorted(actions, key=lambda one: one["at"]), did(60, "end")])
    assert [cause_of(one, truth) for one in truth.find(["lost lock"], None, 0, 60)] == [cause]


@pytest.mark.parametrize(
    ("name", "restored_s", "is_demanded"),
    [("holder2", 5, False), ("holder2", 7, False), ("holder2", 11, True), ("", 5, True), ("", 7, False)],
)
def test_a_restored_cluster_need_not_know_of_refusals(name: str, restored_s: float, is_demanded: bool) -> None:
    expiry = lost(10, 2, "expiry", holder=(name, "10.1.0.2:4000"))
    actions = [of_holder(0, "holder begins", 2), of_holder(6, "is refused", 2), did(restored_s, "restored"), expiry]
    actions += [*(did(tick, "commit") for tick in range(60)), did(60, "end")]
    truth = Truth(actions)
    (fact,) = truth.find(["lost lock"], None, 0, 60)
    assert (cause_of(fact, truth) == "refused renewals") == is_demanded
    assert why_false(entry(loss(2, holder=None), why=Why.UNKNOWN), actions) == "its renewals were refused"


@pytest.mark.parametrize(
    ("member", "at_s", "index", "is_demanded"),
    [("n1", 11, 5, False), ("n1", 11, 4, True), ("n2", 11, 5, True), ("n1", 13, 9, True)],
)
def test_an_entry_that_its_proposer_has_skipped_with_a_snapshot_need_not_be_told(
    member: str, at_s: float, index: int, is_demanded: bool
) -> None:
    state = {"applied": 5, "term": 1, "leader": 1, "cluster": 1}
    state |= dict.fromkeys(("is_ready", "is_at_quota", "has_alarm"), False)
    actions = [did(0, "recovers", "n1", id=1, index=0), lost(10, 1, "revoke", index=5)]
    actions += [did(at_s, "installs", member, index=index), did(12, "state", "n1", state=state), did(60, "end")]
    assert bool(list(must_be_told(Truth(actions)))) == is_demanded


@pytest.mark.parametrize(("dead", "is_demanded"), [("n1", True), ("n2", False)])
def test_an_expiry_is_demanded_of_the_leader_of_its_own_cluster(dead: str, is_demanded: bool) -> None:
    def state(at_s: float, name: str, leader: int, applied: int) -> Action:
        flags = dict.fromkeys(("is_ready", "is_at_quota", "has_alarm"), False)
        return did(at_s, "state", name, state={"applied": applied, "term": 1, "leader": leader, "cluster": 1} | flags)

    actions = [did(0, what, name) for name in ("n1", "n2") for what in ("process", "serves")]
    actions += [did(0, "recovers", f"n{member}", id=member, index=0) for member in (1, 2)]
    actions += [state(1, "n1", 1, 0), state(9, "n2", 2, 0), lost(10, 1, "expiry", index=5, origin=0, term=1)]
    actions += [did(11, "kill", dead), state(12, "n1", 2, 5), state(12, "n2", 2, 5), did(60, "end")]
    assert bool(list(must_be_told(Truth(actions)))) == is_demanded


@pytest.mark.parametrize(
    ("kind", "at_s", "summary", "why"),
    [
        ("cluster_met", 20, "A restore created cluster c2 to replace cluster c1.", ""),
        ("cluster_met", 10, "A restore created cluster c2 to replace cluster c1.", "no such fault"),
        ("cluster_met", 20, "A restore created cluster c1 to replace cluster c2.", "not in that order"),
        ("cluster_stopped", 21, "n2 stopped serving, because cluster c2 has replaced it.", ""),
        ("cluster_stopped", 21, "n2 stopped serving, because cluster c1 has replaced it.", "not in that order"),
        ("cluster_stopped", 21, "n2 and n3 stopped serving, because cluster c2 has replaced it.", "n3 did not stop"),
        ("slow_disk", 30, "The disks of n1 and n2 were slow.", ""),
        ("slow_disk", 30, "The disks of n1, n2 and n3 were slow.", "the disk of n3 was fast"),
    ],
)
def test_a_claim_about_several_members_must_hold_for_each(kind: str, at_s: float, summary: str, why: str) -> None:
    state = {"is_ready": False, "applied": 1, "cluster": 0xC1, "is_at_quota": False, "has_alarm": False}
    actions = [did(0, "state", "n1", state=state), did(10, "restored", "n1"), did(20, "process", "n2")]
    actions += [did(20, "recovers", "n2", id=2, index=0, cluster=0xC1), did(21, "gives way", "n2")]
    actions += [did(22, "ends", "n2"), did(30, "hang disk", "n1"), did(30, "hang disk", "n2"), did(60, "end")]
    incident = Incident(kind, None, at_s, at_s + 1, summary, "", (), "c1")
    assert next(untruths(incident, Truth(actions), 60), "") == why


@pytest.mark.parametrize(("second", "why"), [("n2", ""), ("n3", "the host of n3 did not boot")])
def test_each_reboot_in_the_incident_of_a_site_must_have_happened(second: str, why: str) -> None:
    actions = [*ACTIONS[:7], did(10, "boots", "n1"), did(10, "boots", "n2"), *ACTIONS[7:]]
    summary = " ".join(f"The process of {name} died. Its host has rebooted since." for name in ("n1", second))
    incident = Incident("quorum_lost", None, 10, 12, summary, "", ())
    assert next(untruths(incident, Truth(actions), 60), "") == why


def test_a_clone_does_not_take_the_id_of_its_member() -> None:
    assert Truth([did(0, "recovers", name, id=7, index=0) for name in ("n1", "n1-copy")]).names == {7: "n1"}


@pytest.fixture(scope="module")
def run() -> Run:
    return play(1)


def test_logs_of_the_earlier_release_lack_the_new_facts_and_have_no_gap_for_them() -> None:
    events = [("a", {}), (NEW_FACTS[-1], {}), ("b", {"entry_index": 3}), ("c", {"began_seq": 3})]
    lines = [{"event": name, "run": "r", "seq": seq, **fields} for seq, (name, fields) in enumerate(events, 1)]
    expected = [{"event": "a", "seq": 1}, {"event": "b", "seq": 2}, {"event": "c", "seq": 3, "began_seq": 2}]
    assert without_new_facts(lines) == expected


@pytest.mark.slow
@pytest.mark.nightly
def test_each_damage_changes_the_logs(run: Run) -> None:
    for name, damage in DAMAGES.items():
        assert damage(run.logs, random.Random(0)) != run.logs, name


@pytest.mark.slow
def test_a_rule_that_guesses_invents_and_names_nothing(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    guess = Finding(
        kind="disk_full",
        node="n1",
        began_s=run.actions[0]["at"],
        ended_s=run.actions[-1]["at"],
        cause="",
        advice="",
        events=[],
    )
    monkeypatch.setattr(explainer, "RULES", [lambda logs: iter([guess])])
    verdict = judge(run)
    assert verdict.invented
    assert verdict.share_named == 0


@pytest.mark.slow
@pytest.mark.nightly
def test_a_stored_run_is_not_played_again(run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    once = [run]
    monkeypatch.setattr(sim, "play", lambda seed: once.pop())
    assert [sim.judge_all(sim.played([1], tmp_path)) for _ in range(2)] == [judge(run)] * 2


@pytest.mark.slow
def test_a_node_that_takes_each_delete_for_the_holders_own_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DeletionLines, "_is_clean_release", lambda *arguments: True)
    assert judge(play(1)).unanswered


@pytest.mark.slow
def test_a_rule_that_names_the_actor_as_the_holder_fails(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    true = holders._loss
    monkeypatch.setattr(holders, "_loss", lambda event, how: evolve(true(event, how), holder=Actor("other1")))
    verdict = judge(run)
    assert any("another holder" in text for text in verdict.invented)
    assert verdict.unanswered


@pytest.mark.slow
@pytest.mark.parametrize("why", [one for one in Why if one != Why.UNKNOWN])
def test_a_rule_that_guesses_why_a_lease_expired_fails(run: Run, why: Why, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(holders, "reason_of_expiry", lambda *arguments: Reason(Cause(why=why)))
    truth = Truth(run.actions)
    assert any(any(untruths(one, truth, truth.ended_s)) for one in fed(run).incidents() if one.facts)


@pytest.mark.slow
def test_a_few_seeds_invent_nothing_and_answer_each_question(run: Run) -> None:
    verdict = sim.judge_all([("seed 1", run), *sim.played([2, 10])])
    assert verdict.invented == verdict.unanswered == []
    assert verdict.asked.total() >= 10
    assert verdict.faults.total() >= 10
    assert verdict.share_named >= 0.7


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.parametrize(("fault", "words"), [("flapping link", "MTU"), ("repeated stalls", "It stalled")])
def test_a_fault_that_repeats_is_one_incident_and_invents_nothing(fault: str, words: str) -> None:
    run = play(7, fault)
    reader = fed(run)
    assert any(words in one.summary + one.advice and len(one.intervals) > 1 for one in reader.incidents())
    assert judge(run).invented == []


@pytest.mark.slow
@pytest.mark.nightly
def test_a_run_ends_although_a_holder_was_killed_during_a_grpc_call() -> None:
    assert not play(13).found


@pytest.mark.slow
@pytest.mark.nightly
def test_the_loss_of_a_disk_ends_when_its_member_is_replaced() -> None:
    losses = [one for one in fed(play(62)).incidents() if one.kind == "disk_lost"]
    assert losses
    assert all(one.ended_s for one in losses)


def test_two_processes_yield_the_stored_runs_in_the_order_of_their_seeds(tmp_path: Path) -> None:
    for seed in range(4):
        Run({f"n{seed}": []}, []).save(tmp_path / f"{seed}{SUFFIX}")
    found = [(name, [*run.logs]) for name, run in sim.played(range(4), tmp_path, jobs=2)]
    assert found == [(f"seed {seed}", [f"n{seed}"]) for seed in range(4)]


DELETE = Loss(how=How.DELETE, at_s=10, revision=9, keys=2, prefix="case1/", last_revision=8)


@pytest.mark.parametrize(
    ("summary", "why"),
    [
        ("That happened at least 2 times. That deleted at least 4 keys.", ""),
        ("That happened 3 times. That deleted 6 keys.", ""),
        ("That happened 2 times.", "another number of times"),
        ("That happened at least 3 times.", "another number of times"),
        ("That deleted 4 keys.", "another number of keys"),
        ("That deleted at least 5 keys.", "another number of keys"),
    ],
)
def test_a_total_is_exact_or_a_lower_bound(summary: str, why: str) -> None:
    writes = [lost(10, 1, "range", name="case1/", revision=n, keys=2, is_expiry=False) for n in (9, 10, 11)]
    actions = [*(one | {"what": "keys end"} for one in writes), did(60, "end")]
    incident = entry(DELETE, evolve(DELETE, revision=10, last_revision=9), kind="keys_deleted")
    assert why_false(evolve(incident, summary=summary), actions) == why


@pytest.mark.parametrize(
    ("summary", "compacted", "lie", "why"),
    [
        ("At 1970-01-01T00:00:10Z, x (revision 9). The values can be read at revision 8, unless so.", 8, {}, ""),
        ("The values can be read at revision 8.", 0, {}, "the values may have been compacted"),
        ("The values can be read at the revision before each, unless so.", 9, {}, "the values may have been compacted"),
        ("", 9, {}, "the values may have been compacted"),
        ("The values can be read at revision 7, unless so.", 0, {}, "another last revision"),
        ("x (revision 9).", 0, {}, "a write lacks its own time"),
        ("At 1970-01-01T00:00:11Z, x (revision 9).", 0, {}, "a write lacks its own time"),
        ("", 0, {"closed_at_s": 5, "closed_on": "n1"}, "that member has logged no closed connection"),
        ("", 0, {"was_renewed": True}, "no line says whether it was renewed"),
    ],
)
def test_a_sentence_must_agree_with_the_logs(summary: str, compacted: int, lie: dict[str, Any], why: str) -> None:
    facts = Facts(losses=(DELETE, evolve(DELETE, **lie)), label="Cluster c: ")
    incident = evolve(entry(DELETE), summary=facts.label + summary, facts=facts)
    lines = [{"cluster": "", "event": "store.compaction.started", "revision": compacted}]
    assert next(contradictions(incident, lines), "") == why
