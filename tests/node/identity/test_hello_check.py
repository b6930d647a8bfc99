"""S1, S2: which members are accepted, and which remedy the refused ones get."""

from __future__ import annotations

from typing import Any

import pytest
from attrs import evolve

from coord.node.identity.hello_check import (
    AnsweringProcess,
    LocalView,
    boot_id_of,
    bootstrap_id,
    check_hello,
    check_welcome,
    clone_error,
    recheck_hello,
    refreshed,
)
from coord.protocol.entries import Member
from coord.protocol.peer.hello import Hello, Purpose, Refusal, RefusalCode, Welcome
from coord.protocol.peer.release import FIRST, Release
from coord.protocol.peer.rollback_evidence import RollbackEvidence
from tests.node.peer_rig import plain_view

CLUSTER = 0xC0FFEE
FLAGS = 0xF1A65
N1 = 1
N2 = 2
N3 = 3
N4 = 4


def member(number: int, incarnation: int | None = None, **more: Any) -> Member:
    boot_id = 100 + number if incarnation is None else incarnation
    return Member(number, f"n{number}", (f"http://n{number}:7380",), (), incarnation=boot_id, **more)


LOCAL = plain_view(
    cluster_id=CLUSTER,
    bootstrap_id=FLAGS,
    member_id=N1,
    incarnation=101,
    boot=5,
    nonce=55,
    members={number: member(number) for number in (N1, N2, N3)},
    outgoing=frozenset(),
    removed=frozenset({9}),
    peers={N2: (102, 3, 33)},
    leader_id=N3,
    acknowledged={N2: (0, 100)},
)
HELLO = Hello(FLAGS, CLUSTER, N2, ("http://n2:7380",), 102, 3, 33, N1, "n2", ("http://n2:7379",), 100)
UNFOUNDED = evolve(LOCAL, cluster_id=0, members={number: member(number, 0) for number in (N1, N2, N3)}, peers={})
JOINER = Hello(0, 0, 0, ("http://n4:7380",), 104, 1, 44, 0, "n4", (), 0)
WITH_N4 = evolve(LOCAL, members={**LOCAL.members, N4: member(N4, 0, is_learner=True)})


def welcomed(hello: Hello, local: LocalView) -> Welcome:
    answer = check_hello(hello, local)
    assert isinstance(answer, Welcome), answer
    return answer


def test_a_valid_hello_gets_a_welcome_from_the_dialed_member() -> None:
    assert welcomed(HELLO, LOCAL) == Welcome(CLUSTER, N1, N2, (member(N1), member(N2), member(N3)), 101, 5, 55, N3)


@pytest.mark.parametrize(
    ("hello", "local"),
    [
        pytest.param({"boot": 4, "nonce": 7}, {}, id="a later boot"),
        pytest.param({"to": 0}, {}, id="does not know whom it reaches"),
        pytest.param({"member": N3, "incarnation": 103, "boot": 1}, {}, id="never seen before"),
        pytest.param({"bootstrap_id": 7}, {}, id="flags play no part once both have a cluster"),
        pytest.param({"bootstrap_id": 0, "cluster_id": 0}, {}, id="joined, but has not applied the cluster yet"),
        pytest.param({"cluster_id": 0}, {}, id="equal flags, late"),
        pytest.param({}, {"cluster_id": 0, "members": {}}, id="this one joins and was told nothing yet"),
        pytest.param({"member": 77, "incarnation": 9}, {}, id="added since this one was last up to date"),
        pytest.param({}, {"removed": frozenset({N2}), "outgoing": frozenset({N2})}, id="votes until it has left"),
        pytest.param({"purpose": Purpose.SNAPSHOT}, {}, id="a snapshot"),
    ],
)
def test_valid_hellos_are_welcomed(hello: dict[str, Any], local: dict[str, Any]) -> None:
    welcomed(evolve(HELLO, **hello), evolve(LOCAL, **local))


REFUSED = [
    pytest.param(
        {"cluster_id": 7},
        {},
        RefusalCode.OTHER_CLUSTER,
        "has the data that you need, move aside the",
        id="which cluster",
    ),
    pytest.param(
        {"cluster_id": 7}, {}, RefusalCode.OTHER_CLUSTER, "belong to different clusters, 7 and c0ffee", id="cluster"
    ),
    pytest.param(
        {"cluster_id": 0, "bootstrap_id": 7},
        {},
        RefusalCode.OTHER_FLAGS,
        "use the same values on all members",
        id="flags",
    ),
    pytest.param(
        {"bootstrap_id": 7},
        {"cluster_id": 0},
        RefusalCode.FLAGS_DIFFER,
        "use the same values on all members",
        id="flags, here",
    ),
    pytest.param({"to": N3}, {}, RefusalCode.OTHER_NAME, "meant for member 3 reached member 1", id="by another name"),
    pytest.param({}, {"member_id": 0}, RefusalCode.NOT_READY, "has no member id yet", id="by a name not known yet"),
    pytest.param({"member": N1}, {}, RefusalCode.SAME_NAME, "its own --name, peer URLs and --data-dir", id="itself"),
    pytest.param(
        {"member": 9, "peer_urls": ("http://n9:7380",)},
        {},
        RefusalCode.REMOVED,
        "move its --data-dir aside and add it with",
        id="removed",
    ),
    pytest.param({"member": 9}, {}, RefusalCode.REMOVED, "with --initial-cluster-state existing", id="added again"),
    pytest.param(
        {"member": 77, "cluster_id": 0}, {}, RefusalCode.UNKNOWN_MEMBER, "move its --data-dir aside", id="unknown"
    ),
    pytest.param(
        {"incarnation": 999}, {}, RefusalCode.OTHER_INCARNATION, "remove it with 'coord member remove 2'", id="wiped"
    ),
    pytest.param({"incarnation": 999}, {}, RefusalCode.OTHER_INCARNATION, "use 'coord recover'", id="two are wiped"),
    pytest.param(
        {"incarnation": 999},
        {"peers": {}},
        RefusalCode.OTHER_INCARNATION,
        "another data directory",
        id="wiped, by the log",
    ),
    pytest.param(
        {"incarnation": 999},
        {"members": {N1: member(N1), N2: member(N2, 0)}},
        RefusalCode.OTHER_INCARNATION,
        "another data directory",
        id="wiped, by this disk",
    ),
    pytest.param(
        {"boot": 2},
        {},
        RefusalCode.OLD_BOOT,
        "start number 2, but the cluster has already seen start number 3",
        id="an old copy",
    ),
    pytest.param(
        {"nonce": 34},
        {},
        RefusalCode.OLD_BOOT,
        "start number 3, but an earlier process already used that number",
        id="an old copy too",
    ),
    pytest.param(
        {"last_index": 99},
        {},
        RefusalCode.LOST_ENTRIES,
        "ends at index 99, and is missing an entry that the member has ack",
        id="lost entries",
    ),
    pytest.param(
        {"incarnation": 112, "evidence": RollbackEvidence(is_rejoining=True, former=(102,))},
        {},
        RefusalCode.RETURNING,
        "once the other members have a leader",
        id="told that it was rolled back",
    ),
    pytest.param(
        {},
        {"members": {N2: member(N2, 112)}, "rolled_back": {N2: (102,)}},
        RefusalCode.OLD_BOOT,
        "rolled back to an older copy",
        id="a copy from before it came back",
    ),
    pytest.param(
        {"release": Release("0.9.0", 6)},
        {"cluster_version": 1},
        RefusalCode.OLD_RELEASE,
        "the member runs coord 0.9.0: first upgrade all members to coord 1.0, and then to 2.0",
        id="a release below the floor",
    ),
    pytest.param(
        {"release": FIRST, "cluster_id": 5},
        {},
        RefusalCode.OTHER_CLUSTER,
        "different clusters",
        id="the cluster comes before the release",
    ),
]


@pytest.mark.parametrize(("hello", "local", "code", "text"), REFUSED)
def test_invalid_hellos_are_refused(hello: dict[str, Any], local: dict[str, Any], code: RefusalCode, text: str) -> None:
    answer = check_hello(evolve(HELLO, **hello), evolve(LOCAL, **local))
    assert isinstance(answer, Refusal), answer
    assert answer.code is code
    assert text in answer.text


@pytest.mark.parametrize("change", [{"boot": 2}, {"nonce": 34}, {"last_index": 99}])
def test_a_member_without_a_log_gets_another_remedy(change: dict[str, Any]) -> None:
    """Such a member sends no evidence, and ends for good."""
    for evidence, text in (
        (None, "cannot rejoin automatically: remove it"),
        (RollbackEvidence(), "the member recovers automatically"),
    ):
        answer = check_hello(evolve(HELLO, evidence=evidence, **change), LOCAL)
        assert isinstance(answer, Refusal)
        assert text in answer.text


def test_the_welcome_of_a_release_below_the_floor_is_refused() -> None:
    welcome = Welcome(CLUSTER, N2, N1, (), 102, 3, 33, N3)
    assert check_welcome(welcome, N2, LOCAL) is None
    assert check_welcome(evolve(welcome, release=Release("0.9.0", 6)), N2, LOCAL).code is RefusalCode.OLD_RELEASE


def test_every_refusal_is_in_the_table() -> None:
    elsewhere = {RefusalCode.NOT_ADDED, RefusalCode.ALREADY_JOINED, RefusalCode.COPIED}
    elsewhere |= {RefusalCode.EARLIER_START, RefusalCode.STOPPED, RefusalCode.UNKNOWN_KEY}
    assert {param.values[2] for param in REFUSED} | elsewhere == set(RefusalCode)


@pytest.mark.parametrize(
    ("incarnation", "boots_later", "former", "code"),
    [
        pytest.param(HELLO.incarnation, 1, (), RefusalCode.EARLIER_START, id="restarted since"),
        pytest.param(9, 0, (HELLO.incarnation,), RefusalCode.EARLIER_START, id="rejoining since"),
        pytest.param(HELLO.incarnation, 0, (), RefusalCode.COPIED, id="the same start"),
        pytest.param(HELLO.incarnation, -1, (), RefusalCode.COPIED, id="a later start"),
        pytest.param(9, 1, (), RefusalCode.COPIED, id="another rejoin"),
    ],
)
def test_a_hello_that_may_be_late_is_not_called_a_copy(incarnation, boots_later, former, code) -> None:
    hello = evolve(HELLO, evidence=RollbackEvidence(is_rejoining=incarnation != HELLO.incarnation))
    responder = AnsweringProcess(
        "http://n2:7380", (incarnation, HELLO.boot + boots_later, 1), RollbackEvidence(former=former)
    )
    assert check_hello(hello, LOCAL, responder).code is code


def test_the_published_incarnation_overrides_the_one_that_was_seen() -> None:
    """Example: a member was seen before the cluster began, and came back with a new directory before it counted."""
    local = evolve(LOCAL, peers={N2: (999, 8, 1)})
    welcomed(HELLO, local)


def test_before_bootstrap_equal_flags_identify_the_cluster() -> None:
    hello = evolve(HELLO, cluster_id=0)
    assert welcomed(hello, UNFOUNDED) == Welcome(0, N1, N2, (), 101, 5, 55, N3)
    known = evolve(UNFOUNDED, peers={N2: (102, 3, 33)})
    assert isinstance(check_hello(evolve(hello, incarnation=9), known), Refusal), "S1: it may have voted before"


# ---- a member that waits to be assigned its id


def test_a_joiner_is_assigned_its_id() -> None:
    answer = welcomed(JOINER, WITH_N4)
    assert (answer.cluster_id, answer.your_member, answer.leader) == (CLUSTER, N4, N3)
    assert [row.id for row in answer.members] == [N1, N2, N3, N4]
    assert welcomed(evolve(JOINER, peer_urls=("http://other:1", "http://n4:7380")), WITH_N4).your_member == N4


@pytest.mark.parametrize(
    ("local", "code", "text"),
    [
        (LOCAL, RefusalCode.NOT_ADDED, "'coord member add NAME --peer-urls=http://n4:7380'"),
        (evolve(WITH_N4, removed=frozenset({N4})), RefusalCode.NOT_ADDED, "no member of the cluster has"),
        (evolve(WITH_N4, members={N4: member(N4, 7)}), RefusalCode.ALREADY_JOINED, "'coord member remove 4'"),
        (evolve(WITH_N4, members={N4: member(N4, 7)}), RefusalCode.ALREADY_JOINED, "'coord invite --replace'"),
        (UNFOUNDED, RefusalCode.NOT_READY, "has not created or joined a cluster yet"),
    ],
)
def test_a_joiner_is_refused(local: LocalView, code: RefusalCode, text: str) -> None:
    answer = check_hello(JOINER, local)
    assert isinstance(answer, Refusal)
    assert answer.code is code
    assert text in answer.text


def test_only_some_refusal_codes_are_temporary() -> None:
    assert {code for code in RefusalCode if not code.is_final} == {
        RefusalCode.NOT_READY,
        RefusalCode.STOPPED,
        RefusalCode.RETURNING,
        RefusalCode.FLAGS_DIFFER,
        RefusalCode.UNKNOWN_MEMBER,
        RefusalCode.NOT_ADDED,
        RefusalCode.UNKNOWN_KEY,
    }


def test_a_rejoined_member_is_accepted_by_those_that_have_not_applied_its_publication() -> None:
    """They learn of its new incarnation from the log, and it may be the only member that can send it."""
    back = evolve(HELLO, incarnation=112, evidence=RollbackEvidence(former=(102,)))
    welcomed(back, LOCAL)
    assert isinstance(check_hello(evolve(back, evidence=RollbackEvidence(former=(7,))), LOCAL), Refusal), (
        "another directory"
    )
    unpublished = evolve(LOCAL, members={N2: member(N2, 0)})
    welcomed(back, unpublished)


def test_a_member_rolled_back_twice_may_have_forgotten_its_known_incarnation() -> None:
    """Its disk was rolled back to the same copy again. An entry that this member lacks has published it since."""
    back = evolve(HELLO, incarnation=122)
    local = evolve(LOCAL, members={**LOCAL.members, N2: member(N2, 112)}, applied_index=50)
    published = RollbackEvidence(committed=(2, 60), last=(2, 70), former=(102,))
    welcomed(evolve(back, evidence=published), local)
    for untrue, evidence in {
        "all of that is applied here": evolve(published, committed=(2, 50)),
        "its log lacks that entry": evolve(published, last=(2, 59)),
        "it was never rolled back": evolve(published, former=()),
        "it is not published yet": evolve(published, is_rejoining=True),
    }.items():
        assert isinstance(check_hello(evolve(back, evidence=evidence), local), Refusal), untrue


# ---- S31, S32, S35: evidence of a disk that was rolled back

KNOWING = evolve(LOCAL, acknowledged={N2: (3, 100)}, evidence=RollbackEvidence(committed=(3, 120)))


def code_of(answer: Welcome | Refusal) -> RefusalCode | None:
    return answer.code if isinstance(answer, Refusal) else None


def test_a_log_of_an_earlier_term_has_lost_entries_however_long_it_is() -> None:
    answer = check_hello(evolve(HELLO, last_index=140, evidence=RollbackEvidence(last=(2, 140))), KNOWING)
    assert isinstance(answer, Refusal)
    assert (answer.code, answer.evidence) == (RefusalCode.LOST_ENTRIES, KNOWING.evidence)
    assert "its disk was rolled back, or files of its log were deleted" in answer.text


@pytest.mark.parametrize(
    ("before", "answer", "code"),
    [
        pytest.param(KNOWING, RollbackEvidence(last=(3, 90)), RefusalCode.LOST_ENTRIES, id="it says so again"),
        pytest.param(KNOWING, RollbackEvidence(last=(3, 100)), None, id="it has the entries by now"),
        pytest.param(KNOWING, None, RefusalCode.NOT_READY, id="no answer"),
        pytest.param(
            evolve(KNOWING, acknowledged={}), RollbackEvidence(last=(3, 90)), RefusalCode.NOT_READY, id="news since"
        ),
    ],
)
def test_only_a_fresh_answer_proves_a_rollback(
    before: LocalView, answer: RollbackEvidence | None, code: RefusalCode | None
) -> None:
    hello = evolve(HELLO, last_index=90, evidence=RollbackEvidence(last=(3, 90)))
    responder = None if answer is None else AnsweringProcess("http://n2:7380", boot_id_of(hello), answer)
    assert code_of(recheck_hello(refreshed(hello, responder), before, KNOWING, responder)) is code


@pytest.mark.parametrize(
    ("boot_before", "code"),
    [
        pytest.param(HELLO.boot + 1, RefusalCode.OLD_BOOT, id="a later start was known before the probe"),
        pytest.param(HELLO.boot - 1, RefusalCode.NOT_READY, id="it restarted while its answer was in flight"),
    ],
)
def test_only_a_fresh_answer_proves_an_old_boot(boot_before: int, code: RefusalCode) -> None:
    before, now = (evolve(LOCAL, peers={N2: (HELLO.incarnation, boot, 7)}) for boot in (boot_before, HELLO.boot + 1))
    responder = AnsweringProcess("http://n2:7380", boot_id_of(HELLO))
    assert code_of(recheck_hello(HELLO, before, now, responder)) is code


def test_a_restart_during_the_probe_hides_no_other_refusal() -> None:
    now = evolve(LOCAL, peers={}, removed=frozenset({N2}))
    assert code_of(recheck_hello(HELLO, LOCAL, now, None)) is RefusalCode.REMOVED


@pytest.mark.parametrize(
    ("hello", "bootstrap_id", "code"),
    [
        pytest.param({}, 0, None, id="it is dialed by its id"),
        pytest.param({"to": 0}, 0, RefusalCode.UNKNOWN_MEMBER, id="the dialer does not know it"),
        pytest.param({"cluster_id": 0}, 0, RefusalCode.UNKNOWN_MEMBER, id="the dialer has no cluster"),
        pytest.param({}, FLAGS, RefusalCode.UNKNOWN_MEMBER, id="a founder knows all members"),
    ],
)
def test_a_joining_node_accepts_the_leader_after_it_has_met_a_follower(
    hello: dict[str, int], bootstrap_id: int, code: RefusalCode | None
) -> None:
    joining = evolve(UNFOUNDED, bootstrap_id=bootstrap_id, members={N3: member(N3)})
    assert code_of(check_hello(evolve(HELLO, **hello), joining)) is code


def test_a_rolled_back_member_is_refused_until_it_takes_a_new_incarnation() -> None:
    local = evolve(LOCAL, rolled_back={N2: (102,)}, has_majority_without=lambda member: False)
    assert code_of(check_hello(HELLO, local)) is RefusalCode.OLD_BOOT


def test_when_rolled_back_members_count_they_are_accepted_but_their_clones_are_not() -> None:
    """It still lacks what it had acknowledged, and is not refused for that again."""
    hello = evolve(
        HELLO, incarnation=112, last_index=9, evidence=RollbackEvidence(last=(3, 9), is_rejoining=True, former=(102,))
    )
    local = evolve(LOCAL, counts_rolled_back=True)
    responder = AnsweringProcess("http://n2:7380", boot_id_of(hello))
    assert code_of(recheck_hello(hello, local, local, responder)) is None
    assert code_of(recheck_hello(hello, local, local, None)) is RefusalCode.NOT_READY


def test_a_member_with_another_history_is_refused_whatever_it_has_learned_since() -> None:
    local = evolve(LOCAL, went_on_without=lambda term, index: (term, index) == (2, 100))
    evidence = RollbackEvidence(committed=(3, 120), last=(2, 100), held=(2, 100))
    assert code_of(check_hello(evolve(HELLO, evidence=evidence), local)) is RefusalCode.OTHER_INCARNATION


# ---- the dialer's side


WELCOME = Welcome(CLUSTER, N2, N1, (), 102, 3, 33, N3)


def test_a_welcome_is_accepted() -> None:
    assert check_welcome(WELCOME, N2, LOCAL) is None
    assert check_welcome(WELCOME, 0, LOCAL) is None
    assert check_welcome(evolve(WELCOME, cluster_id=0), N2, LOCAL) is None
    assert check_welcome(evolve(WELCOME, member=0, incarnation=9), 0, LOCAL) is None, "it waits to be assigned its id"


@pytest.mark.parametrize(
    ("changes", "to", "code"),
    [
        ({}, N3, RefusalCode.OTHER_NAME),
        ({"member": 0}, N2, RefusalCode.OTHER_NAME),
        ({"member": N1}, 0, RefusalCode.SAME_NAME),
        ({"cluster_id": 7}, N2, RefusalCode.OTHER_CLUSTER),
        ({"incarnation": 9}, N2, RefusalCode.OTHER_INCARNATION),
        ({"boot": 1}, N2, RefusalCode.OLD_BOOT),
        ({"nonce": 1}, N2, RefusalCode.OLD_BOOT),
    ],
)
def test_a_dialer_refuses_a_welcome(changes: dict[str, Any], to: int, code: RefusalCode) -> None:
    refusal = check_welcome(evolve(WELCOME, **changes), to, LOCAL)
    assert refusal is not None
    assert refusal.code is code


# ---- equal flags


def test_equal_flags_give_one_bootstrap_id_whatever_their_order() -> None:
    one = bootstrap_id("t", [("n1", ["http://a:1", "http://a:2"]), ("n2", ["http://b:1"])])
    assert one == bootstrap_id("t", [("n2", ["http://b:1"]), ("n1", ["http://a:2", "http://a:1"])])
    others = [
        bootstrap_id("u", [("n1", ["http://a:1", "http://a:2"]), ("n2", ["http://b:1"])]),
        bootstrap_id("t", [("n1", ["http://a:1"]), ("n2", ["http://b:1"])]),
        bootstrap_id("t", [("n1", ["http://a:1", "http://a:2"]), ("n3", ["http://b:1"])]),
        bootstrap_id("t", [("n1", ["http://a:1"]), ("http://a:2", ["n2", "http://b:1"])]),
    ]
    others += [bootstrap_id("t", [("a", ["u"]), ("v", ["w"])]), bootstrap_id("t", [("a", ["u", "v", "w"])])]
    assert len({one, *others}) == 7
    assert all(0 < number < 2**64 for number in (one, *others))


def test_a_probe_is_answered_for_a_clone_that_has_not_heard_of_the_cluster() -> None:
    """A copy of a node that has just started may have an empty store."""
    copy = evolve(HELLO, member=N1, incarnation=101, cluster_id=0, purpose=Purpose.PROBE)
    assert welcomed(copy, LOCAL).member == N1
    assert isinstance(check_hello(evolve(copy, to=0), LOCAL), Refusal), "it asks how to come in, and cannot"


def test_a_copy_is_told_to_keep_its_data() -> None:
    """The process that answers at the member's address may be the one with the older data."""
    assert "move its --data-dir aside and add it" in clone_error(N2, AnsweringProcess("http://n2:7380", (102, 3, 33)))
