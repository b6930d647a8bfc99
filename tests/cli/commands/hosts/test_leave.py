"""`coord leave`, and what it shares with other commands of a host, with a fake cluster and a fake systemd."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
import sys
from contextlib import nullcontext
from functools import partial
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import define, evolve, field

from coord.cli.commands.hosts import setup
from coord.cli.main import main
from coord.command_base.errors import CommandError, NotYetError
from coord.config import Url, load, read_file
from coord.errors import ConnectionFailed, OutcomeUnknown, Unavailable
from coord.files.members_file import MemberUrls, render_members
from coord.hosts.certs.cluster_ca import new_ca, new_host_key
from coord.hosts.setup import checks, exchange, keys, process, steps, systemd
from coord.hosts.setup.host import Host
from coord.hosts.setup.layout import Layout, render_settings
from coord.hosts.setup.progress import Progress, Stage
from coord.mvcc.auth.store import unregistered_key
from coord.protocol.entries import Member

Capture = pytest.CaptureFixture[str]
CA = new_ca()
(KEY, FINGERPRINT) = new_host_key()
ENDED = ConnectionFailed(unregistered_key("root").text)


def member(number: int) -> Member:
    urls = (f"http://127.0.0.{number}:2",), (f"https://127.0.0.{number}:1",)
    return Member(number, f"n{number}", *urls, key=FINGERPRINT if number == 1 else bytes([number]))


@define
class World:
    """The host of n1, its systemd, and its cluster."""

    root: Path
    layout: Layout
    members: list[Member] = field(factory=lambda: [member(1), member(2), member(3)])
    down: set[int] = field(factory=set)
    problem: str = ""
    runs_here: bool = False
    runs_elsewhere: bool = False
    failure: Exception | None = None
    answer: Exception | None = None
    calls: list[str] = field(factory=list)
    timer_commands: list[str] = field(factory=list)

    def systemctl(self, *words: str) -> None:
        if systemd.BACKUP_TIMER in words:
            self.timer_commands.append(" ".join(words))
        else:
            self.calls.append(words[1])

    def member_list(self) -> SimpleNamespace:
        if self.failure:
            raise self.failure
        return SimpleNamespace(members=self.members)

    def overview(self) -> SimpleNamespace:
        down = self.down if self.is_running or self.runs_elsewhere else {1, *self.down}
        rows = [
            SimpleNamespace(id=one.id, is_reachable=one.id not in down, problem=self.problem) for one in self.members
        ]
        return SimpleNamespace(members=rows)

    def member_remove(self, member_id: int) -> None:
        if not isinstance(self.answer, Unavailable):
            self.members = [one for one in self.members if one.id != member_id]
            self.failure = ENDED
        if self.answer:
            raise self.answer

    def set_up(self, command: str = "join", stage: Stage = Stage.DONE, known: int = 3) -> None:
        layout = self.layout
        listed = {one.name: MemberUrls(one.peer_urls, one.client_urls) for one in self.members[:known]}
        for path, text in {
            layout.settings: render_settings(layout, "n1", Url("127.0.0.1", 1, is_tls=True), 2, ["127.0.0.1"], {}),
            layout.ca: CA[0],
            layout.ca_key: CA[1],
            layout.profile: KEY,
            layout.members: render_members(listed),
            layout.members.with_suffix(".host.key"): KEY,
            layout.members.with_suffix(".root.crt"): "",
            layout.data / "certificates/node.key": KEY,
            layout.data / "store/data.mdb": "data",
            layout.data / "peers": "",
            layout.backups / "n1.snapshot": "backup",
            **dict.fromkeys(setup.SYSTEMD.paths(), "unit"),
        }.items():
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        Progress(command, stage).save(layout.progress)

    def files(self) -> set[str]:
        """Return all files, without the time in the name of the kept data."""
        found = (path.relative_to(self.root).parts for path in self.root.rglob("*") if path.is_file())
        return {"/".join(part for part in parts if not part.endswith("Z")) for parts in found}

    @property
    def is_running(self) -> bool:
        return self.runs_here and "stop" not in self.calls

    @property
    def ids(self) -> list[int]:
        return [one.id for one in self.members]


BACKUP = {"var/lib/coord-backups/n1.snapshot"}
KEPT = BACKUP | {
    f"var/lib/coord/left/{name}"
    for name in ("store/data.mdb", "peers", "setup/coord.toml", "setup/coord.service", "setup/10-init.conf")
}
WITH_CA = KEPT | {"var/lib/coord/left/setup/ca.crt", "var/lib/coord/left/setup/ca.key"}


@pytest.fixture
def world(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> World:
    made = World(tmp_path, Layout.of_system(tmp_path))
    now = count()
    monkeypatch.setattr(setup, "SYSTEMD", systemd.Systemd(tmp_path))
    monkeypatch.setattr(systemd.Systemd, "check", lambda *_: None)
    monkeypatch.setattr(systemd, "_run", made.systemctl)
    monkeypatch.setattr(Host, "client", lambda *_: nullcontext(made))
    monkeypatch.setattr(keys, "requires_keys", lambda _: True)
    monkeypatch.setattr(
        "coord.command_base.wait.time", SimpleNamespace(monotonic=lambda: 4 * next(now), sleep=lambda _: None)
    )
    monkeypatch.setattr(os, "fsync", lambda _: None)
    return made


@pytest.mark.parametrize("answer", [None, OutcomeUnknown("lost")])
def test_only_data_and_backups_stay(world: World, answer: Exception | None, capsys: Capture) -> None:
    world.set_up()
    world.answer = answer
    assert main(["leave"]) == 0
    assert (world.ids, world.files()) == ([2, 3], KEPT)
    assert world.calls == ["stop", "reset-failed", "disable", "daemon-reload"]
    assert not world.layout.home.exists()
    assert "only copy" not in capsys.readouterr().err
    assert main(["leave"]) == 0
    said = capsys.readouterr().err
    assert f"kept in {world.layout.data}/left/" in said
    assert f"Backups are kept in {world.layout.backups}" in said
    assert main(["leave", "--delete-data"]) == 0
    assert world.files() == BACKUP


CREDENTIALS = {"etc/coord/backup.env", "etc/coord/backup.toml"}
TIMER = "etc/systemd/system/coord-backup.timer"


def add_files(world: World, *names: str) -> None:
    for name in names:
        (world.root / name).parent.mkdir(parents=True, exist_ok=True)
        (world.root / name).touch()


@pytest.mark.parametrize("timers", [[], [TIMER], ["usr/lib/systemd/system/coord-backup.timer"]])
def test_a_host_that_has_left_can_make_no_more_backups(world: World, timers: list[str], capsys: Capture) -> None:
    world.set_up()
    add_files(world, *CREDENTIALS, *timers)
    assert main(["leave"]) == 0
    assert world.files() == KEPT | set(timers)
    assert world.timer_commands == ["systemctl disable --now coord-backup.timer"] * len(timers)
    said = capsys.readouterr().err
    assert ("Disabled coord-backup.timer" in said) == bool(timers)
    assert f"Deleted {world.layout.home}/backup.env and {world.layout.home}/backup.toml" in said
    assert "credentials for backups are kept" not in said


@pytest.mark.parametrize(("known", "flags"), [(1, []), (3, ["--force"])])
def test_secrets_that_may_have_no_other_copy_are_kept_and_named(
    world: World, known: int, flags: list[str], capsys: Capture
) -> None:
    world.set_up(known=known)
    world.failure = Unavailable("no leader")
    add_files(world, *CREDENTIALS, TIMER)
    for _ in range(2):
        assert main(["leave", *flags]) == 0
        said = capsys.readouterr().err
        assert f"kept in {world.layout.home}/backup.env and {world.layout.home}/backup.toml, and stay valid" in said
        assert f"The CA's key is kept in {world.layout.data}/left/" in said
    assert world.files() == WITH_CA | CREDENTIALS | {TIMER}
    assert world.timer_commands == ["systemctl disable --now coord-backup.timer"]


def test_a_host_that_only_makes_backups_goes_on_after_a_failed_join(world: World) -> None:
    world.set_up(stage=Stage.MEMBER)
    add_files(world, *CREDENTIALS, TIMER)
    for _ in range(2):
        assert main(["leave"]) == 0
    assert (world.files(), world.timer_commands) == (KEPT | CREDENTIALS | {TIMER}, [])


def test_a_timer_that_was_never_set_up_is_not_mentioned(world: World, capsys: Capture) -> None:
    """The Debian package installs the timer on every host."""
    world.set_up()
    add_files(world, TIMER)
    assert main(["leave"]) == 0
    assert "coord-backup.timer" not in capsys.readouterr().err


def test_a_node_in_a_directory_has_no_backup_timer_to_name(world: World, capsys: Capture) -> None:
    world.layout = Layout.within(world.root / "n1")
    world.set_up()
    (world.layout.home / "backup.env").touch()
    (world.root / "etc/systemd/system/coord-backup.timer").touch()
    for _ in range(2):
        assert main(["leave", f"--dir={world.layout.home}"]) == 0
        said = capsys.readouterr().err
        assert "backup.env" not in said
        assert "coord-backup.timer" not in said


def test_the_help_says_that_the_last_member_ends_the_cluster(capsys: Capture) -> None:
    assert main(["leave", "--help"]) == 0
    assert "If this is the last member, the cluster ceases to exist." in capsys.readouterr().out


def test_files_of_the_operator_are_never_deleted(world: World) -> None:
    world.set_up()
    mine = {"var/lib/coord/mine", "etc/coord/shop.toml", "etc/systemd/system/coord.service.d/mine.conf"}
    for name in (*mine, "var/lib/coord/identity.part", "etc/coord/.ca.key.part"):
        (world.root / name).touch()
    assert main(["leave", "--delete-data"]) == 0
    assert world.files() == BACKUP | mine


@pytest.mark.parametrize(
    ("state", "said"),
    [
        ({"down": {3}}, "lose its quorum without n1: n3 cannot be reached"),
        ({"answer": Unavailable("etcdserver: unhealthy cluster: n2 is full")}, "lose its quorum without n1"),
        ({"failure": Unavailable("no leader")}, "could not be asked to remove n1: no leader"),
        ({"failure": ConnectionFailed("certificate has expired")}, "could not be asked"),
        ({"down": {3}}, "--force leaves anyway, and the cluster then stops serving"),
        ({"failure": Unavailable("no leader")}, "the other members may need this one for a quorum"),
        ({"members": [member(1), evolve(member(2), is_learner=True)]}, "and the cluster then ceases to exist"),
        (
            {"members": [member(1), evolve(member(2), is_learner=True)]},
            "the only voter, so leaving would strand these learners: n2",
        ),
    ],
)
def test_nothing_changes_unless_the_cluster_agrees(world: World, state: dict, said: str, capsys: Capture) -> None:
    for name, value in state.items():
        setattr(world, name, value)
    world.set_up()
    before = world.files()
    assert main(["leave"]) == 1
    assert said in capsys.readouterr().err
    assert (world.files(), world.calls) == (before, [])
    assert main(["leave", "--force"]) == 0
    assert "'coord member remove n1'" in capsys.readouterr().err
    assert (world.ids[0], world.files()) == (1, WITH_CA)


def test_a_learner_leaves_while_a_voter_is_down(world: World) -> None:
    world.members[0] = evolve(member(1), is_learner=True)
    world.down = {3}
    world.set_up(stage=Stage.MEMBER)
    assert main(["leave"]) == 0
    assert world.ids == [2, 3]


def test_the_refusal_of_a_new_key_proves_no_removal(world: World) -> None:
    world.set_up()
    world.layout.members.with_suffix(".host.key").unlink()
    world.failure = ENDED
    assert main(["leave"]) == 1


@pytest.mark.parametrize(("key", "down", "ids"), [(b"", {1}, [2, 3]), (b"", set(), [1, 2, 3]), (b"x", {1}, [1, 2, 3])])
def test_a_successor_at_the_same_address_stays(world: World, key: bytes, down: set[int], ids: list[int]) -> None:
    world.members[0] = evolve(member(1), key=key)
    world.down = down
    world.runs_elsewhere = True
    world.set_up()
    assert main(["leave"]) == 0
    assert world.ids == ids


@pytest.mark.parametrize(
    ("command", "stage", "known", "left"),
    [
        ("init", Stage.WRITTEN, 3, WITH_CA),
        ("init", Stage.MEMBER, 0, WITH_CA),
        ("join", Stage.DONE, 1, WITH_CA),
        ("join", Stage.WRITTEN, 0, KEPT),
        ("join", Stage.DONE, 0, None),
    ],
)
def test_a_host_without_others_asks_nobody(world: World, command: str, stage: Stage, known: int, left: set) -> None:
    world.set_up(command, stage, known)
    before = world.files()
    assert main(["leave"]) == (left is None)
    assert (world.ids, world.files()) == ([1, 2, 3], left or before)


def test_settings_that_no_command_has_written_stay(world: World, capsys: Capture) -> None:
    world.set_up(stage=Stage.BEGUN)
    world.layout.ca.unlink()
    assert main(["leave"]) == 0
    assert main(["leave", "--force", "--delete-data"]) == 1
    assert "was not written by 'coord init'" in capsys.readouterr().err
    assert world.calls == []
    assert {"etc/coord/coord.toml", "var/lib/coord/store/data.mdb"} <= world.files()


@pytest.mark.parametrize("flags", [[], ["--force"]])
def test_a_copy_that_does_not_reach_its_original_is_known_by_the_cluster(
    world: World, flags: list[str], capsys: Capture
) -> None:
    world.set_up()
    world.runs_elsewhere = True
    assert main(["leave", *flags]) == 0
    assert (world.ids, world.files()) == ([1, 2, 3], KEPT)
    assert "a clone of n1, so only this host is cleaned up. The real n1 runs on another host" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("listed", "listen", "is_removed"),
    [
        ("n1.example", "0.0.0.0", False),
        ("203.0.113.1", "0.0.0.0", False),
        ("203.0.113.1", "127.0.0.1", False),
        ("127.0.0.1", "0.0.0.0", True),
    ],
    ids=["host name", "NAT", "edited settings", "own address"],
)
def test_a_stopped_member_is_removed_only_from_the_host_with_its_ip_address(
    world: World, listed: str, listen: str, is_removed: bool, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    """On a clone, the member's host name may resolve to the clone."""
    monkeypatch.setattr(checks, "is_local", lambda host: host != "203.0.113.1")
    world.members[0] = evolve(member(1), peer_urls=(f"http://{listed}:2",))
    world.set_up()
    world.layout.settings.write_text(
        render_settings(world.layout, "n1", Url("127.0.0.1", 1, is_tls=True), 2, [listen], {})
    )
    assert main(["leave"]) == (0 if is_removed else 1)
    assert world.ids == ([2, 3] if is_removed else [1, 2, 3])
    said = capsys.readouterr().err
    assert (f"at {listed}, which is not an IP address of this host" in said) != is_removed
    if not is_removed:
        # The node may be unable to start, and --force would leave the CA's key behind.
        assert "'coord member remove n1' on another member" in said
        del world.members[0]
        assert main(["leave"]) == 0
        assert world.files() == KEPT


def test_a_learner_that_has_lost_its_address_is_no_copy(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.members[0] = evolve(member(1), is_learner=True)
    world.set_up(stage=Stage.MEMBER)
    monkeypatch.setattr(checks, "is_local", lambda _: False)
    assert main(["leave"]) == 0
    assert world.ids == [2, 3]


def test_a_member_that_is_known_not_to_be_ready_is_no_copy(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    world.set_up()
    world.runs_here = True
    world.problem = "is not ready"
    monkeypatch.setattr(Host, "is_running", lambda _: 1 in world.ids)
    monkeypatch.setattr(exchange, "request", lambda *_: pytest.fail("it need not be ready"))
    assert main(["leave"]) == 0
    assert world.ids == [2, 3]


def test_a_member_whose_lock_file_is_gone_is_no_copy(world: World) -> None:
    world.set_up()
    world.runs_here = True
    assert main(["leave"]) == 0
    assert world.ids == [2, 3]


@pytest.mark.parametrize("runs", [False, True])
def test_nothing_changes_on_what_may_be_a_copy(
    world: World, runs: bool, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    def request(*_: object) -> None:
        raise NotYetError("no leader")

    world.set_up()
    world.runs_here = world.runs_elsewhere = runs
    monkeypatch.setattr(Host, "is_running", lambda _: world.is_running)
    monkeypatch.setattr(exchange, "request", request)
    monkeypatch.setattr(checks, "is_local", lambda _: runs)
    before = world.files()
    assert main(["leave"]) == 1
    err = capsys.readouterr().err
    assert "may be a clone" in err
    assert "moved here, run 'coord renumber' instead" in err
    assert (world.files(), world.calls) == (before, [])
    assert main(["leave", "--force"]) == 0
    assert world.ids == [1, 2, 3]


@pytest.mark.parametrize("line", ["leave --force", "join", "init", "recover --yes", "recover --resume", "renumber"])
def test_a_copied_directory_does_not_act_on_the_files_of_its_original(world: World, line: str, capsys: Capture) -> None:
    world.set_up()
    copy = shutil.copytree(world.layout.home, world.root / "copy")
    before = world.files()
    assert main([*line.split(), f"--dir={copy}"]) == 1
    err = capsys.readouterr().err
    assert f"is a copy of {world.layout.home}" in err
    assert f"pass --dir {world.layout.home} to use the original" in err
    assert (world.ids, world.files()) == ([1, 2, 3], before)


def test_a_wrong_directory_fails_and_a_repetition_does_not(world: World, capsys: Capture) -> None:
    world.layout = Layout.within(world.root / "n1")
    world.set_up()
    (world.root / "data/mine").mkdir(parents=True)
    for wrong in ("typo", ".", "n1/data"):
        assert main(["leave", f"--dir={world.root / wrong}"]) == 1
        assert "no node is set up in" in capsys.readouterr().err
    for flags in ([], [], ["--delete-data"], []):
        assert main(["leave", f"--dir={world.layout.home}", *flags]) == 0


def test_a_node_that_still_stops_is_not_taken_for_another_command(world: World, capsys: Capture) -> None:
    world.set_up()
    line = ["leave", f"--dir={world.layout.home}", "--wait=1ms"]
    lock = os.open(world.layout.home, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    assert main(line) == 1
    os.close(lock)
    assert f"s: the node in {world.layout.home} has not stopped yet" in capsys.readouterr().err
    assert main(line) == 0


@pytest.mark.parametrize(
    ("file", "is_new", "waits_s"),
    [
        ("snapshots/received-1.part", False, 110),
        ("store/data.new", False, 110),
        ("wal/1.wal", True, 110),
        ("store/data.mdb", True, 110),
        ("wal/1.wal", False, 10),
        ("events", True, 10),
    ],
)
def test_a_join_waits_while_data_arrives(
    world: World, file: str, is_new: bool, waits_s: int, monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    def check_ready(_: Host) -> None:
        if len(seconds) <= 100:
            path.write_bytes(bytes(len(seconds)))
        raise NotYetError("no data")

    world.set_up(stage=Stage.MEMBER)
    seconds: list[float] = []
    path = world.layout.data / file
    path.parent.mkdir(exist_ok=True)
    if is_new:
        (world.layout.data / "replaying").touch()
    monkeypatch.setattr(
        "coord.command_base.wait.time", SimpleNamespace(monotonic=seconds.__len__, sleep=seconds.append)
    )
    monkeypatch.setattr(Host, "check_ready", check_ready)
    for name in ("start", "check_running"):
        monkeypatch.setattr(systemd.Systemd, name, lambda _: None)
    assert main(["join", "--wait=10s"]) == 1
    assert len(seconds) == waits_s
    assert ("data is arriving" in capsys.readouterr().err) == (waits_s > 10)


class KilledError(BaseException):
    pass


@pytest.mark.slow
@pytest.mark.parametrize(("known", "left"), [(3, KEPT), (1, WITH_CA)])
def test_the_same_command_finishes_after_a_kill_at_each_change(
    world: World, monkeypatch: pytest.MonkeyPatch, known: int, left: set[str], capsys: Capture
) -> None:
    world.set_up(known=known)
    seen = set()

    def kill_after(name: str) -> None:
        real = getattr(Path, name)

        def change(path: Path, *more: Path, **options: bool) -> None:
            was_there = path.exists()
            real(path, *more, **options)
            if was_there and (name, path.name) not in seen:
                seen.add((name, path.name))
                raise KilledError

        monkeypatch.setattr(Path, name, change)

    for name in ("rename", "replace", "unlink"):
        kill_after(name)
    while world.layout.progress.exists():
        with pytest.raises(KilledError):
            main(["leave"])
        if ("rename", "peers") in seen and world.layout.progress.exists():
            assert main(["init", "--address=127.0.0.1"]) == 1
            assert ("unlink", "ca.crt") in seen or "run 'coord leave' again to finish it" in capsys.readouterr().err
    assert main(["leave"]) == 0
    assert len(seen) > 12
    assert world.files() == left


def test_only_the_process_with_the_lock_is_stopped(tmp_path: Path) -> None:
    with (
        subprocess.Popen([sys.executable, "-Sc", "input()"], stdin=subprocess.PIPE) as other,
        (tmp_path / "lock").open("w") as lock,
    ):
        print(other.pid, file=lock, flush=True)
        assert not process.is_in_use(tmp_path)
        process.ask_to_stop(tmp_path)
        fcntl.flock(lock, fcntl.LOCK_EX)
        assert process.is_in_use(tmp_path)
        process.ask_to_stop(tmp_path)
        other.communicate(b"\n")
    assert other.returncode == (0 if sys.platform == "linux" else -15)


def test_hints_that_lead_to_leave_warn_the_last_member(world: World) -> None:
    world.set_up("init")
    host = SimpleNamespace(
        layout=world.layout,
        config=load({"config-file": str(world.layout.settings)}, {}, read_file),
        _progress=Progress("init", Stage.DONE),
    )
    (world.layout.data / "identity").touch()
    (world.layout.data / "wal").mkdir()
    (world.layout.data / "wal/1.wal").touch()
    pins = [steps.ca_pin(steps.certificates_in(CA[0])), b"another"]
    calls = [partial(steps.Setup._take, host, SimpleNamespace(text=str, ca_pin=pin)) for pin in pins]
    for call in (*calls, partial(steps.Setup._check_ca, host, new_ca())):
        with pytest.raises(CommandError) as refused:
            call()
        assert "'coord leave'" in refused.value.hint
        assert refused.value.hint.endswith("the cluster ceases to exist if this is its last member")
