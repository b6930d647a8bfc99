"""`coord mirror` between two clusters: coord's own in each run, and also etcd's with `make conformance`."""

from __future__ import annotations

import json
import random
import time
from base64 import b64decode
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from bench.launcher import until
from coord.copying.mirror.checkpoint import Checkpoint
from tests.integration.copying.mirrors import TIMEOUT_S, Two, emptied, mirror, run, sides, text, wait_equal
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

ETCD: Final = pytest.mark.conformance


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(("coord", "coord"), id="coord-coord"),
        pytest.param(("etcd", "coord"), id="etcd-coord", marks=ETCD),
        pytest.param(("coord", "etcd"), id="coord-etcd", marks=ETCD),
    ],
)
def started(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    with sides(tmp_path_factory.mktemp("sides"), *request.param) as (source, target):
        yield source, target


@pytest.fixture
def two(started: Two) -> Two:
    return emptied(started)


def test_it_copies_and_then_follows_whole_revisions(two: Two) -> None:
    source, target = two
    source.put("a/old")
    source.put("other")
    with mirror(source, target, "--prefix=a/"):
        wait_equal(source, target, "a/")
        source.txn("a/1", "a/2", "other")
        source.put("a/2", "new")
        source.delete("a/o")
        wait_equal(source, target, "a/")
        one, other = (target.pairs()[key] for key in ("a/1", "a/2"))
        assert one["create_revision"] == other["create_revision"], "one transaction stays one"
        assert target.values().keys() == {"a/1", "a/2"}


@pytest.mark.nightly
@pytest.mark.parametrize("is_compacted", [False, True])
def test_it_catches_up_after_a_pause_deletes_included(two: Two, is_compacted: bool) -> None:
    source, target = two
    for key in ("a/1", "a/2", "a/3"):
        source.put(key)
    with mirror(source, target):
        wait_equal(source, target)
    source.put("a/2", "new")
    source.put("a/4")
    if is_compacted:
        source.put("a/1", "new")
        source.compact()
    else:
        source.delete("a/1")
    time.sleep(1)
    with mirror(source, target, "-w=jsonl") as again:
        wait_equal(source, target)
        assert again.stdout is not None
        behind = json.loads(again.stdout.readline())
        assert behind["lag_revisions"] >= 3
        assert behind["lag_seconds"] >= 1, "since the first mirror ended"
        until(lambda: not json.loads(again.stdout.readline())["lag_revisions"], TIMEOUT_S, "a line without a lag")
    assert target.pairs()["a/3"]["version"] == "1", "what is equal is not written again"


def test_it_stops_rather_than_overwrite_what_another_writer_has_put(two: Two, tmp_path: Path) -> None:
    source, target = two
    source.put("a/taken")
    with (tmp_path / "log").open("w") as log, mirror(source, target, "--prefix=a/", stderr=log) as running:
        wait_equal(source, target, "a/")
        target.put("a/taken", "theirs")
        source.txn("a/taken", "a/new", value="ours")
        assert running.wait(TIMEOUT_S) == 1
    assert ": 'a/taken'\n" in (tmp_path / "log").read_text()
    assert target.values() == {"a/taken": "theirs"}


def test_it_stops_when_somebody_deletes_a_copy(two: Two, tmp_path: Path) -> None:
    source, target = two
    source.txn("a/1", "a/2", "a/3")
    flags = "--prefix=a/", "--dest-prefix=b/"
    with (tmp_path / "log").open("w") as log, mirror(source, target, *flags, stderr=log) as running:
        until(target.values, TIMEOUT_S, "the copy")
        target.txn("outside", "b/1", "b/theirs")
        target.delete("b/2")
        assert running.wait(TIMEOUT_S) == 1
    assert ": 'b/2'\n" in (tmp_path / "log").read_text()


def test_it_copies_a_key_that_changes_twice_and_drops_an_expired_one_after_a_compaction(two: Two) -> None:
    source, target = two
    lease = source.call("lease/grant", TTL="600")["ID"]
    source.txn("a", "b")
    with mirror(source, target):
        wait_equal(source, target)
        clear = {"request_delete_range": {"key": text("a"), "range_end": text("\0")}}
        put = {"request_put": {"key": text("b"), "value": text("new"), "lease": lease}}
        source.call("kv/txn", success=[clear, put])
        until(lambda: target.values() == {"b": "new"}, TIMEOUT_S, "the last change")
    source.call("lease/revoke", ID=lease)
    source.put("later")
    source.compact()
    assert run(source, target, "--finish").returncode == 0
    assert list(target.values()) == ["later"]


def test_a_delete_that_was_compacted_needs_replace(two: Two) -> None:
    source, target = two
    source.txn("gone", "stays")
    with mirror(source, target):
        wait_equal(source, target)
    source.delete("gone")
    source.compact()
    source.put("later")
    refused = run(source, target)
    assert (refused.returncode, ": 'gone'\n" in refused.stderr) == (1, True), refused.stderr
    assert f": coord export --endpoints={target.endpoint} > saved.jsonl " in refused.stderr
    assert list(target.values()) == ["gone", "stays"]
    with mirror(source, target, "--replace"):
        wait_equal(source, target)


def test_an_interrupted_copy_resumes_with_the_deletes_that_the_history_shows(two: Two) -> None:
    source, target = two
    source.put("a/old")
    source.compact()
    source.txn("a/gone", "a/stays")
    flags = "--prefix=a/", "--dest-prefix=b/"
    with mirror(source, target, *flags):
        until(target.values, TIMEOUT_S, "the copy")
    (stored,) = target.call("kv/range", key=text("coord/mirror/b/"))["kvs"]
    target.put("coord/mirror/b/", Checkpoint.from_value(b64decode(stored["value"])).at(0).to_value().decode())
    source.delete("a/gone")
    assert run(source, target, *flags, "--finish").returncode == 0
    assert list(target.values()) == ["b/old", "b/stays"]


def test_a_copy_that_has_ended_with_its_copied_lease_is_restored(two: Two) -> None:
    source, target = two
    lease = source.call("lease/grant", TTL="600")["ID"]
    source.put("leased", lease=lease)
    with mirror(source, target):
        wait_equal(source, target)
    target.call("lease/grant", ID=lease, TTL="600")  # as after a cutover that was interrupted
    target.put("leased", lease=lease)
    target.call("lease/revoke", ID=lease)
    with mirror(source, target):
        wait_equal(source, target)


@pytest.mark.nightly
def test_killed_at_any_moment_it_loses_and_doubles_nothing(two: Two) -> None:
    source, target = two
    randomness = random.Random(7)
    with mirror(source, target):
        source.put("ready")
        wait_equal(source, target)
    for turn in range(8):
        with mirror(source, target, "--max-txn-ops=4") as running:
            if turn % 2:
                assert running.stdout is not None
                running.stdout.readline()  # else it is mostly killed while it begins
            end = time.monotonic() + randomness.uniform(0.1, 1.2)
            while time.monotonic() < end:
                keys = randomness.sample(range(20), randomness.choice([1, 2, 9]))
                source.txn(*(f"key/{key}" for key in keys), value=str(randomness.random()))
                if not randomness.randrange(10):
                    source.delete(f"key/{randomness.randrange(10)}")
    with mirror(source, target):
        wait_equal(source, target)
    versions = [{key: pair["version"] for key, pair in side.pairs("key/").items()} for side in two]
    assert versions[0] == versions[1], "each put came once"


def test_finishing_copies_leases_and_ends_the_mirror(two: Two) -> None:
    source, target = two
    lease = source.call("lease/grant", TTL="600")["ID"]
    source.put("leased", lease=lease)
    source.put("free")
    with mirror(source, target) as running:
        wait_equal(source, target)
        assert "lease" not in target.pairs()["leased"], "until the switch, the source decides when it ends"
        done = run(source, target, "--finish")
        assert running.wait(TIMEOUT_S) == 1, "only one mirror writes"
    assert done.returncode == 0, done.stderr
    assert "Both clusters have the same keys (2 in total)," in done.stdout
    assert "Leases copied: 1." in done.stdout
    assert target.pairs()["leased"]["lease"] == lease
    assert target.call("lease/timetolive", ID=lease)["grantedTTL"] == "600"
    assert run(target, source, "--finish").returncode == 1, "the way back would replace keys"
    assert run(target, source, "--finish", "--replace").returncode == 0
    target.call("lease/revoke", ID=lease)


def test_a_replaced_key_loses_its_old_lease(two: Two) -> None:
    source, target = two
    lease = target.call("lease/grant", TTL="600")["ID"]
    source.put("same")
    target.put("same", lease=lease)
    fence = target.pairs()["same"]["create_revision"]
    assert run(source, target, "--finish", "--replace").returncode == 0
    assert target.pairs()["same"]["create_revision"] != fence, "or its owner would go on"
    target.call("lease/revoke", ID=lease)
    assert target.values() == {"same": "x"}


def test_it_goes_on_with_keys_that_an_interrupted_finish_has_leased(two: Two) -> None:
    source, target = two
    lease = source.call("lease/grant", TTL="600")["ID"]
    source.put("changed", lease=lease)
    source.put("lock", lease=lease)
    with mirror(source, target):
        wait_equal(source, target)
        fence = target.pairs()["lock"]["create_revision"]
        target.call("lease/grant", ID=lease, TTL="600")
        target.put("changed", lease=lease)
        target.put("lock", lease=lease)
        source.put("changed", "new")
        wait_equal(source, target)
    assert "lease" not in target.pairs()["changed"]
    assert run(source, target, "--finish").returncode == 0
    assert target.pairs()["lock"]["create_revision"] == fence, "or a waiter could come before the holder"


def test_a_lock_of_the_target_is_left_alone_and_the_mirror_goes_on(two: Two) -> None:
    """S56: the target refuses a put on that key, and a delete would take the lock away."""
    source, target = two
    lease = target.call("lease/grant", TTL="600")["ID"]
    key = f"lock/{int(lease):x}"
    source.put(key, "copy")
    target.put(key, "holder", lease=lease)
    held = target.pairs()[key]
    with mirror(source, target, "--replace"):
        source.txn(*(f"many/{number:x}" for number in range(1, 128)))
        wait_equal(source, target, "many/")
        source.put(key, "again")
        source.delete(key)
        source.put("later")
        wait_equal(source, target, "later")
    assert run(source, target, "--finish").returncode == 0
    assert target.pairs()[key] == held


def test_finishing_keeps_the_order_of_contenders_and_brings_no_released_lock_back(two: Two) -> None:
    source, target = two
    keys = []
    for lease in (0xA3, 0xA1, 0xA2):
        source.call("lease/grant", ID=str(lease), TTL="600")
        keys.append(f"lock/{lease:x}")
        source.put(keys[-1], lease=str(lease))
    with mirror(source, target):
        wait_equal(source, target)
    target.call("lease/grant", ID=str(0xA3), TTL="600")  # as after a cutover that was interrupted
    assert run(source, target, "--finish").returncode == 0
    pairs = target.pairs()
    assert [pairs[key]["lease"] for key in keys] == ["163", "161", "162"]
    if type(target.cluster) is ProcessCluster:
        places = [int(pairs[key]["create_revision"]) for key in keys]
        assert places == sorted(set(places))
    target.delete(keys[0])
    again = run(source, target, "--finish", "--replace")
    assert (again.returncode, 'are alive in the target: "lock/a3". A lock' in again.stdout) == (0, True)
    assert target.pairs() == {key: pairs[key] for key in keys[1:]}


def test_keys_of_others_are_not_touched(two: Two) -> None:
    source, target = two
    source.put("a/1")
    target.put("a/foreign")
    refused = run(source, target)
    assert refused.returncode == 1
    why = "already exist: no mirror wrote them, or the mirror was ended with --finish"
    assert f"the target's keys with the prefix '' {why}\n" in refused.stderr
    assert "once by hand with --replace" in refused.stderr
    assert "first save a backup of the target" in refused.stderr
    assert "To keep them, use 'coord mirror' with --prefix or --dest-prefix" in refused.stderr
    assert target.values() == {"a/foreign": "x"}
    with mirror(source, target, "--dest-prefix=copy/"):
        until(lambda: "copy/a/1" in target.values(), TIMEOUT_S, "a copy beside them")
    refused = run(source, target, "--replace")
    assert "another mirror already writes the target's keys with the prefix 'copy/'" in refused.stderr
    assert run(source, target, "--dest-prefix=copy/", "--finish").returncode == 0


@pytest.mark.nightly
def test_mirrors_that_would_form_a_loop_are_refused(two: Two) -> None:
    source, target = two
    source.put("a/1")
    same = run(source, source, "--replace")
    assert "source and target are the same cluster" in same.stderr
    with mirror(source, target):
        wait_equal(source, target)
    back = run(target, source, "--replace")
    assert "the source's keys with the prefix '' are themselves a mirror of the target" in back.stderr
    assert "If it has stopped for good, run on the source: coord del" in back.stderr
    assert run(source, target, "--finish").returncode == 0
    with mirror(source, source, "--prefix=a/", "--dest-prefix=b/"):
        until(lambda: "b/1" in source.values(), TIMEOUT_S, "a copy within a cluster")
    assert run(source, source, "--prefix=a/", "--dest-prefix=b/", "--finish").returncode == 0
