"""A pod restores only what the value names, and only once. It moves the data of a removed member aside."""

import os
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from coord.config import load
from coord.errors import DamageError
from coord.hosts.kubernetes.ca import MountedCa, write_ca
from coord.hosts.kubernetes.pod import LiveValues, Pod, settings_of_pod
from coord.hosts.kubernetes.release import Release
from coord.observe.log import RecordingLog
from tests.hosts.kubernetes.test_ca import new

RELEASE = Release("locks", "infra")


def restore(config, file: Path, path: Path):
    if (text := file.read_text()) == "cut":
        raise DamageError("it is cut off")
    path.mkdir()
    (path / "store").write_text(text)
    return SimpleNamespace(restored_revision=7, keys=1, notes=())


def start(place: Path) -> Pod:
    for name in ("data", "backups"):
        (place / name).mkdir(exist_ok=True)
    flags = {"name": "locks-1", "data-dir": str(place / "data"), "backup-dir": str(place / "backups")}
    ca = MountedCa(place / "given", place / "copy", place, "https://127.0.0.1:1")
    return Pod(load(flags, {}, str), RELEASE, LiveValues(place), restore, ca, 3)


def test_a_pod_without_backups_may_found_whatever_another_one_restores(tmp_path: Path) -> None:
    pod = start(tmp_path)
    assert not pod.why_not_found(1)
    (tmp_path / "restore").write_text("locks-0/a.snapshot")
    assert not pod.why_not_found(1)


def test_a_pod_without_backups_founds_no_second_cluster_but_restores_one(tmp_path: Path) -> None:
    pod = start(tmp_path)
    (tmp_path / "founded").write_text("true")
    why = pod.why_not_found(1)
    assert f"run 'kubectl -n infra cp FILE locks-1:{tmp_path}/backups/last.snapshot', and then 'helm " in why
    assert " --set restore=locks-1/last.snapshot'" in why
    (tmp_path / "backups/last.snapshot").write_text("whole")
    assert "because its volume has backups" in pod.why_not_found(1)
    (tmp_path / "restore").write_text("locks-1/last.snapshot")
    assert trio.run(pod.try_restore, RecordingLog())


def test_a_pod_that_cannot_read_its_backups_founds_nothing(tmp_path: Path) -> None:
    pod = start(tmp_path)
    (tmp_path / "backups").rmdir()
    assert not pod.why_not_found(1), "the first backup makes the directory"
    (tmp_path / "backups").touch()
    assert pod.why_not_found(1) == (
        f"locks-1 will not create an empty cluster, because it cannot check whether {tmp_path}/backups has backups: "
        "Not a directory"
    )


def test_a_pod_names_its_newest_backup_and_restores_none_unasked(tmp_path: Path) -> None:
    pod = start(tmp_path)
    for made_at, name in enumerate(("a", "z", "last")):
        (file := tmp_path / f"backups/{name}.snapshot").write_text(name)
        os.utime(file, (0, made_at))
    line = "helm -n infra upgrade locks configs/chart --reuse-values --set restore=locks-1/last.snapshot"
    assert f"To restore its newest backup, run '{line}'." in pod.why_not_found(1)
    (tmp_path / "restore").write_text("locks-1/typo.snapshot")
    assert "does not have the backup named in the chart value 'restore'" in pod.why_not_found(1)
    assert not trio.run(pod.try_restore, RecordingLog())
    (tmp_path / "restore").write_text("locks-0/last.snapshot")
    assert not trio.run(pod.try_restore, RecordingLog())
    pod.change_data()
    assert list((tmp_path / "data").iterdir()) == []


def test_a_backup_is_restored_when_it_has_arrived_and_only_once(tmp_path: Path) -> None:
    pod = start(tmp_path)
    log = RecordingLog()
    file = tmp_path / "backups/own.snapshot"
    (tmp_path / "restore").write_text("locks-1/own.snapshot")
    assert f"'kubectl -n infra cp FILE locks-1:{file}'" in pod.why_not_found(1)
    assert not trio.run(pod.try_restore, log)

    file.write_text("cut")
    assert not trio.run(pod.try_restore, log)
    assert not trio.run(pod.try_restore, log)
    assert log.of("node.restore.started") == [{"file": str(file)}]
    assert log.of("node.restore.failed") == [{"file": str(file), "reason": "it is cut off"}]
    assert "cannot restore own.snapshot" in pod.why_not_found(1)

    file.write_text("whole")
    (tmp_path / "restored/left by a crash").mkdir(parents=True)
    (tmp_path / "data/identity").touch()
    assert "will restore own.snapshot once the data directories of all members are empty" in pod.why_not_found(1)
    assert trio.run(pod.try_restore, log)
    pod.change_data()
    assert [(one.name, one.read_text()) for one in (tmp_path / "data").iterdir()] == [("store", "whole")]
    assert log.of("node.restore.finished") == [{"file": str(file), "revision": 7, "keys": 1, "notes": []}]

    again = start(tmp_path)
    assert not trio.run(again.try_restore, log)
    (tmp_path / "backups/older.snapshot").touch()
    os.utime(tmp_path / "backups/older.snapshot", (0, 0))
    why = again.why_not_found(1)
    assert f"'kubectl -n infra exec locks-1 -- rm {tmp_path}/backups/.own.snapshot.restored'" in why
    assert "restore=locks-1/own.snapshot'" in why

    # Somebody follows the manual a second time.
    file.write_text("later")
    assert trio.run(again.try_restore, log)
    file.unlink()
    assert "restore=locks-1/older.snapshot'" in again.why_not_found(1)
    (tmp_path / "backups/older.snapshot").unlink()
    assert "does not have the backup" in again.why_not_found(1)


def test_only_the_data_of_the_last_removed_member_is_kept(tmp_path: Path) -> None:
    for name in ("first", "second"):
        pod = start(tmp_path)
        (tmp_path / "data" / name).touch()
        pod.on_removed(log := RecordingLog())
        pod.change_data()
        assert log.of("node.directory.retired") == [{"path": str(tmp_path / "removed")}]
        assert not (tmp_path / "data").exists()
        assert [one.name for one in (tmp_path / "removed").iterdir()] == [name]


def test_a_waiting_pod_restarts_for_another_size_or_ca(tmp_path: Path) -> None:
    pod = start(tmp_path)
    (tmp_path / "size").write_text("3")
    write_ca(tmp_path / "given", new())
    pod.ca.follow()
    assert not pod._why_outdated()
    write_ca(tmp_path / "given", new())
    assert trio.run(pod.while_waiting) == "the CA has changed, and the node must restart to use it"
    (tmp_path / "size").write_text("1")
    assert trio.run(pod.while_waiting) == "the chart value 'size' has changed, and the node must restart to use it"


def test_advice_has_the_size_of_now(tmp_path: Path) -> None:
    pod = start(tmp_path)
    for text, size in (("3", 3), ("5", 5), ("", 5)):
        (tmp_path / "size").write_text(text)
        assert f"--replicas={size}'" in pod.advise("peer.link.failed", {"error": "away"})["error"]


@pytest.mark.parametrize(("pod", "state", "members"), [("locks-2", "new", 3), ("locks-4", "existing", 4)])
def test_a_pod_beyond_the_size_founds_nothing(pod: str, state: str, members: int) -> None:
    settings = settings_of_pod(RELEASE, pod, 3, Path("/ca"))
    config = load(settings, {}, str)
    assert (config.initial_cluster_state, len(config.initial_cluster)) == (state, members)
    assert config.auto_rejoin
    assert settings["initial-advertise-peer-urls"] == f"https://{pod}.locks-peers.infra.svc:7380"
    assert settings["advertise-client-urls"] == f"https://{pod}.locks-peers.infra.svc:7379"
