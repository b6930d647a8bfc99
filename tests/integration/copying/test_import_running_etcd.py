"""`coord import` follows a running etcd until the switch. Without etcd, a coord node stands in for it."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
from base64 import b64decode
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from coord.copying.importer import batch
from coord.copying.mirror.checkpoint import Checkpoint
from coord.errors import NotFound, PermissionDenied
from tests.cli.runners import clean_environ, run_here
from tests.integration.copying.mirrors import TIMEOUT_S, Side, interval, mirror, sides, text, wait_equal

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


def fill(etcd: Side) -> list[int]:
    """Give an etcd keys, users and roles, and enable authentication. Return a lease with a key, and one without."""
    leases = [int(etcd.call("lease/grant", TTL="600")["ID"]) for _ in range(2)]
    etcd.put("app/leased", lease=str(leases[0]))
    etcd.put("app/old")
    etcd.call("auth/role/add", name="reader")
    etcd.call("auth/role/grant", name="reader", perm={"key": text("app/"), "range_end": text("app0")})
    for name, role in (("root", "root"), ("alice", "reader")):
        etcd.call("auth/user/add", name=name, password="first")
        etcd.call("auth/user/grant", user=name, role=role)
    etcd.call("auth/enable")
    return leases


def move(etcd: Side, ours: Side) -> None:
    """Follow an etcd, switch, and see that all is there."""
    leases = fill(etcd)
    words = ["import", f"http://{etcd.endpoint}", f"--endpoints={ours.cluster.endpoints}", "--command-timeout=60s"]
    assert run_here(words, clean_environ(), b"")[2].endswith(b"log in with --source-user\n")
    status, _, error = run_here([*words, "--source-user=alice:first"], clean_environ(), b"")
    assert (status, b"permission denied" in error) == (1, True), "a missing right is told before the switch"
    assert b"--source-user with the role root" in error
    words.append("--source-user=root:first")
    revision = ours.call("kv/range", key=text("x"))["header"]["revision"]
    for line in (words, ["mirror", etcd.endpoint, ours.endpoint, "--user=root:first", "--replace"]):
        status, _, error = run_here([*line, "--finish"], clean_environ(), b"")
        assert (status, error.endswith(b"add --insecure\n")) == (1, True), error
    assert ours.call("kv/range", key=text("x"))["header"]["revision"] == revision, "nothing was written"
    words.append("--insecure")
    root = Side(etcd.cluster, etcd.call("auth/authenticate", name="root", password="first")["token"])
    command = [sys.executable, "-m", "coord", *words]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as running:
        try:
            until(lambda: "app/old" in ours.values(), TIMEOUT_S, "the first copy")
            root.delete("app/old")
            until(lambda: "app/old" not in ours.values(), TIMEOUT_S, "a change")
        finally:
            running.kill()
    ours.put("theirs")
    for line in (words, ["mirror", etcd.endpoint, ours.endpoint, "--user=root:first"]):  # no new mirror, so no flag
        status, _, error = run_here([*line, "--finish"], clean_environ(), b"")
        assert (status, b": 'theirs'\n" in error) == (1, True), error
    ours.delete("theirs")
    root.put("app/last")
    root.call("auth/user/changepw", name="alice", password="second")
    status, output, error = run_here([*words, "--finish"], clean_environ(), b"")
    both = "2 keys, 2 leases, 2 users, 1 roles"
    assert (status, error) == (0, b""), error
    assert f"The source has {both}. The cluster now has {both}.\n" in output.decode(), output
    with coord.connect_sync(ours.endpoint, timeout=TIMEOUT_S) as client:
        assert [client.lease_time_to_live(lease, keys=True).keys for lease in leases] == [[b"app/leased"], []]
        assert sorted(client.leases()) == sorted(leases)
        client.auth_enable()
    with coord.connect_sync(ours.endpoint, user="alice", password="second", timeout=TIMEOUT_S) as alice:
        assert [pair.key for pair in alice.range("app/", prefix=True)] == [b"app/last", b"app/leased"]
        with pytest.raises(PermissionDenied):
            alice.put("app/last", b"")


@pytest.mark.parametrize("kind", ["coord", pytest.param("etcd", marks=pytest.mark.conformance)])
def test_keys_leases_users_and_roles_are_imported(kind: str, tmp_path: Path) -> None:
    with sides(tmp_path, kind, "coord") as (etcd, ours):
        move(etcd, ours)


MANY = [f"many/{number:03}" for number in range(300)]
"""More than a transaction of a mirror takes."""


def importing(etcd: Side, ours: Side, *flags: str) -> list[str]:
    return ["import", f"http://{etcd.endpoint}", f"--endpoints={ours.endpoint}", "--command-timeout=60s", *flags]


@contextmanager
def signalled(name: str, moment: object, words: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    command = [sys.executable, "-m", "tests.integration.copying.signalled", name, str(moment), *words]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, cwd=ROOT) as process:
        # Then no read of its output waits forever.
        watchdog = threading.Timer(2 * TIMEOUT_S, process.kill)
        watchdog.start()
        try:
            yield process
        finally:
            watchdog.cancel()
            process.kill()


def wait_for_stderr(process: subprocess.Popen[bytes], words: bytes) -> bytes:
    """Return the next line of errors that has these words."""
    assert process.stderr is not None
    return next(line for line in process.stderr if words in line)


def put_many(side: Side, value: str = "x") -> None:
    for start in range(0, len(MANY), 100):
        side.txn(*MANY[start : start + 100], value=value)


def batch_of(side: Side) -> int:
    """Return the lease of the batch that the checkpoint names, or 0."""
    checkpoints = side.call("kv/range", key=text("coord/mirror/")).get("kvs", ())
    return sum(Checkpoint.from_value(b64decode(checkpoint["value"])).batch for checkpoint in checkpoints)


def wait_for_batch(side: Side) -> None:
    """Wait until a committed batch is written. An open one is left to the next command."""
    with coord.connect_sync(side.endpoint) as client:
        batch._wait(client, batch_of(side))


def counts(side: Side) -> tuple[int, int, int]:
    """Return how many keys, keys with a lease, and users there are."""
    pairs = side.pairs().values()
    return len(pairs), sum("lease" in pair for pair in pairs), len(side.call("auth/user/list").get("users", ()))


@pytest.mark.nightly
def test_a_kill_before_any_write_leaves_no_key_or_all_and_then_no_lease_and_user_or_all(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours), coord.connect_sync(ours.endpoint) as client:
        put_many(etcd)
        for key in MANY[:2]:
            etcd.put(key, lease=etcd.call("lease/grant", TTL="600")["ID"])
        etcd.call("auth/user/add", name="alice", password="first")
        wholes = [(0, 0, 0), (300, 0, 0), (300, 2, 1)]
        seen = set()
        words = importing(etcd, ours, "--finish")
        for moment in count(1):
            with signalled("KILL", moment, words) as process:
                status = process.wait(TIMEOUT_S)
            wait_for_batch(ours)
            seen.add(left := counts(ours))
            assert left in wholes, f"after a kill before write {moment}"
            if status == 0:
                break
            assert status == -signal.SIGKILL
            status, _, error = run_here(words, clean_environ(), b"")
            assert b"was ended with --finish" in error if left == wholes[-1] else status == 0
            assert counts(ours) == wholes[-1]
            client.delete("", prefix=True)
            client.user_delete("alice")
            for lease in client.leases():
                with suppress(NotFound):
                    client.lease_revoke(lease)
        assert seen == set(wholes)


@pytest.mark.nightly
def test_a_kill_leaves_a_large_revision_out_or_whole(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        words = importing(etcd, ours)
        for moment in range(2, 8):
            put_many(etcd, str(moment))
            with signalled("KILL", "never", words):
                wait_equal(etcd, ours)
            etcd.delete("many/")
            with signalled("KILL", moment, words) as process:
                until(lambda: process.poll() is not None or not ours.pairs(), TIMEOUT_S, "the kill or the deletes")
            wait_for_batch(ours)
            assert len(ours.pairs()) in (0, 300), f"after a kill before write {moment}"
        assert not ours.pairs(), "the last kill came after the commit"


@pytest.mark.nightly
@pytest.mark.parametrize("successor", ["import", "mirror"])
def test_an_import_that_was_taken_over_cannot_commit_its_old_keys(tmp_path: Path, successor: str) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        put_many(etcd, "old")
        with signalled("STOP", "commit", importing(etcd, ours)) as late:
            os.waitpid(late.pid, os.WUNTRACED)
            put_many(etcd, "new")
            words = importing(etcd, ours) if successor == "import" else ["mirror", etcd.endpoint, ours.endpoint]
            assert run_here([*words, "--finish"], clean_environ(), b"")[0] == 0
            late.send_signal(signal.SIGCONT)
            assert b"another mirror has taken over these keys" in late.communicate(timeout=TIMEOUT_S)[1]
        assert ours.values() == etcd.values()
        assert ours.call("kv/range", key=text("many/000"))["kvs"][0]["version"] == "1"


@pytest.mark.nightly
def test_a_following_import_that_was_taken_over_leaves_the_final_batch_alone(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        etcd.put("leased", lease=etcd.call("lease/grant", TTL="600")["ID"])
        with signalled("KILL", "never", importing(etcd, ours)) as follower:
            wait_equal(etcd, ours)
            follower.send_signal(signal.SIGSTOP)
            with signalled("STOP", "commit", importing(etcd, ours, "--finish")) as switch:
                os.waitpid(switch.pid, os.WUNTRACED)
                follower.send_signal(signal.SIGCONT)
                assert follower.wait(TIMEOUT_S) == 1
                switch.send_signal(signal.SIGCONT)
                assert switch.wait(TIMEOUT_S) == 0
        assert counts(ours) == (1, 1, 0)


@pytest.mark.nightly
def test_a_following_import_whose_batch_has_ended_stores_it_again(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        put_many(etcd)
        with signalled("STOP", "commit", importing(etcd, ours)) as follower:
            os.waitpid(follower.pid, os.WUNTRACED)
            ours.call("lease/revoke", ID=str(batch_of(ours)))
            follower.send_signal(signal.SIGCONT)
            until(lambda: follower.poll() is not None or ours.values() == etcd.values(), TIMEOUT_S, "the copy")
            assert follower.poll() is None


@pytest.mark.nightly
def test_a_following_import_survives_a_target_that_is_killed_after_the_commit(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        put_many(etcd)
        with signalled("STOP", "wait", importing(etcd, ours, "--command-timeout=2s")) as follower:
            os.waitpid(follower.pid, os.WUNTRACED)
            ours.cluster["n1"].kill()
            follower.send_signal(signal.SIGCONT)
            assert b"trying again" in wait_for_stderr(follower, b"not finished")
            ours.cluster["n1"].start()
            etcd.put("later")
            wait_equal(etcd, ours)


@pytest.mark.nightly
def test_a_mirror_can_make_the_first_copy(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        put_many(etcd)
        with signalled("KILL", "commit", importing(etcd, ours)) as process:
            process.wait(TIMEOUT_S)
        with mirror(etcd, ours):
            wait_equal(etcd, ours)
        copies = ours.pairs()
        assert run_here(importing(etcd, ours, "--finish"), clean_environ(), b"")[0] == 0
        assert ours.pairs() == copies


@pytest.mark.nightly
def test_a_first_copy_restarts_if_the_source_compacts_its_revision(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        # So many that the last ones are read after the first part is sent.
        for hundred in range(40):
            etcd.txn(*(f"{hundred:02}/{number:02}" for number in range(100)), value="x" * 1000)
        with signalled("STOP", "part", importing(etcd, ours)) as follower:
            os.waitpid(follower.pid, os.WUNTRACED)
            etcd.delete("00/")
            etcd.compact()
            follower.send_signal(signal.SIGCONT)
            wait_for_stderr(follower, b"has compacted the revision that was being copied")
            wait_equal(etcd, ours)
        then = ours.call("kv/range", **interval("00/"), revision=ours.pairs()["01/00"]["create_revision"])
        assert "kvs" not in then, "nothing of the first try was ever there"


@pytest.mark.nightly
def test_a_following_import_waits_for_space_in_a_full_target(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        put_many(etcd)
        alarm = {"alarm": "NOSPACE", "memberID": ours.call("maintenance/status")["header"]["member_id"]}
        with signalled("STOP", "commit", importing(etcd, ours)) as follower:
            os.waitpid(follower.pid, os.WUNTRACED)
            ours.call("maintenance/alarm", action="ACTIVATE", **alarm)
            follower.send_signal(signal.SIGCONT)
            wait_for_stderr(follower, b"database space exceeded; trying again")
            assert not ours.pairs()
            ours.call("maintenance/alarm", action="DEACTIVATE", **alarm)
            wait_equal(etcd, ours)


@pytest.mark.nightly
def test_a_user_of_the_target_who_is_not_root_is_refused_before_any_copy(tmp_path: Path) -> None:
    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        etcd.put("app/new")
        fill(ours)
        root = Side(ours.cluster, ours.call("auth/authenticate", name="root", password="first")["token"])
        root.call("auth/role/grant", name="reader", perm={"permType": "READWRITE", **interval("")})
        words = importing(etcd, ours, "--replace", "--finish")
        status, _, error = run_here([*words, "--user=alice:first"], clean_environ(), b"")
        assert (status, error.endswith(b"an import needs a --user with the role root\n")) == (1, True), error
        assert list(root.values()) == ["app/leased", "app/old"]
        assert run_here([*words, "--user=root:first"], clean_environ(), b"")[0] == 0
        assert list(root.values()) == ["app/new"]


@pytest.mark.nightly
def test_only_the_queues_that_the_target_had_at_the_start_are_left_alone(tmp_path: Path) -> None:
    def queue(name: str, number: int) -> dict[str, str]:
        return {f"{name}~coord-queue": "", f"{name}/{number:016x}": "item"}

    with sides(tmp_path, "coord", "coord") as (etcd, ours):
        for side, pairs in ((ours, queue("own", 1) | {"stray": ""}), (etcd, queue("own", 2) | queue("copied", 1))):
            for key, value in pairs.items():
                side.put(key, value)
        command = [sys.executable, "-m", "coord", *importing(etcd, ours, "--replace")]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as running:
            try:
                until(lambda: "copied~coord-queue" in ours.values(), TIMEOUT_S, "the first copy")
            finally:
                running.kill()
        etcd.put(f"copied/{2:016x}", "item")
        status, _, error = run_here(importing(etcd, ours, "--finish"), clean_environ(), b"")
        assert (status, error.count(b"is skipped"), b'queue "own"' in error) == (0, 1, True)
        assert ours.values() == queue("own", 1) | queue("copied", 1) | queue("copied", 2)
