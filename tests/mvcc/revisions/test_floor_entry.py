"""S55: one entry raises the revision of a cluster that goes on in place of another."""

from __future__ import annotations

from coord.codec import decode
from coord.mvcc.revisions.restore import META_KEY
from coord.protocol.entries import encode_floor, encode_version
from coord.protocol.ops import Op
from tests.mvcc.rig import Rig

FLOOR = 18 * 10**14


def test_the_revision_rises_once_and_all_before_it_is_compacted() -> None:
    rig = Rig()
    rig.apply(encode_version(5))
    rig.put(b"a", b"1")
    kept = rig.get(b"a")
    assert rig.apply(encode_floor(FLOOR)).compacted == FLOOR
    assert not rig.apply(encode_floor(FLOOR)).compacted
    rig.compact_physically()
    rig.reload()
    rig.put(b"b")
    rig.apply(encode_floor(FLOOR))
    assert (rig.machine.revision, rig.machine.compact_revision, rig.get(b"a")) == (FLOOR + 1, FLOOR, kept)


def test_the_entry_does_nothing_while_a_member_may_run_an_older_release() -> None:
    rig = Rig()
    rig.apply(encode_version(4))
    rig.apply(encode_floor(FLOOR))
    assert rig.machine.revision == 1


def test_the_time_of_a_restore_is_stored_once_and_again_with_each_jump() -> None:
    rig = Rig()
    rig.apply(encode_version(6))
    without = rig.machine.copy_state().cluster
    times = []
    for floor, time_ms in ((0, 7), (0, 8), (FLOOR, 5), (FLOOR, 9)):
        rig.apply(encode_floor(floor, time_ms))
        assert rig.machine.copy_state().cluster != without
        rig.reload()
        times.append(rig.machine.restored_ms)
    assert times == [7, 7, 5, 5]


def test_below_version_6_the_row_has_only_what_release_0_6_reads() -> None:
    rig = Rig()
    rig.apply(encode_version(6))
    rig.apply(encode_floor(0, 7))
    rig.apply(encode_version(5))
    rig.apply(encode_floor(FLOOR, 8))
    assert len(decode(rig.rows()["meta"][META_KEY])) == 7


def test_only_the_leases_of_holders_and_waiters_end_and_only_once() -> None:
    rig = Rig()
    rig.apply(encode_version(5))
    for lease, key in enumerate((b"job/1", b"job/2", b"table/read/3", b"cache", b"web/instance/5"), 1):
        rig.write(Op.LEASE_GRANT, 60, lease)
        rig.put(key, b"", lease)
    before = rig.machine.revision
    assert rig.apply(encode_floor(before + 1)).leases_revoked == [1, 2, 3]
    assert rig.machine.revision == rig.machine.compact_revision == before + 3
    rig.put(b"job/4", b"", 4)
    rig.apply(encode_floor(before + 1))
    rig.reload()
    assert rig.keys() == [b"cache", b"job/4", b"web/instance/5"]
