"""Data moves between etcd and coord, as files, and back."""

from __future__ import annotations

import subprocess
from pathlib import Path
from typing import Any, cast

import pytest
from attrs import evolve

from coord.disk import RealDisk
from coord.errors import DamageError, DataDirError
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.files.bolt_reader import Pair, open_bolt
from coord.etcd.files.from_etcd import Counts, EtcdSnapshot, EtcdView, live_keys
from coord.etcd.files.key_values import row_key
from coord.etcd.files.to_etcd import write_etcd
from coord.mvcc.records import decode_record
from coord.mvcc.revisions.restore import JUMP
from coord.protocol.access.passwords import is_password
from coord.protocol.cluster_ids import is_successor
from coord.store.data_directory import LINEAGE_NAME, read_lineage
from coord.store.offline.restore import restore
from tests.clients.etcd import etcd_node
from tests.clients.run_etcd_files import founded, place, started
from tests.etcd.files.files import RELEASES, contents, made, opened, real, written
from tests.integration.copying.mirrors import Side, text
from tests.store.offline.test_restore import FOUNDERS, make_snapshot, random64
from tests.store.offline.test_restore import opened as opened_directory

MOVED = (b"key", b"lease", b"auth", b"authUsers", b"authRoles")
KEY = b"\0\0\0\0\0\0\0\2_\0\0\0\0\0\0\0\0"


def snapshot(path: Path) -> EtcdSnapshot:
    return EtcdSnapshot(EtcdView(opened(path), random64()))


@pytest.fixture(params=RELEASES)
def file(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    return written(tmp_path / "etcd.snapshot", real(request.param))


@pytest.mark.slow
def test_a_new_cluster_has_all_that_etcd_had(file: Path, tmp_path: Path) -> None:
    source = snapshot(file)
    found = restore(RealDisk(), source, "etcd", tmp_path / "data", FOUNDERS, random64)
    assert found.keys == 503
    assert (source.view.counts.leases, source.view.counts.users, source.view.counts.roles) == (1, 3, 1)
    machine, close = opened_directory(tmp_path / "data")
    assert machine.revision == machine.compact_revision > 15 + JUMP, "S27: no client sees the revision fall"
    record = machine.get(b"app/color")
    assert record is not None
    assert decode_record(record) == (b"app/color", 2, 13, 3, 0, b"green")
    assert machine.get(b"gone") is None
    ((lease, ttl_s),) = machine.leases()
    assert (machine.lease_keys(lease), ttl_s) == ([b"leased"], 600)
    auth = machine.auth
    assert auth.is_enabled
    assert {name: user.roles for name, user in auth.users.items()} == {
        "alice": ("app",),
        "guest": (),
        "root": ("root",),
    }
    assert is_password("alice-password", auth.users["alice"].password)
    assert not is_password("", auth.users["guest"].password)
    assert auth.roles == {"app": {(b"app/", b"app0"): 2, (b"large", b""): 0}}
    close()


def test_a_round_trip_gives_the_same_rows(file: Path, tmp_path: Path) -> None:
    source = snapshot(file)
    found, counts = write_etcd(source, "etcd", RealDisk().create(tmp_path / "back"))
    assert (found.keys, counts) == (503, source.view.counts)
    before = contents(opened(file))
    after = contents(opened(tmp_path / "back"))
    opened(tmp_path / "back").check()
    for name in MOVED:
        assert after[name] == before[name], name
    assert dict(after[b"meta"])[b"finishedCompactRev"] == b"\0\0\0\0\0\0\0\x0f_" + bytes(8)


def test_only_the_last_values_of_live_keys_are_imported(file: Path) -> None:
    found = {key: (value, lease) for key, value, lease in live_keys(opened(file))}
    assert len(found) == 503
    assert found[b"app/color"] == (b"green", 0)
    assert found[b"leased"][1]
    assert b"gone" not in found


def test_keys_with_a_lease_are_imported_last(tmp_path: Path) -> None:
    """Else their leases would end during a long import, before any owner can renew them."""
    rows = [
        (revision.to_bytes(8, "big") + KEY[8:], write("KeyValue", [key, revision, revision, 1, b"", lease]))
        for revision, key, lease in ((2, b"leased", 7), (3, b"free", 0))
    ]
    file = made(tmp_path / "file", {b"key": rows, b"meta": []})
    assert list(live_keys(opened(file))) == [(b"free", b"", 0), (b"leased", b"", 7)]


def etcd_file(path: Path, **buckets: list[Pair]) -> Path:
    given = {name.encode(): rows for name, rows in buckets.items()}
    return made(path, {b"key": [(KEY, write("KeyValue", [b"a", 2, 2, 1, b"1", 0]))], b"meta": [], **given})


@pytest.mark.slow
def test_the_imported_revision_is_at_least_the_compacted_revision(tmp_path: Path) -> None:
    """A delete can be compacted away. An empty row is what `--bump-revision` of etcd leaves."""
    compacted = b"\0\0\0\0\0\0\0\x09_" + bytes(8)
    source = snapshot(etcd_file(tmp_path / "file", meta=[(b"finishedCompactRev", compacted)]))
    assert restore(RealDisk(), source, "etcd", tmp_path / "a", FOUNDERS, random64).meta.revision == 9
    source = snapshot(etcd_file(tmp_path / "file", key=[(compacted, b"")]))
    found = restore(RealDisk(), source, "etcd", tmp_path / "b", FOUNDERS, random64)
    assert (found.meta.revision, found.keys) == (9, 0)


def refused(path: Path) -> str:
    with pytest.raises((DamageError, DataDirError)) as caught:
        restore(RealDisk(), snapshot(path), "etcd", path.with_name("data"), FOUNDERS, random64)
    assert not path.with_name("data").exists()
    return str(caught.value)


def test_unsupported_data_is_refused_by_name(tmp_path: Path) -> None:
    file = made(tmp_path / "file", {b"other": []})
    assert refused(file) == "file is a bbolt database, but not an etcd snapshot: its bucket 'key' or 'meta' is missing"
    file = etcd_file(tmp_path / "file", key=[(KEY, b"\x0a\x05a")])
    assert "file is damaged in its keys, revision 2: a KeyValue record is truncated" in refused(file)
    strong = b"$2a$31$" + b"." * 53
    file = etcd_file(tmp_path / "file", authUsers=[(b"bob", write("User", [b"bob", strong, [], None]))])
    assert "does not support the password hash of user 'bob'" in refused(file)


def test_a_user_without_a_password_still_has_none_after_a_round_trip(tmp_path: Path) -> None:
    """etcd would let everybody in who gives an empty password, if the option were missing."""
    source = snapshot(etcd_file(tmp_path / "file", authUsers=[(b"ci", write("User", [b"ci", b"", [], [True]]))]))
    write_etcd(source, "etcd", RealDisk().create(tmp_path / "back"))
    ((_, user),) = contents(opened(tmp_path / "back"))[b"authUsers"]
    assert read("User", user) == [b"ci", b"", [], [True]]


def test_a_view_of_an_etcd_file_counts_its_changes(tmp_path: Path) -> None:
    with etcd_file(tmp_path / "file").open("rb") as file:
        bolt = open_bolt(file, "file")
        assert bolt is not None
        view = EtcdView(bolt, 1)
        assert len(list(view.pairs("records"))) == 1
        assert view.counts == Counts(changes=1)


@pytest.mark.conformance
@pytest.mark.parametrize("count", [490, 494, 498])
def test_a_real_etcd_writes_and_compacts_in_the_file(tmp_path: Path, count: int) -> None:
    """Four of these keys fill a leaf, and 123 leaves a branch page."""
    keys = [f"k{number:03}" for number in range(count)]
    rows = [
        (row_key(2, sub), write("KeyValue", [key.encode(), 2, 2, 1, bytes(950), 0])) for sub, key in enumerate(keys)
    ]
    write_etcd(snapshot(etcd_file(tmp_path / "file", key=rows)), "etcd", RealDisk().create(tmp_path / "back"))
    node = etcd_node(place(str(tmp_path), "etcd"), "etcd")
    restoring = ["etcdctl", "snapshot", "restore", str(tmp_path / "back"), *founded(node)]
    subprocess.run(restoring, check=True, capture_output=True, timeout=60)
    try:
        etcd = Side(cast(Any, {"n1": started(node, [])}))
        for key in reversed(keys[-8:]):
            etcd.call("kv/compaction", revision=etcd.put(key, "new"), physical=True)
        revision = etcd.call("kv/deleterange", key=text("k"), range_end=text(keys[-1]))["header"]["revision"]
        etcd.call("kv/compaction", revision=revision, physical=True)
        assert etcd.values() == {keys[-1]: "new"}
    finally:
        node.cleanup()


@pytest.mark.slow
def test_a_restore_from_etcds_format_succeeds_the_cluster_that_wrote_it(tmp_path: Path) -> None:
    """S49: under `coord etcd`, all backups have that format."""
    native, rig = make_snapshot(tmp_path)
    old = rig.machine.cluster_id
    with native.open("rb") as source:
        write_etcd(source.read, "native", RealDisk().create(tmp_path / "etcd"))
    for name, by_each in (("one", False), ("each", True)):
        cluster = evolve(FOUNDERS, is_restored_by_each=by_each)
        restore(
            RealDisk(), snapshot(tmp_path / "etcd"), "etcd", tmp_path / name, cluster, random64, wall_clock=lambda: 5
        )
        lineage = read_lineage(RealDisk(), tmp_path / name / LINEAGE_NAME)
        (made,) = lineage.replacements
        assert (made.old, made.made_ms) == (old, 5000)
        assert is_successor(old, lineage.new_id(1) if by_each else made.new)
