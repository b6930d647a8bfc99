"""The cluster version: who may raise it, what each member records, and who is rejected afterwards (S36)."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from coord.errors import DataDirError, FailedPrecondition, Unavailable
from coord.node.node import Node
from coord.protocol.features import NEWEST
from coord.protocol.ops import Method, Op
from coord.protocol.release import FIRST, Release
from coord.testing.sim.node import SimClient, SimHost
from coord.wal.recovery import read_log
from tests.node.cluster_rig import NAMES, Trial, play_three, until
from tests.node.conftest import play

DAY_S = 12.0
"""The length of a day in these tests."""
OPTIONS = {"finish_upgrade_after_s": DAY_S}


async def restart_as(trial: Trial, name: str, release: object) -> None:
    await trial.kill(name)
    trial.hosts[name].release = release  # type: ignore[assignment]
    await trial.start(name)
    await trial.leader()
    await trial.joined()


def versions(trial: Trial) -> set[tuple[int, int]]:
    """Return each member's cluster version, and the version that its data directory requires."""
    return {(node.machine.version, trial.hosts[name].directory.identity.needs) for name, node in trial.nodes.items()}


async def ask(trial: Trial, name: str, version: int = 0) -> int:
    answer: int = await trial.client(name).request(Method.CLUSTER_VERSION, [version])
    return answer


@pytest.mark.parametrize("through", ["leader", "follower"])
def test_the_version_rises_when_somebody_asks_for_it_and_all_members_know_it(through: str) -> None:
    async def story(trial: Trial) -> None:
        leader = await trial.leader()
        name = leader if through == "leader" else trial.followers()[0]
        assert versions(trial) == {(1, 1)}
        assert await ask(trial, name) == NEWEST
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        assert await ask(trial, name) == NEWEST, "asked again, it changes nothing"
        for name in NAMES:
            (changed,) = trial.hosts[name].log.of("cluster.version.changed")
            assert changed["version"] == NEWEST

    play_three(story)


def test_users_are_added_as_soon_as_all_members_of_a_new_cluster_have_come() -> None:
    async def story(trial: Trial) -> None:
        await trial.leader()
        for name in ("n1", "n2"):
            with pytest.raises(Unavailable, match="some have not come yet"):
                await trial.client(name).write(Op.ROLE_ADD, ["app"])
        await trial.start("n3")
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        await trial.client("n1").write(Op.ROLE_ADD, ["app"])

    play_three(story, start=("n1", "n2"), options={"founds_newest": True})


@pytest.mark.parametrize("late_s", [0.1, 0.35, 0.6, 0.85])
def test_a_new_cluster_has_its_version_by_the_time_that_its_last_member_has_joined(late_s: float) -> None:
    """A restart of all members before that would leave the cluster at the first version."""

    async def story(trial: Trial) -> None:
        await trial.leader()
        await trio.sleep(late_s)
        await trial.start("n3")
        await trial.joined()
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)}, within_s=0.05)

    play_three(story, start=("n1", "n2"), options={"founds_newest": True})


def test_a_cluster_of_the_release_before_is_not_new_though_only_its_log_was_written() -> None:
    async def write(machine: SimHost, node: Node) -> None:
        await SimClient(node).put(b"k", b"v")

    async def look(machine: SimHost, node: Node) -> None:
        await trio.sleep(5)
        assert node.machine.version == 1

    host = play(write)
    host.settings.options["founds_newest"] = True
    play(look, host)


def test_it_does_not_rise_while_a_member_runs_the_previous_release_or_is_down() -> None:
    async def story(trial: Trial) -> None:
        await restart_as(trial, "n2", FIRST)
        with pytest.raises(FailedPrecondition, match=r"n2 \(.*\) runs coord 0.1"):
            await ask(trial, "n1")
        await trial.kill("n2")
        await trial.leader()
        await trio.sleep(5)
        with pytest.raises(FailedPrecondition, match=r"n2 \(.*\) cannot be reached"):
            await ask(trial, "n1")
        assert versions(trial) == {(1, 1)}

    play_three(story)


def test_it_does_not_rise_while_members_differ() -> None:
    async def story(trial: Trial) -> None:
        name = trial.followers()[0]
        node = trial.nodes[name]
        node.machine._leases.grant(5, 60, 1)
        with pytest.raises(FailedPrecondition, match=rf"states differ at index \d+: {name} \("):
            await ask(trial, "n1")
        assert versions(trial) == {(1, 1)}
        await until(lambda: all(one.machine.alarms == {(node.member_id, 2)} for one in trial.nodes.values()))

    play_three(story)


def test_a_day_after_the_last_member_came_up_it_rises_by_itself() -> None:
    async def story(trial: Trial) -> None:
        await trio.sleep(DAY_S / 2)
        await restart_as(trial, "n3", trial.hosts["n3"].release)
        await trio.sleep(DAY_S / 2 + DAY_S / 4)
        assert versions(trial) == {(1, 1)}, "the last one came up half a day ago"
        await trio.sleep(DAY_S / 2)
        assert versions(trial) == {(NEWEST, NEWEST)}

    play_three(story, options=OPTIONS)


def test_where_it_is_put_off_it_does_not_rise_by_itself() -> None:
    async def story(trial: Trial) -> None:
        await trio.sleep(2 * DAY_S)
        assert versions(trial) == {(1, 1)}

    play_three(story, options={"finish_upgrade_after_s": 0.0})


def test_a_full_disk_is_logged_and_records_the_version_when_it_has_space() -> None:
    async def story(trial: Trial) -> None:
        name = trial.followers()[0]
        host = trial.hosts[name]
        host.disk.capacity_bytes = 1000
        assert await ask(trial, "n1") == NEWEST
        await until(lambda: bool(host.log.of("node.directory.full")))
        await until(lambda: versions(trial) == {(NEWEST, NEWEST), (NEWEST, 1)})
        host.disk.capacity_bytes = None
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})

    play_three(story)


def test_a_downgrade_works_until_then_and_is_refused_by_the_directory_afterwards() -> None:
    async def story(trial: Trial) -> None:
        await restart_as(trial, "n1", FIRST)
        await restart_as(trial, "n1", trial.hosts["n2"].release)
        await trio.sleep(5)  # until the leader has heard of it
        await ask(trial, "n2")
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        await trial.kill("n1")
        host = trial.hosts["n1"]
        host.release = FIRST
        with pytest.raises(DataDirError, match=r"it needs coord 0.3 or later"):
            host.open_directory()

    play_three(story)


def test_it_is_lowered_when_somebody_asks_and_then_the_older_release_starts() -> None:
    async def story(trial: Trial) -> None:
        await trial.client("n1").put(b"k", b"v")
        await ask(trial, "n1")
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        assert await ask(trial, "n1", 1) == 1
        await until(lambda: versions(trial) == {(1, 1)})
        for name in NAMES:
            await restart_as(trial, name, FIRST)
        assert await trial.client("n1").get(b"k") == b"v"
        await trial.agree()

    play_three(story)


async def use_a_role_and_lower(trial: Trial, version: int = 1) -> int:
    """Return the index of the last entry that the first release does not know."""
    await ask(trial, "n1")
    await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
    await trial.client("n1").write(Op.ROLE_ADD, ["app"])
    await trial.client("n1").write(Op.ROLE_DELETE, ["app"])
    index = trial.nodes["n1"].machine.applied_index
    await ask(trial, "n1", version)
    return index


def log_starts(trial: Trial) -> set[int]:
    """Return where the members' logs begin, in memory and on disk."""
    on_disk = [read_log(host.disk, Path("/data/wal"), host.directory.identity.member) for host in trial.hosts.values()]
    return {log.start_index for log in on_disk} | {node.raft.log.base_index for node in trial.nodes.values()}


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("killed_after_s", [None, 0.0, 0.5, 1.5])
def test_a_directory_lets_an_older_release_in_only_when_its_log_has_no_newer_entries(
    version: int, killed_after_s: float | None
) -> None:
    async def story(trial: Trial) -> None:
        index = await use_a_role_and_lower(trial, version)
        if killed_after_s is not None:
            await trio.sleep(killed_after_s)
            await restart_as(trial, "n1", trial.hosts["n1"].release)
        await until(lambda: versions(trial) == {(version, version)})
        assert min(log_starts(trial)) > index
        await trial.agree()

    play_three(story)


def test_a_log_that_the_second_release_has_left_after_lowering_is_truncated(monkeypatch: pytest.MonkeyPatch) -> None:
    async def story(trial: Trial) -> None:
        with monkeypatch.context() as patch:
            patch.setattr("coord.node.storage.log_writer.LogWriter.roll", lambda *_: None)
            index = await use_a_role_and_lower(trial)
            await trio.sleep(3)
            for host in trial.hosts.values():
                host.directory.need(1)
            for name in NAMES:
                await trial.kill(name)
        for name in NAMES:
            await trial.start(name)
        await until(lambda: min(log_starts(trial)) > index)

    play_three(story)


def test_members_that_differ_only_in_what_deleted_users_have_left_start_over_from_a_higher_revision() -> None:
    async def story(trial: Trial) -> None:
        await use_a_role_and_lower(trial)
        await until(lambda: versions(trial) == {(1, 1)})
        before = trial.nodes["n1"].machine.auth.revision
        trial.nodes["n2"].machine.auth.revision = 1  # as after a snapshot from the first release
        with pytest.raises(FailedPrecondition, match="differ in what deleted users have left"):
            await ask(trial, "n1", 2)
        await ask(trial, "n1")
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        await restart_as(trial, "n2", trial.hosts["n2"].release)
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        (revision,) = {node.machine.auth.revision for node in trial.nodes.values()}
        assert revision > before, "an earlier login must not fit a later user"
        assert not any(node.machine.alarms for node in trial.nodes.values())

    play_three(story)


def test_with_a_member_of_the_second_release_it_rises_to_that_version() -> None:
    async def story(trial: Trial) -> None:
        name = trial.followers()[0]
        await restart_as(trial, name, Release("0.2.0", 2))
        await trio.sleep(2 * DAY_S)
        assert versions(trial) == {(2, 2)}

    play_three(story, options=OPTIONS)


def test_a_member_joins_a_cluster_whose_upgrade_is_finished() -> None:
    async def story(trial: Trial) -> None:
        await ask(trial, "n1")
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        await trial.client(await trial.leader()).request(Method.MEMBER_ADD, [["http://n4:7380"]])
        trial.add_host("n4", names=(*NAMES, "n4"), is_existing=True)
        await trial.start("n4")
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)} and len(trial.nodes) == 4)

    play_three(story)


def test_a_blank_member_of_an_old_release_is_refused_and_both_sides_name_the_release() -> None:
    async def story(trial: Trial) -> None:
        await ask(trial, "n1")
        await until(lambda: versions(trial) == {(NEWEST, NEWEST)})
        leader = await trial.leader()
        member, _ = await trial.client(leader).request(Method.MEMBER_ADD, [["http://n4:7380"]])
        assert member
        host = trial.add_host("n4", names=(*NAMES, "n4"), is_existing=True)
        host.release = FIRST
        with pytest.raises(BaseExceptionGroup) as error:
            await trial.start("n4")
        assert error.group_contains(DataDirError, match="needs coord 0.3 or later")
        refused = [event for name in NAMES for event in trial.hosts[name].log.of("peer.hello.refused")]
        assert any("needs coord 0.3 or later" in event["reason"] for event in refused)

    play_three(story)
