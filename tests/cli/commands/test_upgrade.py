"""`coord upgrade` with three fake members, whose answers each test sets."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from attrs import define, field

from coord import __version__
from coord.cli.commands.upgrade import command as upgrade
from coord.cli.commands.upgrade import members as survey
from coord.cli.commands.upgrade.command import check_config_file
from coord.errors import ApiError, FailedPrecondition, OutcomeUnknown, Unimplemented, no_leader
from coord.protocol.ops import Method
from tests.cli.runners import clean_environ, run_here
from tests.client.fake_node import FakeNode
from tests.client.threaded_fakes import Listener, listening

LEADER = 7
NOSPACE, CORRUPT = 1, 2


@define
class Member(FakeNode):
    """A member of release 0.2 in a cluster that has not finished any upgrade. `others` holds all members."""

    release: str = __version__
    others: list[Member] = field(factory=list)
    url: str = ""
    is_learner: bool = False
    becomes_voter: bool = False
    index: int = 9
    errors: list[str] = field(factory=list)
    versions: list[int] = field(factory=lambda: [1, 2, 1, -1])
    """Versions of the cluster, release and data directory, and seconds until the first rises. 0.1 sends none."""
    hashed: int = 0xABCD
    compacted_at: int = -1
    has_hashed: bool = False

    def members(self) -> list[list[Any]]:
        return [
            [
                one.member_id, one.name, [f"http://{one.name or 'n9'}:7380"], [one.url] if one.url else [],
                one.is_learner, 0, one.becomes_voter,
            ]
            for one in self.others
        ]  # fmt: skip

    def ask(self, method: int, arguments: list[Any]) -> Any:
        if method == Method.STATUS:
            told = [self.release, 10, 5, 100, self.leader_id, self.index, 3, self.index, self.errors, self.is_learner]
            return told + self.versions
        if method == Method.HASH_KV:
            self.has_hashed = True
            return [self.hashed, self.compacted_at, arguments[0]]
        if method == Method.MEMBER_LIST and arguments == [True] and not self.leader_id:
            raise no_leader()
        if method == Method.CLUSTER_VERSION:
            return self.change_version(arguments[0])
        return FakeNode.ask(self, method, arguments)

    def change_version(self, version: int) -> int:
        if not self.versions:
            raise Unimplemented("unknown method 55")
        version = version or self.versions[1]
        for one in self.others:
            one.versions[0] = one.versions[2] = version
        return version


@define
class Trial:
    """Three members, and the command line that asks them."""

    listeners: list[Listener]
    nodes: dict[str, Member]

    def coord(self, line: str) -> tuple[int, str, str]:
        endpoints = ",".join(one.endpoint for one in self.listeners)
        words = ["upgrade", *line.split()]
        environ = clean_environ(COORD_ENDPOINTS=endpoints, COORD_COMMAND_TIMEOUT="10s", COORD_DIAL_TIMEOUT="5s")
        status, stdout, stderr = run_here(words, environ)
        return status, stdout.decode(), stderr.decode()

    def run_first_release(self, *names: str) -> None:
        for name in names:
            self.nodes[name].release, self.nodes[name].versions = "0.1.0", []

    def add_stranger(self) -> None:
        self.nodes["n1"].others.append(Member(member_id=99, name=""))

    def set_version(self, version: int) -> None:
        for node in self.nodes.values():
            node.versions[0] = node.versions[2] = version


@pytest.fixture
def trial(monkeypatch: pytest.MonkeyPatch) -> Iterator[Trial]:
    monkeypatch.setattr(survey, "LAG_S", 0.2)
    nodes = [Member(member_id=LEADER + number, name=f"n{number + 1}", leader_id=LEADER) for number in range(3)]
    with listening(*nodes) as listeners:
        for node, listener in zip(nodes, listeners, strict=True):
            node.others, node.url = nodes, f"http://{listener.endpoint}"
        yield Trial(listeners, {node.name: node for node in nodes})


def test_status_leads_through_an_upgrade(trial: Trial) -> None:
    """`status` names each next step, and exits with 1 until none is left."""
    trial.run_first_release("n1", "n2", "n3")
    status, told, _ = trial.coord("status")
    first, *_, version, step = told.splitlines()
    assert first == f"n1, 7, {trial.listeners[0].endpoint}, 0.1.0, coord {__version__}"
    assert (status, version) == (1, "cluster version 1 (coord 0.1)")
    # The leader comes last, because it hands over its leadership when it stops.
    assert step == f"next: install coord {__version__} on n2, then on n3, n1; 'coord upgrade check' tells when"
    for name in ("n2", "n3", "n1"):
        trial.nodes[name].release, trial.nodes[name].versions = __version__, [1, 2, 1, 3600 * 23 + 5]
    status, told, _ = trial.coord("status")
    assert told.splitlines()[0].endswith(f", {__version__}, cluster version 2")
    assert told.endswith(
        f"next: 'coord upgrade finish', since all run coord {__version__}, or wait: it happens by itself in 23h\n"
    )
    assert status == 1
    status, told, _ = trial.coord("finish")
    assert (status, told.splitlines()[0]) == (0, "cluster version 2 (coord 0.2)")
    status, told, _ = trial.coord("status")
    assert (status, told.splitlines()[-1]) == (0, f"next: nothing, all run coord {__version__}")


def test_status_leads_back(trial: Trial) -> None:
    trial.set_version(2)
    assert trial.coord("status")[0] == 0
    status, told, _ = trial.coord("status --to 0.1")
    assert (status, "next: 'coord upgrade lower --to 0.1'" in told) == (1, True)
    status, told, _ = trial.coord("lower --to 0.1")
    assert (status, told) == (0, "cluster version 1 (coord 0.1)\nevery member can run coord 0.1 again\n")
    status, told, _ = trial.coord("status --to 0.1")
    assert (status, "next: install coord 0.1 on n2, then on n3, n1" in told) == (1, True)
    trial.run_first_release("n1", "n2", "n3")
    status, told, _ = trial.coord("status --to 0.1")
    assert (status, told.splitlines()[-1]) == (0, "next: nothing, all run coord 0.1.0")


def test_status_shows_members_that_are_down_by_their_last_name_and_needs_no_quorum(trial: Trial) -> None:
    for listener in trial.listeners[:2]:
        listener.stop()
    try:
        trial.nodes["n3"].leader_id = 0
        status, told, _ = trial.coord("status")
    finally:
        for listener in trial.listeners[:2]:
            listener.start()
    down, _, alone, _, step = told.splitlines()
    assert down.startswith(f"n1, 7, {trial.listeners[0].endpoint}, down, its start: ")
    assert alone.endswith(f", {__version__}, a leader")
    assert (status, step.startswith("next: start n1, which does not answer at ")) == (1, True)


def test_status_finds_a_member_whose_address_leads_elsewhere_from_here(trial: Trial) -> None:
    for node in trial.nodes.values():
        node.url = f"http://{trial.listeners[0].endpoint}"
    _, told, _ = trial.coord("status")
    assert [line.split(", ")[:3] for line in told.splitlines()[:3]] == [
        [node.name, f"{node.member_id:x}", listener.endpoint]
        for node, listener in zip(trial.nodes.values(), trial.listeners, strict=True)
    ]


def test_status_in_every_format(trial: Trial) -> None:
    shown = json.loads(trial.coord("status -w json")[1])
    assert shown["members"][1]["waits_for"] == "cluster version 2"
    assert (shown["cluster_version"], shown["release"], shown["done"]) == (1, "0.1", False)
    *members, cluster = map(json.loads, trial.coord("status -w jsonl")[1].splitlines())
    assert ([member["name"] for member in members], cluster["done"]) == (["n1", "n2", "n3"], False)
    assert '"WaitsFor" : "cluster version 2"\n' in trial.coord("status -w fields")[1]
    assert "| cluster version 2 |\n" in trial.coord("status -w table")[1]


def lose(trial: Trial, name: str, **said: Any) -> None:
    for attribute, value in said.items():
        setattr(trial.nodes[name], attribute, value)


FINDINGS: list[tuple[str, Callable[[Trial], object], str]] = [
    ("", lambda trial: trial.add_stranger(), "http://n9:7380, never started, start it, or 'coord member rem"),
    ("", lambda trial: lose(trial, "n2", index=5), "n2, lacks 4 entries of the log, wait until it has caught up"),
    ("", lambda trial: lose(trial, "n2", is_learner=True, becomes_voter=True), "n2, is being brought up to date"),
    ("", lambda trial: lose(trial, "n2", errors=["etcdserver: no leader"]), "n2, etcdserver: no leader, wait until"),
    ("", lambda trial: lose(trial, "n1", errors=["there is no backup: x"]), "n1, there is no backup: x, mend"),
    ("", lambda trial: lose(trial, "n2", release="9.1.0"), "n2, runs coord 9.1.0, and this command is of"),
    ("", lambda trial: lose(trial, "n2", hashed=1), "n2, holds other keys than the others, replace it: 'coord member"),
    ("", lambda trial: (lose(trial, "n2", hashed=1), lose(trial, "n3", hashed=2)), "n1, n2, n3, hold different keys, "),
    ("", lambda trial: lose(trial, "n2", compacted_at=5), "cluster, is compacted while its members are compared, try"),
    (
        "--to 0.1",
        lambda trial: trial.set_version(2),
        "cluster, has version 2, which coord 0.1 does not know, 'coord up",
    ),
    ("--to 0.1", lambda trial: trial.set_version(2), "n2, its data directory needs coord 0.2, 'coord upgrade lower"),
    ("--to 0.1", lambda trial: lose(trial, "n2", versions=[1, 2, 2, -1]), "n2, its data directory does not say yet "),
]


@pytest.mark.parametrize(("flags", "spoil", "told"), FINDINGS, ids=[told[:24] for _, _, told in FINDINGS])
def test_check_names_the_member_and_what_to_do(
    trial: Trial, flags: str, spoil: Callable[[Trial], object], told: str
) -> None:
    status, said, _ = trial.coord(f"check {flags}")
    assert (status, said.partition(":")[0]) == (0, "nothing is in the way")
    spoil(trial)
    status, said, stderr = trial.coord(f"check {flags}")
    assert status == 1, said
    assert any(line.startswith(told) for line in said.splitlines()), said + stderr


@pytest.mark.parametrize(
    ("alarm", "told"), [(NOSPACE, "n2, has the alarm NOSPACE, "), (CORRUPT, "n2, has the alarm COR")]
)
def test_check_reports_alarms_once(trial: Trial, alarm: int, told: str) -> None:
    for node in trial.nodes.values():
        node.alarms, node.errors = (
            [[LEADER + 1, alarm]],
            ["memberID:8 alarm:NOSPACE ", "etcdserver: corrupt cluster: …"],
        )
    status, said, _ = trial.coord("check -w simple")
    assert (status, len(said.splitlines()), said.startswith(told)) == (1, 1, True), said


def test_a_member_that_is_too_old_for_its_cluster_is_to_be_replaced_and_not_waited_for(trial: Trial) -> None:
    """The previous release was started on an old copy of the member's data directory, and the others reject it."""
    trial.set_version(2)
    trial.run_first_release("n3")
    lose(trial, "n3", index=5, leader_id=0, errors=["etcdserver: no leader: n3 waits for n1, n2"])
    for flags in ("", "--to 0.1"):
        status, told, _ = trial.coord(f"status {flags}")
        assert status == 1
        assert told.splitlines()[2].endswith(", 0.1.0, coord 0.2")
        assert told.splitlines()[-1] == "next: install coord 0.2 on n3 at once: the others refuse coord 0.1.0"
        status, told, _ = trial.coord(f"check {flags}")
        found = [line for line in told.splitlines() if line.startswith("n3")]
        assert (status, found) == (1, ["n3, is refused by the others, since it runs coord 0.1.0, install coord 0.2"])


@pytest.mark.parametrize("said", [{"index": 5}, {"leader_id": 0, "errors": ["etcdserver: no leader"]}])
def test_check_asks_no_hash_of_a_member_that_could_answer_only_later(trial: Trial, said: dict[str, Any]) -> None:
    """The command would wait for the answer as long as a large store may need."""
    lose(trial, "n3", **said)
    status, told, _ = trial.coord("check")
    assert (status, len(told.splitlines())) == (1, 1), told
    assert [node.has_hashed for node in trial.nodes.values()] == [True, True, False]


def test_check_says_which_members_are_down_and_that_there_is_no_leader(trial: Trial) -> None:
    trial.listeners[1].stop()
    try:
        status, said, _ = trial.coord("check")
        for node in trial.nodes.values():
            node.leader_id = 0
        alone = trial.coord("check")
    finally:
        trial.listeners[1].start()
    assert (status, len(said.splitlines())) == (1, 1)
    assert said.startswith(f"n2, does not answer at {trial.listeners[1].endpoint} (")
    assert (alone[0], "cluster, has no leader, " in alone[1]) == (1, True)


@pytest.mark.parametrize("release", ["0.4", "1", "0.0", "new", "-1", "2.0"])
def test_a_release_that_is_not_known_gets_one_sentence(trial: Trial, release: str) -> None:
    for command in ("check", "status", "lower"):
        status, said, stderr = trial.coord(f"{command} --to={release}")
        assert (status, said) == (1, "")
        assert stderr.startswith(
            f'Error: invalid argument "{release}" for "--to" flag: coord knows the releases 0.1, 0.2'
        )


def test_a_refusal_shows_the_nodes_reason(trial: Trial, monkeypatch: pytest.MonkeyPatch) -> None:
    why = "coord: cluster version 2 is not possible now: n2 (8) cannot be reached"
    answers: list[ApiError] = [OutcomeUnknown("etcdserver: the change may still happen"), FailedPrecondition(why)]

    def change(self: Member, version: int) -> int:
        raise answers.pop(0)

    monkeypatch.setattr(Member, "change_version", change)
    status, said, stderr = trial.coord("finish")
    assert (status, said, answers) == (1, "", [])
    assert stderr.partition("\n")[2] == f"Error: {why}\n'coord upgrade status' shows what each member waits for\n"


def test_members_of_the_first_release_cannot_finish_and_need_no_lowering(trial: Trial) -> None:
    trial.run_first_release("n1", "n2", "n3")
    status, _, stderr = trial.coord("finish")
    assert (status, "runs coord 0.1.0, and this call needs coord 0.2" in stderr) == (1, True)
    assert trial.coord("lower")[0] == 0
    assert trial.coord("lower --to 0.2")[::2] == (
        1,
        "Error: the cluster version is only 1\n'coord upgrade finish' raises it\n",
    )


def test_a_change_waits_for_every_member_and_names_who_is_late(trial: Trial, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upgrade, "PROPAGATION_TIMEOUT_S", 0.0)
    monkeypatch.setattr(Member, "change_version", lambda self, version: 2)
    trial.nodes["n1"].versions[0] = trial.nodes["n1"].versions[2] = 2
    status, said, stderr = trial.coord("finish")
    assert (status, said) == (1, "")
    assert stderr.splitlines()[-2].startswith("Error: the cluster version is 2, but not yet on n2, n3")


@pytest.mark.parametrize("command", ["finish", "lower"])
def test_nothing_is_changed_while_a_member_is_down(trial: Trial, monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    """The upgrade could not be completed, and without a quorum the command would first wait for a leader."""
    changes: list[int] = []
    monkeypatch.setattr(Member, "change_version", lambda self, version: changes.append(version))
    trial.set_version(2 if command == "lower" else 1)
    trial.listeners[1].stop()
    try:
        status, said, stderr = trial.coord(command)
    finally:
        trial.listeners[1].start()
    assert (status, said, changes) == (1, "", [])
    assert stderr.startswith(f"Error: n2 does not answer at {trial.listeners[1].endpoint} (")


def test_a_member_that_cannot_record_the_cluster_version_is_named(trial: Trial) -> None:
    for version, noted, flags in ((2, 1, ""), (1, 2, "--to 0.1")):
        trial.set_version(version)
        lose(trial, "n2", versions=[version, 2, noted, -1])
        status, told, _ = trial.coord(f"status {flags}")
        assert told.splitlines()[1].endswith(f", space on its disk, to note cluster version {version}")
        assert (status, told.splitlines()[-1]) == (
            1,
            f"next: free space on the disk of n2: it is to note cluster version {version}",
        )


def test_status_does_not_lead_to_a_finish_that_is_refused_since_members_differ(trial: Trial) -> None:
    error = "etcdserver: corrupt cluster: n2 differs from the others: replace it, then run 'coord alarm disarm'"
    assert "next: 'coord upgrade finish'" in trial.coord("status")[1]
    for node in trial.nodes.values():
        node.errors = ["memberID:8 alarm:CORRUPT ", error]
    status, told, _ = trial.coord("status")
    assert (status, told.splitlines()[-1]) == (1, f"next: 'coord upgrade check' shows what is in the way: {error}")


def test_words_are_refused(trial: Trial) -> None:
    for command in ("status", "check", "finish", "lower"):
        status, _, stderr = trial.coord(f"{command} 0.1")
        assert (status, stderr.splitlines()[1]) == (128, "a release is given by --to")


def test_check_reads_a_configuration_file_as_the_new_release_will(tmp_path: Path) -> None:
    file = tmp_path / "coord.toml"
    file.write_text('name = "n1"\n')
    assert not check_config_file(str(file))
    file.write_text('name = "n1"\nan-option-that-is-gone = 1\n')
    (found,) = check_config_file(str(file))
    assert found.member == str(file)
    assert "an-option-that-is-gone" in found.problem
    assert "correct it before coord" in found.remedy
    (missing,) = check_config_file(str(tmp_path / "none.toml"))
    assert "none.toml" in missing.problem
