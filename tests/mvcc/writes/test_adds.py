"""A put with the flag `add` adds to a counter, from cluster version 7 on."""

from __future__ import annotations

import pytest

from coord.errors import Code
from coord.limits import ANSWER_BYTES_KEPT
from coord.mvcc.writes.writer import Writer
from coord.protocol.entries import encode_version
from coord.protocol.features import ADDS
from coord.protocol.ops import Op
from coord.types import PermissionType
from tests.integration.releases import NINTH, unpack
from tests.mvcc.auth.test_store import change, must
from tests.mvcc.drawn_logs import RANGE_BYTES
from tests.mvcc.outcomes import outcomes
from tests.mvcc.rig import ALARM, DELETE, GRANT, PUT, RANGE, REVOKE, TXN, Rig
from tests.mvcc.test_like_release_0_2 import outcomes_of

MAX = 2**63 - 1
MIN = -(2**63)
LEASE = 0x1F
TOO_EARLY = (Code.UNIMPLEMENTED, "coord: this release knows no item 7 of put")


def add(key=b"n", amount=1):
    return [key, b"%d" % amount, 0, False, False, False, True]


def nested(put):
    """Return a transaction that has `put` two levels down, in a branch that does not run."""
    return [[], [[PUT, [b"other", b""]], [TXN, [[], [], [[TXN, [[], [[PUT, put]], []]]]]]], []]


@pytest.fixture
def rig():
    rig = Rig()
    rig.apply(encode_version(ADDS.since))
    rig.write(GRANT, 60, LEASE)
    return rig


@pytest.mark.parametrize(
    ("value", "amount", "total"),
    [(None, 5, 5), (None, 0, 0), (b"007", -9, -2), (b"-0", 0, 0), (b"%d" % MIN, MAX, -1), (b"-1", -MAX, MIN)],
)
def test_the_answer_has_the_stored_pair_without_its_key(rig, value, amount, total):
    if value is not None:
        rig.put(b"n", value)
    rig.reload()
    answer = rig.put(*add(amount=amount))
    assert rig.get(b"n")[5] == b"%d" % total
    assert answer.result == [b"", *rig.get(b"n")[1:]]


def test_watches_and_rows_show_an_ordinary_put(rig):
    plain = Rig()
    plain.apply(encode_version(ADDS.since))
    plain.write(GRANT, 60, LEASE)
    for one, last in ((rig, add(amount=1)), (plain, [b"n", b"10", LEASE])):
        one.write(int(Op.QUOTA_SET), b"n", 100, 0)
        one.put(b"n", b"9", LEASE)
        one.put(*last)
    assert list(rig.last.events) == list(plain.last.events)
    assert (rig.hash(), rig.rows()) == (plain.hash(), plain.rows())


@pytest.mark.parametrize("key", [b"n", b"lock/%x" % LEASE])
def test_the_key_keeps_its_lease_and_its_create_revision(rig, key):
    created = rig.put(key, b"1", LEASE).revision
    assert rig.put(*add(key)).result == [b"", created, created + 1, 2, LEASE, b"2"]
    rig.write(REVOKE, LEASE)
    assert rig.keys() == []


def test_a_transaction_reads_its_own_add(rig):
    _, (added, read) = rig.txn([], [[PUT, add()], [RANGE, [b"n"]]]).result
    assert added == [PUT, 2, [b"", 2, 2, 1, 0, b"1"]]
    assert read[2][0] == [[b"n", 2, 2, 1, 0, b"1"]]


NO_COUNTERS = [b"", b"x", b"-", b"+1", b" 1", b"1\n", b"1_0", b"1.0", b"0" * 20, b"%d" % (MAX + 1), b"%d" % (MIN - 1)]


@pytest.mark.parametrize(
    ("value", "amount"), [*((value, -1) for value in NO_COUNTERS), (b"%d" % MAX, 1), (b"%d" % MIN, -1)]
)
def test_a_value_or_a_sum_out_of_range_refuses_the_whole_write(rig, value, amount):
    rig.write(int(Op.QUOTA_SET), b"o", 100, 0)
    rig.put(b"n", value)
    rig.put(b"old", b"", LEASE)
    before = rig.machine.revision, rig.range(b"\0", b"\0"), rig.machine.quotas.copy()
    branch = [[PUT, add(b"other")], [DELETE, [b"old"]], [TXN, [[], [[PUT, add(amount=amount)]], []]]]
    for op, arguments in ((PUT, add(amount=amount)), (TXN, [[], branch, []])):
        assert rig.write(op, *arguments).result[0] == Code.OUT_OF_RANGE
        assert not list(rig.last.events)
    assert (rig.machine.revision, rig.range(b"\0", b"\0"), rig.machine.quotas.copy()) == before
    assert rig.machine.lease_keys(LEASE) == [b"old"]


def test_a_large_value_is_not_read(rig, monkeypatch):
    rig.put(b"n", b"1" * 21)
    monkeypatch.delattr(Writer, "get")
    assert rig.put(*add()).result[0] == Code.OUT_OF_RANGE


INVALID = [
    *([b"n", amount, 0, False, False, False, True] for amount in NO_COUNTERS),
    [b"n", b"1", LEASE, False, False, False, True],
    [b"n", b"1", 0, True, False, False, True],
    [b"n", b"1", 0, False, True, False, True],
    [b"n", b"1", 0, False, False, True, True],
    [b"n", b"1", 0, False, False, False, 1],
    [b"n", 1, 0, False, False, False, True],
    add(b""),
]


@pytest.mark.parametrize("put", INVALID)
def test_a_bad_amount_a_lease_or_another_flag_is_invalid(rig, put):
    assert rig.put(*put).result[0] == Code.INVALID_ARGUMENT
    assert rig.write(TXN, *nested(put)).result[0] == Code.INVALID_ARGUMENT


def test_a_put_whose_flag_is_false_is_an_ordinary_one(rig):
    assert rig.put(b"n", b"text", LEASE, True, False, False, False).result is None
    assert rig.get(b"n")[4:] == [LEASE, b"text"]


def test_a_retry_gets_its_number_even_if_the_key_is_long_and_the_version_was_lowered(rig):
    client = rig.register()
    write = [1, PUT, None, add(b"k" * 2 * ANSWER_BYTES_KEPT)]
    (first,) = rig.entry(write, client=client, low=1)
    assert first.result[5] == b"1"
    rig.apply(encode_version(ADDS.since - 1))
    rig.reload()
    assert rig.entry(write, client=client, low=1) == [first]


def test_a_quota_counts_the_sum_and_not_the_amount(rig):
    rig.write(int(Op.QUOTA_SET), b"n", 3, 0)
    rig.put(b"n", b"-9")
    assert rig.put(*add(amount=108)).result[5] == b"99"
    assert rig.put(*add()).result[0] == Code.RESOURCE_EXHAUSTED
    assert rig.get(b"n")[5] == b"99"


def test_a_full_store_takes_only_a_fenced_add(rig):
    client = rig.register()
    fence = [b"lock", rig.put(b"lock", b"", LEASE).revision]
    rig.write(ALARM, 1, 7, 1)
    plain, fenced = rig.entry([1, PUT, None, add()], [2, PUT, fence, add()], client=client, low=1)
    assert (plain.result[0], fenced.result[5]) == (Code.RESOURCE_EXHAUSTED, b"1")


@pytest.mark.parametrize("permission", PermissionType)
def test_an_add_needs_the_permissions_to_read_and_to_write_only_its_key(rig, permission):
    rig.put(b"n", b"1", LEASE)
    rig.put(b"secret", b"", LEASE)
    for op, *arguments in (
        (Op.USER_ADD, "root", ""),
        (Op.USER_GRANT, "root", "root"),
        (Op.USER_ADD, "ann", ""),
        (Op.ROLE_ADD, "app"),
        (Op.ROLE_GRANT, "app", int(permission), b"n", b"p"),
        (Op.USER_GRANT, "ann", "app"),
        (Op.AUTH_ENABLE,),
    ):
        must(change(rig, op, *arguments))
    many = [[PUT, [b"o%d" % number, b""]] for number in range(20)]
    # The first allowed write prepares the fast path, which must then refuse an add too.
    for op, arguments in [(PUT, add()), (TXN, nested(add())), (TXN, [[], [*many, [PUT, add()]], []])]:
        rig.entry([0, PUT, None, [b"o", b""]], user="ann")
        (answer,) = rig.entry([0, op, None, arguments], user="ann")
        assert answer.ok if permission is PermissionType.READWRITE else answer.result[0] == Code.PERMISSION_DENIED


SEVEN_ITEMS = [add(), [*add()[:6], False], [*add()[:6], None], [*add(), 8], *INVALID]


@pytest.mark.parametrize("put", SEVEN_ITEMS)
def test_below_version_7_any_seventh_item_is_unknown(rig, put):
    rig.apply(encode_version(ADDS.since - 1))
    assert rig.put(*put).result == TOO_EARLY
    assert rig.write(TXN, *nested(put)).result == TOO_EARLY
    assert rig.keys() == []


@pytest.mark.slow
def test_release_0_9_gives_the_same_answers_and_rows_at_version_6(tmp_path):
    """Where a write has several faults, the same one wins."""
    rig = Rig()
    rig.apply(encode_version(6))
    client = rig.register()
    writes = []
    for put in SEVEN_ITEMS:
        writes += [(PUT, guard, put) for guard in (None, [b"lost", 5], [b"", 5])]
        writes.append((TXN, None, nested(put)))
        for fault in ([PUT, [b"", b""]], [PUT, [b"n", b""]], [PUT, [b"k", b"", 99]], [99, []]):
            writes += [(TXN, None, [[], [fault, [PUT, put]], []]), (TXN, None, [[], [[PUT, put]], [fault]])]
    for number, write in enumerate(writes, 1):
        rig.entry([number, *write], client=client, low=max(1, number - 3))
    log = [data for _, _, data in rig.entries]
    assert outcomes_of(unpack(NINTH, tmp_path), [log], RANGE_BYTES) == [outcomes(log)]
