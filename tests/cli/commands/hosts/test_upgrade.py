"""`coord upgrade` with three fake members, whose answers each test sets."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from attrs import define, field

from coord import __version__
from coord.cli.commands.hosts.upgrade import command as upgrade
from coord.cli.commands.hosts.upgrade import members as survey
from coord.cli.commands.hosts.upgrade.command import check_config_file
from coord.errors import ApiError, FailedPrecondition, OutcomeUnknown, Unimplemented, no_leader
from coord.protocol.features import NEWEST, OLDEST_PEER
from coord.protocol.ops import Method
from simulators.nodes.upgrades.versions import invented_version
from tests.cli.runners import clean_environ, run_here
from tests.client.fake_node import FakeNode
from tests.client.threaded_fakes import Listener, listening

LEADER = 7
NOSPACE = 1
CORRUPT = 2


@define
class Member(FakeNode):
    """A member that knows the invented version 8, in a cluster at version 7. `others` holds all members."""

    release: str = __version__
    others: list[Member] = field(factory=list)
    url: str = ""
    is_learner: bool = False
    becomes_voter: bool = False
    index: int = 9
    errors: list[str] = field(factory=list)
    versions: list[int] = field(factory=lambda: [7, 8, 7, -1])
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
            fields = [self.release, 10, 5, 100, self.leader_id, self.index, 3, self.index, self.errors, self.is_learner]
            return fields + self.versions
        if method == Method.HASH_KV:
            self.has_hashed = True
            return [self.hashed, self.compacted_at, arguments[0]]
        if method == Method.MEMBER_LIST and arguments == [True] and not self.leader_id:
            raise no_leader()
        if method == Method.KEY_STATUS:
            raise Unimplemented("coord: this member has no host key")
        if method == Method.CLUSTER_VERSION:
            return self.change_version(arguments[0])
        return FakeNode.ask(self, method, arguments)

    def change_version(self, version: int) -> int:
        version = version or self.versions[1]
        for one in self.others:
            one.versions[0] = one.versions[2] = version
        return version


@define
class FakeCluster:
    """Three members, and the command line that asks them."""

    listeners: list[Listener]
    nodes: dict[str, Member]

    def coord(self, line: str) -> tuple[int, str, str]:
        endpoints = ",".join(one.endpoint for one in self.listeners)
        words = ["upgrade", *line.split()]
        environ = clean_environ(COORD_ENDPOINTS=endpoints, COORD_COMMAND_TIMEOUT="10s", COORD_DIAL_TIMEOUT="5s")
        status, stdout, stderr = run_here(words, environ)
        return status, stdout.decode(), stderr.decode()

    def run_older_release(self, *names: str) -> None:
        for name in names:
            lose(self, name, release="2.0.0", versions=[7, 7, 7, -1])

    def add_stranger(self) -> None:
        self.nodes["n1"].others.append(Member(member_id=99, name=""))

    def set_version(self, version: int) -> None:
        for node in self.nodes.values():
            node.versions[0] = node.versions[2] = version


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeCluster]:
    monkeypatch.setattr(survey, "LAG_S", 0.2)
    nodes = [Member(member_id=LEADER + number, name=f"n{number + 1}", leader_id=LEADER) for number in range(3)]
    with invented_version(), listening(*nodes) as listeners:
        for node, listener in zip(nodes, listeners, strict=True):
            node.others = nodes
            node.url = f"http://{listener.endpoint}"
        yield FakeCluster(listeners, {node.name: node for node in nodes})


def test_status_names_each_step_of_an_upgrade(fake: FakeCluster) -> None:
    """`status` names each next step, and exits with 1 until none is left."""
    fake.run_older_release("n1", "n2", "n3")
    status, output, _ = fake.coord("status")
    first, *_, version, step = output.splitlines()
    assert first == f"n1, 7, {fake.listeners[0].endpoint}, 2.0.0, coord {__version__}"
    assert (status, version) == (1, "cluster version 7 (coord 0.10)")
    # The leader comes last, because it hands over its leadership when it stops.
    assert (
        step == f"next: install coord {__version__} on n2, then on n3, n1; "
        "before each one, run 'coord upgrade check' to see whether it is safe"
    )
    for name in ("n2", "n3", "n1"):
        fake.nodes[name].release = __version__
        fake.nodes[name].versions = [7, 8, 7, 3600 * 23 + 5]
    status, output, _ = fake.coord("status")
    assert output.splitlines()[0].endswith(f", {__version__}, cluster version 8")
    assert output.endswith(
        f"next: 'coord upgrade finish', since all run coord {__version__}, or wait: "
        "the upgrade finishes automatically in 23h\n"
    )
    assert status == 1
    status, output, _ = fake.coord("finish")
    assert (status, output.splitlines()[0]) == (0, "cluster version 8 (coord 3.0)")
    status, output, _ = fake.coord("status")
    assert (status, output.splitlines()[-1]) == (0, f"next: nothing, all run coord {__version__}")


def test_status_names_each_step_of_a_downgrade(fake: FakeCluster) -> None:
    fake.set_version(8)
    assert fake.coord("status")[0] == 0
    status, output, _ = fake.coord("status --to 2.0")
    assert (status, "next: 'coord upgrade lower --to 2.0'" in output) == (1, True)
    status, output, stderr = fake.coord("lower --to 2.0")
    assert (status, output) == (0, "cluster version 7 (coord 0.10)\nevery member can run coord 2.0 again\n")
    assert "kept down" not in stderr
    status, output, _ = fake.coord("status --to 2.0")
    assert (status, "next: install coord 2.0 on n2, then on n3, n1" in output) == (1, True)
    fake.run_older_release("n1", "n2", "n3")
    status, output, _ = fake.coord("status --to 2.0")
    assert (status, output.splitlines()[-1]) == (0, "next: nothing, all run coord 2.0.0")


def test_two_releases_with_one_cluster_version_need_only_restarts(fake: FakeCluster) -> None:
    for node in fake.nodes.values():
        node.versions = [7, 7, 7, -1]
    fake.nodes["n2"].release = "2.0.0"
    assert f"next: install coord {__version__} on n2;" in fake.coord("status")[1]
    assert "next: install coord 2.0 on n3, then on n1;" in fake.coord("status --to 2.0")[1]
    assert fake.coord("check --to 2.0")[0] == 0
    fake.nodes["n2"].release = __version__
    for line in ("status", f"status --to {__version__}", "finish", "lower --to 2.0"):
        status, output, _ = fake.coord(line)
        assert (status, "cluster version 7 " in output) == (0, True), line


@pytest.mark.slow
def test_status_shows_members_that_are_down_by_their_last_name_and_needs_no_quorum(fake: FakeCluster) -> None:
    for listener in fake.listeners[:2]:
        listener.stop()
    try:
        fake.nodes["n3"].leader_id = 0
        status, output, _ = fake.coord("status")
    finally:
        for listener in fake.listeners[:2]:
            listener.start()
    down, _, alone, _, step = output.splitlines()
    assert down.startswith(f"n1, 7, {fake.listeners[0].endpoint}, down, its start: ")
    assert alone.endswith(f", {__version__}, a leader")
    assert (status, step.startswith("next: start n1, which does not answer at ")) == (1, True)


def test_status_finds_a_member_whose_address_leads_elsewhere_from_here(fake: FakeCluster) -> None:
    for node in fake.nodes.values():
        node.url = f"http://{fake.listeners[0].endpoint}"
    _, output, _ = fake.coord("status")
    assert [line.split(", ")[:3] for line in output.splitlines()[:3]] == [
        [node.name, f"{node.member_id:x}", listener.endpoint]
        for node, listener in zip(fake.nodes.values(), fake.listeners, strict=True)
    ]


def test_status_in_every_format(fake: FakeCluster) -> None:
    shown = json.loads(fake.coord("status -w json")[1])
    assert shown["members"][1]["waits_for"] == "cluster version 8"
    assert (shown["cluster_version"], shown["release"], shown["done"]) == (7, "0.10", False)
    *members, cluster = map(json.loads, fake.coord("status -w jsonl")[1].splitlines())
    assert ([member["name"] for member in members], cluster["done"]) == (["n1", "n2", "n3"], False)
    assert '"WaitsFor" : "cluster version 8"\n' in fake.coord("status -w fields")[1]
    assert "| cluster version 8 |\n" in fake.coord("status -w table")[1]


def lose(fake: FakeCluster, name: str, **said: Any) -> None:
    for attribute, value in said.items():
        setattr(fake.nodes[name], attribute, value)


FINDINGS: list[tuple[str, Callable[[FakeCluster], object], str]] = [
    ("", lambda fake: fake.add_stranger(), "http://n9:7380, never started, start it, or 'coord member rem"),
    ("", lambda fake: lose(fake, "n2", index=5), "n2, is 4 log entries behind the leader, wait until it has caught up"),
    ("", lambda fake: lose(fake, "n2", is_learner=True, becomes_voter=True), "n2, is still catching up as a learner"),
    ("", lambda fake: lose(fake, "n2", errors=["etcdserver: no leader"]), "n2, etcdserver: no leader, wait until"),
    ("", lambda fake: lose(fake, "n1", errors=["there is no backup: x"]), "n1, there is no backup: x, fix"),
    ("", lambda fake: lose(fake, "n2", release="9.1.0"), "n2, runs coord 9.1.0, which this command (coord"),
    (
        "",
        lambda fake: lose(fake, "n2", hashed=1),
        "n2, holds data that differs from that of the majority, replace it: 'coord member",
    ),
    ("", lambda fake: (lose(fake, "n2", hashed=1), lose(fake, "n3", hashed=2)), "n1, n2, n3, hold different keys, "),
    (
        "",
        lambda fake: lose(fake, "n2", compacted_at=5),
        "cluster, was compacted while the members' data was being compared, try",
    ),
    (
        "--to 2.0",
        lambda fake: fake.set_version(8),
        "cluster, has cluster version 8, which coord 2.0 does not support, 'coord up",
    ),
    ("--to 2.0", lambda fake: fake.set_version(8), "n2, its data directory needs coord 3.0, 'coord upgrade lower"),
    (
        "--to 2.0",
        lambda fake: lose(fake, "n2", versions=[7, 8, 8, -1]),
        "n2, has not recorded cluster version 7 in its data directory yet, "
        "if this persists, free disk space outside the data directory",
    ),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("flags", "add_problem", "finding"), FINDINGS, ids=[finding[:24] for _, _, finding in FINDINGS]
)
def test_check_names_the_member_and_what_to_do(
    fake: FakeCluster, flags: str, add_problem: Callable[[FakeCluster], object], finding: str
) -> None:
    status, said, _ = fake.coord(f"check {flags}")
    assert (status, said.partition(":")[0]) == (0, "no problems found")
    add_problem(fake)
    status, said, stderr = fake.coord(f"check {flags}")
    assert status == 1, said
    assert any(line.startswith(finding) for line in said.splitlines()), said + stderr


@pytest.mark.parametrize(
    ("alarm", "finding"),
    [
        (NOSPACE, "n2, has the alarm NOSPACE, free disk space outside its data directory"),
        (CORRUPT, "n2, has the alarm CORRUPT, find out which members have the correct data"),
    ],
)
def test_check_reports_alarms_once(fake: FakeCluster, alarm: int, finding: str) -> None:
    for node in fake.nodes.values():
        node.alarms = [[LEADER + 1, alarm]]
        node.errors = ["memberID:8 alarm:NOSPACE ", "etcdserver: corrupt cluster: …"]
    status, said, _ = fake.coord("check -w simple")
    assert (status, len(said.splitlines()), said.startswith(finding)) == (1, 1, True), said


def test_the_certificate_of_a_program_holds_up_no_upgrade(fake: FakeCluster) -> None:
    lose(fake, "n2", errors=["the certificate of a program expires in 80 days"])
    assert fake.coord("check")[0] == 0


@pytest.mark.slow
def test_a_member_that_is_too_old_for_its_cluster_is_to_be_replaced_and_not_waited_for(fake: FakeCluster) -> None:
    """The previous release was started on an old copy of the member's data directory, and the others reject it."""
    fake.set_version(8)
    fake.run_older_release("n3")
    lose(fake, "n3", index=5, leader_id=0, errors=["etcdserver: no leader: n3 waits for n1, n2"])
    for flags in ("", "--to 2.0"):
        status, output, _ = fake.coord(f"status {flags}")
        assert status == 1
        assert output.splitlines()[2].endswith(", 2.0.0, coord 3.0")
        assert (
            output.splitlines()[-1]
            == "next: install coord 3.0 on n3 now: the other members refuse its release, coord 2.0.0"
        )
        status, output, _ = fake.coord(f"check {flags}")
        found = [line for line in output.splitlines() if line.startswith("n3")]
        assert (status, found) == (
            1,
            ["n3, is refused by the other members, because it runs coord 2.0.0, install coord 3.0"],
        )


@pytest.mark.parametrize("said", [{"index": 5}, {"leader_id": 0, "errors": ["etcdserver: no leader"]}])
def test_check_asks_no_hash_of_a_member_that_could_answer_only_later(fake: FakeCluster, said: dict[str, Any]) -> None:
    """The command would wait for the answer as long as a large store may need."""
    lose(fake, "n3", **said)
    status, output, _ = fake.coord("check")
    assert (status, len(output.splitlines())) == (1, 1), output
    assert [node.has_hashed for node in fake.nodes.values()] == [True, True, False]


@pytest.mark.slow
def test_check_says_which_members_are_down_and_that_there_is_no_leader(fake: FakeCluster) -> None:
    fake.listeners[1].stop()
    try:
        status, said, _ = fake.coord("check")
        for node in fake.nodes.values():
            node.leader_id = 0
        alone = fake.coord("check")
    finally:
        fake.listeners[1].start()
    assert (status, len(said.splitlines())) == (1, 1)
    assert said.startswith(f"n2, does not answer at {fake.listeners[1].endpoint} (")
    assert (alone[0], "cluster, has no leader, " in alone[1]) == (1, True)


@pytest.mark.parametrize("release", ["2.0", "2.0.0", "v2.0"])
def test_the_last_release_is_accepted_as_a_goal(fake: FakeCluster, release: str) -> None:
    for node in fake.nodes.values():
        node.release = "2.0.0"
        node.versions = [7, 7, 7, -1]
    assert [fake.coord(f"{command} --to={release}")[0] for command in ("check", "status", "lower")] == [0, 0, 0]


@pytest.mark.parametrize("release", ["0.9", "0.10", "0.11", "1.0", "2", "1.1", "2.1", "0.0", "new", "-1", "99.0"])
def test_a_release_that_is_not_known_gets_one_sentence(fake: FakeCluster, release: str) -> None:
    for command in ("check", "status", "lower"):
        status, said, stderr = fake.coord(f"{command} --to={release}")
        assert (status, said) == (1, "")
        assert stderr.startswith(
            f'Error: invalid argument "{release}" for "--to" flag: expected a release from 2.0 to {__version__}'
        )


def test_a_refusal_shows_the_nodes_reason(fake: FakeCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    why = "coord: cannot change the cluster version to 2: n2 (8) cannot be reached"
    answers: list[ApiError] = [OutcomeUnknown("etcdserver: the change may still take effect"), FailedPrecondition(why)]

    def change(self: Member, version: int) -> int:
        raise answers.pop(0)

    monkeypatch.setattr(Member, "change_version", change)
    status, said, stderr = fake.coord("finish")
    assert (status, said, answers) == (1, "", [])
    assert stderr.endswith(f"\nError: {why}\n'coord upgrade status' shows what each member is waiting for\n")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("current", "known", "named", "rises"),
    [
        (6, (6, 7, 7), ["n1"], False),
        (6, (6, 7, 6), ["n1", "n3"], False),
        (6, (6, 6, 6), ["n1", "n2", "n3"], False),
        (5, (6, 7, 7), ["n1"], True),
        (NEWEST, (NEWEST, NEWEST + 1, NEWEST + 1), ["n1"], False),
        (NEWEST - 1, (NEWEST,) * 3, [], True),
        (NEWEST, (NEWEST,) * 3, [], False),
        (NEWEST, (NEWEST + 1,) * 3, [], True),
    ],
)
def test_finish_names_the_old_members_and_announces_only_what_happens(
    fake: FakeCluster,
    monkeypatch: pytest.MonkeyPatch,
    current: int,
    known: tuple[int, ...],
    named: list[str],
    rises: bool,
) -> None:
    """The leader, n1, sets the newest version that it knows itself."""
    for node, knows in zip(fake.nodes.values(), known, strict=True):
        node.versions = [current, knows, current, -1]
        node.release = f"0.{knows}.1"
    status, said, stderr = fake.coord("finish")
    first, meaning = said.splitlines()
    assert (status, first.startswith(f"cluster version {known[0]} (coord ")) == (1 if named else 0, True)
    assert [name for name, node in fake.nodes.items() if f"{name} (coord {node.release})" in stderr] == named
    assert ("kept down" in stderr) == bool(named)
    assert ("compare their data" in stderr) == ("can no longer run" in meaning) == rises
    assert ("nothing was changed" in meaning) != rises
    assert ("upgrade lower" in meaning) == (rises and known[0] > OLDEST_PEER)
    assert list(json.loads(fake.coord("finish -w json")[1])) == ["cluster_version", "release", "meaning"]


def test_a_member_of_an_older_release_is_no_failure_of_lower(fake: FakeCluster) -> None:
    for node, knows in zip(fake.nodes.values(), (NEWEST, NEWEST + 1, NEWEST + 1), strict=True):
        node.versions = [NEWEST, knows, NEWEST, -1]
    assert fake.coord("lower --to 2.0")[0] == 0


@pytest.mark.parametrize("current", [5, 6])
def test_a_finish_that_a_newer_leader_refuses_announces_no_comparison(
    fake: FakeCluster, monkeypatch: pytest.MonkeyPatch, current: int
) -> None:
    def refuse(self: Member, version: int) -> int:
        raise FailedPrecondition("refused")

    monkeypatch.setattr(Member, "change_version", refuse)
    for node in fake.nodes.values():
        node.versions = [current, NEWEST, current, -1]
    lose(fake, "n3", release="0.9.0", versions=[current, 6, current, -1])
    status, said, stderr = fake.coord("finish")
    assert (status, said, "compare" in stderr) == (1, "", False)
    assert stderr.startswith("the cluster version is kept down by n3 (coord 0.9.0). ")


@pytest.mark.parametrize(("release", "versions"), [("0.1.0", []), ("0.9.0", [6, 6, 6, -1])])
@pytest.mark.parametrize("old", [["n2"], ["n1", "n2", "n3"]])
def test_a_member_below_the_floor_is_read_and_named(
    fake: FakeCluster, release: str, versions: list[int], old: list[str]
) -> None:
    for name in old:
        lose(fake, name, release=release, versions=versions)
    problem = f"runs coord {release}, which is too old to be in one cluster with coord {__version__}"
    step = "first upgrade all members to coord 1.0, with the 'coord' command of 1.0"
    status, output, _ = fake.coord("check")
    assert (status, output.splitlines()) == (1, [f"{name}, {problem}, {step}" for name in old])
    status, output, _ = fake.coord("status")
    assert output.splitlines()[1].endswith(f", {release}, coord 1.0")
    assert (status, output.splitlines()[-1]) == (1, f"next: {step}: {old[0]} {problem}")


@pytest.mark.parametrize("release", ["0.10.0", "1.0.0"])
def test_the_way_from_an_earlier_release_leads_through_the_last_one(fake: FakeCluster, release: str) -> None:
    """The advice also helps if n3 has already got today's release."""
    fake.run_older_release("n1")
    lose(fake, "n2", release=release, versions=[7, 7, 7, -1])
    problem = f"runs coord {release}, which is too old to be in one cluster with coord {__version__}"
    step = "first install coord 2.0 on all members, with 'coord upgrade check --to 2.0'"
    assert fake.coord("check")[:2] == (1, f"n2, {problem}, {step}\n")
    status, output, _ = fake.coord("status")
    assert output.splitlines()[1].endswith(f", {release}, coord 2.0")
    assert (status, output.splitlines()[-1]) == (1, f"next: {step}: n2 {problem}")
    for to in ("2.0", "2.0.0"):
        assert fake.coord(f"check --to {to}")[:2] == (0, f"no problems found: coord {to} may be installed on n2 now\n")
    lose(fake, "n3", release="0.9.0", versions=[6, 6, 6, -1])
    assert "next: first upgrade all members to coord 1.0" in fake.coord("status")[1]


@pytest.mark.parametrize(("current", "after"), [(8, 7), (7, 7), (5, 5)])
def test_lower_goes_down_by_one_but_never_below_the_floor(fake: FakeCluster, current: int, after: int) -> None:
    fake.set_version(current)
    status, output, _ = fake.coord("lower")
    assert (status, fake.nodes["n1"].versions[0]) == (0, after)
    assert ("nothing was changed: every member can run coord 2.0" in output) == (current == after)


def test_lower_never_raises(fake: FakeCluster) -> None:
    assert fake.coord(f"lower --to {__version__}")[::2] == (
        1,
        "Error: cannot lower the cluster version to 8, because it is only 7\n'coord upgrade finish' raises it\n",
    )


def test_a_version_change_waits_for_every_member_and_names_the_late_ones(
    fake: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upgrade, "PROPAGATION_TIMEOUT_S", 0.0)
    monkeypatch.setattr(Member, "change_version", lambda self, version: 8)
    fake.nodes["n1"].versions[0] = fake.nodes["n1"].versions[2] = 8
    status, said, stderr = fake.coord("finish")
    assert (status, said) == (1, "")
    assert stderr.splitlines()[-2].startswith(
        "Error: the cluster version is now 8, but these members have not recorded it yet: n2, n3"
    )


@pytest.mark.slow
@pytest.mark.parametrize("command", ["finish", "lower"])
def test_nothing_is_changed_while_a_member_is_down(
    fake: FakeCluster, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    """The upgrade could not be completed, and without a quorum the command would first wait for a leader."""
    changes: list[int] = []
    monkeypatch.setattr(Member, "change_version", lambda self, version: changes.append(version))
    fake.set_version(8 if command == "lower" else 7)
    fake.listeners[1].stop()
    try:
        status, said, stderr = fake.coord(command)
    finally:
        fake.listeners[1].start()
    assert (status, said, changes) == (1, "", [])
    assert stderr.startswith(f"Error: n2 does not answer at {fake.listeners[1].endpoint} (")


def test_a_member_that_cannot_record_the_cluster_version_is_named(fake: FakeCluster) -> None:
    for version, noted, flags in ((8, 7, ""), (7, 8, "--to 2.0")):
        fake.set_version(version)
        lose(fake, "n2", versions=[version, 8, noted, -1])
        status, output, _ = fake.coord(f"status {flags}")
        assert output.splitlines()[1].endswith(f", space on its disk, to note cluster version {version}")
        assert (status, output.splitlines()[-1]) == (
            1,
            f"next: free space on the disk of n2, outside the data directory: "
            f"the space is needed to record cluster version {version}",
        )


def test_status_does_not_suggest_a_finish_that_is_refused_because_members_differ(fake: FakeCluster) -> None:
    error = (
        "etcdserver: corrupt cluster: n2 has different data than the other members: "
        "replace it, then run 'coord alarm disarm'"
    )
    assert "next: 'coord upgrade finish'" in fake.coord("status")[1]
    for node in fake.nodes.values():
        node.errors = ["memberID:8 alarm:CORRUPT ", error]
    status, output, _ = fake.coord("status")
    assert (status, output.splitlines()[-1]) == (
        1,
        f"next: 'coord upgrade check' shows what blocks the upgrade: {error}",
    )


def test_positional_arguments_are_refused(fake: FakeCluster) -> None:
    for command in ("status", "check", "finish", "lower"):
        status, _, stderr = fake.coord(f"{command} 0.1")
        assert (status, stderr.splitlines()[1]) == (128, "specify a release with --to")


def test_check_reads_a_configuration_file_as_the_new_release_will(tmp_path: Path) -> None:
    file = tmp_path / "coord.toml"
    file.write_text('name = "n1"\n')
    assert not check_config_file(str(file))
    file.write_text('name = "n1"\nan-option-that-is-gone = 1\n')
    (found,) = check_config_file(str(file))
    assert found.member == str(file)
    assert "an-option-that-is-gone" in found.problem
    assert "fix this setting before you install coord" in found.remedy
    (missing,) = check_config_file(str(tmp_path / "none.toml"))
    assert "none.toml" in missing.problem
