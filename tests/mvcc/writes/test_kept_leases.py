"""S56: a key is a contender from its creation to its deletion, or never."""

from __future__ import annotations

import pytest

from coord.errors import Code
from coord.protocol.entries import encode_import_step, encode_version
from coord.protocol.ops import Op
from tests.mvcc.rig import COMPACT, DELETE, GRANT, PUT, REVOKE, TXN, Rig

OWN = 0x1F
OTHER = 7
KEY = b"lock/1f"


def at(version):
    rig = Rig()
    rig.apply(encode_version(version))
    rig.write(GRANT, 60, OWN)
    rig.write(GRANT, 60, OTHER)
    return rig


TAKING = {
    "plain": lambda rig: rig.put(KEY, b"note"),
    "another lease": lambda rig: rig.put(KEY, b"note", OTHER),
    "ignore_value": lambda rig: rig.put(KEY, b"", 0, False, True),
    "transaction": lambda rig: rig.txn([], [[PUT, [b"before", b""]], [TXN, [[], [[PUT, [KEY, b"note"]]], []]]]),
    "revert": lambda rig: rig.write(int(Op.REVERT), KEY, b"", rig.machine.revision, [[KEY, b"note"]]),
}


@pytest.mark.parametrize("write", TAKING.values(), ids=TAKING)
def test_no_put_takes_the_lease_of_a_contender(write):
    rig = at(6)
    rig.put(KEY, b"holder", OWN)
    before = rig.get(KEY)
    answer = write(rig)
    assert answer.result[0] == Code.FAILED_PRECONDITION
    assert "here 1f, holds or awaits a lock" in answer.result[1]
    assert (rig.keys(), rig.get(KEY), rig.machine.revision) == ([KEY], before, 2)
    assert rig.machine.locks.leases.named == {b"lock/": {KEY: None}}
    rig.write(REVOKE, OTHER)
    assert rig.keys() == [KEY]
    rig.write(REVOKE, OWN)
    assert rig.keys() == []


@pytest.mark.parametrize("write", TAKING.values(), ids=TAKING)
def test_a_put_takes_it_while_a_member_may_run_an_older_release(write):
    rig = at(6)
    rig.put(KEY, b"holder", OWN)
    rig.apply(encode_version(5))
    assert write(rig).ok
    assert rig.put(KEY, b"", OWN).ok
    assert rig.get(KEY)[1] == 2


@pytest.mark.parametrize("place", range(3))
def test_the_other_puts_of_a_run_are_applied_once(place):
    rig = at(6)
    rig.put(KEY, b"holder", OWN)
    client = rig.register()
    keys = [b"a", b"b"]
    keys.insert(place, KEY)
    writes = [[number, PUT, None, [key, b"v"]] for number, key in enumerate(keys, 1)]
    answers = rig.entry(*writes, client=client, low=1)
    assert [answer.ok for answer in answers] == [key != KEY for key in keys]
    assert not rig.last.notes
    assert rig.entry(*writes, client=client, low=1) == answers
    assert [pair[2] for pair in rig.range(b"a", b"z")[0]] == [3, 4, 2]


def test_a_put_with_the_lease_passes_and_keeps_the_place():
    rig = at(6)
    for more in ((OWN,), (OWN,), (0, False, False, True)):
        assert rig.put(KEY, b"v", *more).ok
    assert rig.get(KEY) == [KEY, 2, 4, 3, OWN, b"v"]


@pytest.mark.parametrize(
    ("key", "lease"), [(KEY, OTHER), (KEY, 0), (b"1f", OWN), (b"a/01f", OWN), (b"a-1f", OWN), (b"a/1f/b", OWN)]
)
def test_other_keys_change_their_lease_as_in_etcd(key, lease):
    rig = at(6)
    for one in (lease, 0, lease, OTHER):
        assert rig.put(key, b"", one).ok
    assert rig.get(key) == [key, 2, 5, 4, OTHER, b""]


@pytest.mark.parametrize("old_lease", [0, OTHER])
@pytest.mark.parametrize("ignores_value", [False, True])
def test_a_copy_is_created_anew_when_it_gets_its_lease(old_lease, ignores_value):
    rig = at(6)
    value = b"v" * 1000
    rig.put(KEY, value, old_lease)
    assert rig.put(KEY, b"" if ignores_value else value, OWN, False, ignores_value).ok
    (changes,) = rig.last.changes
    assert [event[:2] for event in changes] == [(KEY, 1), (KEY, 0)], "who waits for the copy must see a delete"
    rig.write(REVOKE, OTHER)
    assert rig.range(KEY, b"", 0, 2)[0][0][1:5] == [2, 2, 1, old_lease]
    for _ in range(2):
        assert rig.get(KEY) == [KEY, 3, 3, 1, OWN, value]
        rig.write(COMPACT, 3)
        rig.compact_physically()
        rig.reload()
    assert not rig.put(KEY).ok


def test_a_failed_transaction_leaves_the_copy_as_it_was():
    rig = at(6)
    rig.put(KEY, b"copy")
    rig.put(b"lock/7", b"", OTHER)
    assert not rig.txn([], [[PUT, [KEY, b"", OWN]], [PUT, [b"lock/7", b""]]]).ok
    assert rig.get(KEY) == [KEY, 2, 2, 1, 0, b"copy"]
    assert rig.keys() == [KEY, b"lock/7"]


@pytest.mark.parametrize(("version", "is_kept"), [(5, False), (6, True)])
def test_an_import_leaves_a_contender_alone_and_writes_the_rest(version, is_kept):
    rig = at(version)
    rig.put(KEY, b"holder", OWN)
    rig.put(b"gone")
    deletes = [[DELETE, [KEY]], [DELETE, [b"gone"]]]
    rig.write(int(Op.IMPORT_PART), OTHER, 0, [[KEY, b"copy", 0], [b"rest", b"", 0]], deletes)
    rig.write(int(Op.IMPORT_COMMIT), OTHER, 1)
    rig.apply(encode_import_step(OTHER, 0, 0))
    assert rig.keys() == [KEY, b"rest"]
    assert (rig.get(KEY) == [KEY, 2, 2, 1, OWN, b"holder"]) is is_kept


def test_an_import_still_grants_leases_and_deletes_ranges():
    rig = at(6)
    rig.put(KEY, b"holder", OWN)
    rig.put(b"lock/data")
    rig.write(int(Op.IMPORT_PART), OTHER, 0, [[b"new", b"", 9]], [[GRANT, [60, 9]], [DELETE, [KEY, b"m"]]])
    rig.write(int(Op.IMPORT_COMMIT), OTHER, 1)
    rig.apply(encode_import_step(OTHER, 0, 0))
    assert rig.keys() == [b"new"]
    assert not rig.last.notes
