"""A quota counts the current keys and values of a prefix, and refuses a write that would exceed it (S53)."""

from __future__ import annotations

import random
from bisect import bisect
from itertools import product

import pytest

from coord.codec import decode
from coord.errors import ApiError, Kind, QuotaExceeded
from coord.limits import ANSWER_BYTES_KEPT, QUOTA_LIMIT_MAX, QUOTA_MOVE_BYTES, QUOTA_PREFIX_BYTES_MAX
from coord.mvcc import quotas
from coord.mvcc.state_hash import digest_steps
from coord.protocol.entries import encode_count_step, encode_import_step, encode_version
from coord.protocol.ops import Op, Resolved

from .rig import DELETE, GRANT, PUT, REVOKE, TXN, Rig, frame, run

SET = int(Op.QUOTA_SET)


def with_quota(bytes_max=0, keys_max=0, prefix=b"s/"):
    rig = Rig()
    rig.apply(encode_version(4))
    rig.write(GRANT, 60, 5)
    assert rig.write(SET, prefix, bytes_max, keys_max).ok
    return rig


def use(rig, prefix=b"s/"):
    """Return the bytes and keys of a quota, after a recount has confirmed them."""
    quota = rig.machine.quotas.by_prefix[prefix]
    pairs = [pair for pair in rig.range(b"\0", b"\0")[0] if pair[0].startswith(prefix)]
    sizes = [len(key) + len(value) for key, *_, value in pairs if quota.cursor is None or key < quota.cursor]
    assert (quota.size.used, quota.keys.used) == (sum(sizes), len(sizes))
    return sum(sizes), len(sizes)


def is_refused(answer):
    return not answer.ok and answer.result[1].startswith("coord: quota exceeded: ")


def test_a_refusal_names_the_prefix_its_use_and_its_limit_and_changes_nothing():
    rig = with_quota(2_000)
    assert rig.put(b"s/a", bytes(1_997)).ok
    before = rig.hash()
    assert rig.txn([], [[PUT, [b"other", b""]], [PUT, [b"s/a", bytes(1_998)]]]).result == (
        "ResourceExhausted",
        "coord: quota exceeded: the prefix s/ uses 2,000 of 2,000 bytes, and this write would add 1: delete keys "
        "there, or have root raise the quota",
    )
    error = ApiError.from_wire(decode(rig.last.answers[0][2][1:]))
    assert (type(error), error.kind) == (QuotaExceeded, Kind.QUOTA_EXCEEDED)
    assert error.details == (b"s/", "bytes", 2_000, 2_000)
    fields = {"prefix": b"s/", "unit": "bytes", "used": 2_000, "limit": 2_000}
    assert rig.last.notable == {0: [("client.quota.exceeded", fields)]}
    assert (rig.hash(), use(rig), rig.machine.alarms, rig.machine.quotas.refusals) == (before, (2_000, 1), set(), 1)
    assert all(rig.put(key, bytes(5_000)).ok for key in (b"s", b"s.", b"s0", b"t"))


def test_the_longest_refusal_is_kept_for_a_retry():
    prefix = b"\xff" * QUOTA_PREFIX_BYTES_MAX
    rig = with_quota(1, prefix=prefix)
    assert is_refused(rig.put(prefix))
    assert len(rig.last.answers[0][2]) < ANSWER_BYTES_KEPT - 100


def test_plain_puts_of_one_entry_share_what_is_left():
    rig = with_quota(keys_max=3)
    puts = [[0, PUT, None, [b"s/%d" % number, b"v"]] for number in range(4)]
    answers = rig.frames(frame(*puts[:2]), frame(puts[2]), frame(puts[3]), frame(puts[0], [0, PUT, None, [b"t", b""]]))
    assert [answer.ok for answer in answers] == [True, True, True, False, True, True]
    assert "3 of 3 keys" in answers[3].result[1]
    rig = with_quota(12)
    assert [answer.ok for answer in rig.frames(*map(frame, puts))] == [True, True, True, False]
    assert use(rig) == (12, 3)


def test_plain_puts_with_room_are_applied_together():
    rig = with_quota(8, 2)
    for _ in range(2):
        rig.entry(*[[0, PUT, None, [key, b"v"]] for key in (b"s/a", b"s/b")])
        assert (len(rig.last.outcomes), use(rig)) == (1, (8, 2))
        rig.write(DELETE, b"s/", b"s0")


def test_deletes_and_writes_that_shrink_work_far_above_the_limit():
    rig = with_quota(10**6)
    for key in (b"s/a", b"s/b", b"s/c"):
        rig.put(key, bytes(100), 5 * (key == b"s/c"))
    rig.write(SET, b"s/", 1, 1)
    assert is_refused(rig.put(b"s/a", bytes(101)))
    assert rig.put(b"s/a", bytes(100)).ok
    assert rig.put(b"s/a", bytes(7)).ok
    assert rig.txn([], [[DELETE, [b"s/b"]], [PUT, [b"s/d", bytes(100)]]]).ok
    assert use(rig) == (216, 3)
    rig.expire(5)
    assert rig.write(DELETE, b"s/a").ok
    assert use(rig) == (103, 1)


def test_a_key_counts_for_each_quota_above_it():
    prefixes = [b"a", b"a/", b"a/b", b"a/b/c", b"a/c", b"a0", b"a\xff", b"b", b"\xff", b"\xff\xff"]
    rig = with_quota(keys_max=1_000, prefix=b"a")
    for prefix in prefixes:
        rig.write(SET, prefix, 0, 1_000)
    for key in (b"\0", b"a.", b"a/d", b"c", *prefixes, *[prefix + b"\xff" * 300 for prefix in prefixes]):
        rig.put(key, b"v")
    assert [use(rig, prefix)[1] for prefix in prefixes] == [16, 9, 4, 2, 2, 2, 3, 2, 4, 3]
    rig.write(SET, b"a/", 0, 9)
    assert "the prefix a/ uses" in rig.put(b"a/b/c/d").result[1]
    assert use(rig, b"a")[1] == 16
    rig.write(SET, b"a/", 0, 0)
    assert rig.put(b"a/b/c/d").ok


@pytest.mark.parametrize("limit", [1_000, 10], ids=["at the limit", "far above it"])
def test_a_full_prefix_takes_the_writes_of_workers_within_an_allowance(limit, monkeypatch):
    monkeypatch.setattr(quotas, "QUOTA_ALLOWANCE_BYTES_MIN", 300)
    rig = with_quota(1_000)
    rig.put(b"s/item", bytes(994))
    rig.write(SET, b"s/", limit, 0)
    assert [rig.put(b"s/%d" % number, bytes(97), 5).ok for number in range(4)] == [True, True, True, False]
    rig.reload()
    assert is_refused(rig.put(b"s/3", b"", 5))
    assert rig.write(DELETE, b"s/0").ok
    assert is_refused(rig.put(b"s/plain"))
    assert rig.txn([], [[DELETE, [b"s/item"]], [PUT, [b"s/held", bytes(994)]], [PUT, [b"s/owner", bytes(93), 5]]]).ok
    assert is_refused(rig.put(b"s/3", b"", 5))
    assert use(rig) == (1_300, 4)


def test_the_allowance_is_a_quarter_of_a_large_limit_and_for_small_writes(monkeypatch):
    monkeypatch.setattr(quotas, "QUOTA_ALLOWANCE_KEYS_MIN", 1)
    rig = with_quota(keys_max=8)
    assert sum(rig.put(b"s/%d" % number, b"", 5).ok for number in range(20)) == 10
    rig = with_quota(1)
    assert is_refused(rig.txn([], [[PUT, [b"s/a", bytes(4_094), 5]]]))
    assert rig.txn([], [[PUT, [b"s/a", bytes(4_093), 5]]]).ok


def test_a_refused_lock_leaves_no_note_on_its_lease():
    rig = with_quota(1)
    before = rig.rows()["leases"]
    (answer,) = rig.entry([0, PUT, None, [b"s/l/5", bytes(5_000), 5]], resolved={0: (Resolved.PERMITS, 3)})
    assert is_refused(answer)
    assert rig.rows()["leases"] == before


def test_keys_that_exist_are_counted_in_steps_beside_writes_and_restarts(monkeypatch):
    monkeypatch.setattr(quotas, "COUNT_KEYS", 2)
    rig = with_quota(1, prefix=b"other")
    for name in b"bcdefg":
        rig.put(b"s/%c" % name, bytes(7))
    rig.write(SET, b"s/", 50, 0)
    assert (use(rig), rig.machine.quotas.counting) == ((20, 2), {b"s/"})
    assert "uses at least 20 of 50 bytes" in rig.put(b"s/z", bytes(28)).result[1]
    for write in ([PUT, b"s/a", b""], [PUT, b"s/c\0", b""], [PUT, b"s/z", b"", 5], [DELETE, b"s/c", b"s/e"]):
        assert rig.write(*write).ok
        use(rig)
    assert use(rig) == (13, 2)
    for expected in ((33, 4), (46, 6), (46, 6)):
        rig.reload()
        assert rig.machine.quotas.counting
        rig.apply(encode_count_step())
        assert use(rig) == expected
    assert not rig.machine.quotas.counting
    rig.apply(encode_count_step())
    assert "uses 46 of 50 bytes" in rig.put(b"s/y", bytes(2)).result[1]


def test_a_count_outlasts_a_restart_after_each_kind_of_change_and_a_removal_ends_it(monkeypatch):
    monkeypatch.setattr(quotas, "COUNT_KEYS", 3)
    rig = with_quota(100)
    for change in (
        lambda: rig.write(SET, b"s/", 200, 0),
        lambda: rig.txn([], [[PUT, [b"s/a", b"long"]]]),
        lambda: rig.entry(*[[0, PUT, None, [b"s/%c" % name, b""]] for name in b"abcd"]),
    ):
        rig.reload()
        change()
        before = rig.machine.quotas.copy()
        rig.reload()
        assert rig.machine.quotas.copy() == before
    assert use(rig) == (12, 4)
    rig.write(SET, b"s", 1, 0)
    assert (use(rig, b"s"), rig.machine.quotas.counting) == ((9, 3), {b"s"})
    assert rig.write(SET, b"s", 0, 0).ok
    rig.apply(encode_count_step())
    rig.reload()
    assert list(rig.machine.quotas.by_prefix) == [b"s/"]


def test_an_import_needs_room_for_the_bytes_that_it_adds_whatever_it_frees():
    rig = with_quota(30)
    rig.put(b"s/a", bytes(7))
    rig.put(b"s/b", bytes(7))
    for lease, size in ((6, 18), (7, 17)):
        rig.write(GRANT, 60, lease)
        assert rig.write(Op.IMPORT_PART, lease, 0, [[b"s/a", bytes(size), 0], [b"s/b", b"", 0]], []).ok
        assert is_refused(rig.write(Op.IMPORT_COMMIT, lease, 1)) is (size == 18)


def test_a_count_and_a_delete_read_no_record():
    rig = with_quota(1, prefix=b"other")
    rig.put(b"s/a", bytes(70_000))
    rig.reload()
    rig.backend.records.clear()
    rig.write(SET, b"s/", 1, 0)
    assert rig.machine.quotas.by_prefix[b"s/"].size.used == 70_003
    assert rig.write(DELETE, b"s/", b"s0").ok
    assert use(rig) == (0, 0)


def test_an_import_is_refused_whole_at_its_commit_and_never_afterwards():
    rig = with_quota(keys_max=3)
    rig.put(b"s/old")
    for lease, keys in ((6, [b"s/a", b"s/b", b"s/c"]), (7, [b"s/old", b"s/a", b"s/b"]), (8, [b"s/x"])):
        rig.write(GRANT, 60, lease)
        for number, key in enumerate(keys):
            assert rig.write(Op.IMPORT_PART, lease, number, [[key, b"", 0]], []).ok
        assert is_refused(rig.write(Op.IMPORT_COMMIT, lease, len(keys))) is (lease != 7)
    assert rig.put(b"s/meanwhile").ok
    for number in range(3):
        rig.apply(encode_import_step(7, number, 0))
    assert use(rig)[1] == 4
    assert rig.write(REVOKE, 6).ok


def test_a_revert_and_a_copied_value_count():
    rig = with_quota(1_000)
    rig.put(b"s/a", bytes(900))
    assert rig.put(b"s/a", b"", 5, False, True).ok
    assert is_refused(rig.write(Op.REVERT, b"s/", b"s0", rig.machine.revision, [[b"s/b", bytes(100)]]))
    assert rig.write(Op.REVERT, b"s/", b"s0", rig.machine.revision, [[b"s/a"], [b"s/b", bytes(100)]]).ok
    assert rig.write(TXN, [], [[PUT, [b"s/c", bytes(50)]], [DELETE, [b"s/c", b"\0"]]], []).ok
    assert use(rig) == (103, 1)


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        ([b"", 1, 0], "a quota needs a non-empty prefix"),
        ([b"p" * (QUOTA_PREFIX_BYTES_MAX + 1), 1, 0], "at most 128 bytes"),
        ([b"s/", 0, QUOTA_LIMIT_MAX + 1], "a quota's limit must be at most"),
        ([b"s/", -1, 0], "bytes"),
        ([b"t/", 0, 0], "the prefix t/ has no quota"),
        ([b"t/", 1, 0], "there can be 1 quotas"),
    ],
)
def test_a_bad_limit_or_prefix_changes_nothing(arguments, words, monkeypatch):
    monkeypatch.setattr(quotas, "QUOTAS_MAX", 1)
    rig = with_quota(QUOTA_LIMIT_MAX)
    before = rig.rows()["quotas"]
    assert words in rig.write(SET, *arguments).result[1]
    assert rig.rows()["quotas"] == before


def test_quotas_need_version_4_and_are_dropped_below_it():
    rig = with_quota(1)
    rig.rows()
    notes = rig.apply(encode_version(3)).notes
    assert notes == [("cluster.quota.dropped", {"prefix": b"s/", "bytes": 1, "keys": None})]
    assert rig.put(b"s/a").ok
    assert rig.write(SET, b"s/", 1, 0).result == ("Unimplemented", "coord: this release knows no write with op 39")
    assert rig.rows()["quotas"] == {}


def test_the_hash_check_covers_quotas():
    hashes = [run(digest_steps(with_quota(limit).machine.copy_state()))[0] for limit in (1, 1, 2)]
    assert hashes[0] == hashes[1] != hashes[2]


@pytest.mark.parametrize(("version", "claims"), [(4, 10), (5, 2)])
def test_writes_without_a_fence_add_lasting_bytes_only_within_a_quarter_of_the_allowance(version, claims, monkeypatch):
    def claim(number):
        return rig.txn([], [[PUT, [b"s/owner", b"", 5]], [PUT, [b"s/record%d" % number, bytes(90)]]]).ok

    monkeypatch.setattr(quotas, "QUOTA_ALLOWANCE_BYTES_MIN", 1_000)
    rig = with_quota(100)
    rig.apply(encode_version(version))
    rig.put(b"s/item", bytes(94))
    rig.put(b"s/gone", b"", 5)
    rig.write(DELETE, b"s/gone")
    assert sum(map(claim, range(10))) == claims
    if version == 5:
        assert is_refused(rig.txn([], [[DELETE, [b"s/owner"]], [PUT, [b"s/gone", bytes(90)]]]))
        assert is_refused(rig.txn([], [[PUT, [b"s/other", b"", 5]], [PUT, [b"s/owner", bytes(90)]]]))
        for added in (QUOTA_MOVE_BYTES + 1, QUOTA_MOVE_BYTES):
            move = [[DELETE, [b"s/item"]], [PUT, [b"s/held", bytes(94 + added)]], [PUT, [b"s/lock", bytes(90), 5]]]
            assert rig.txn([], move).ok == (added == QUOTA_MOVE_BYTES)
        guard = [b"s/lock", rig.range(b"s/lock")[0][0][1]]
        assert rig.entry([0, PUT, guard, [b"s/mark", bytes(90)]])[0].ok


def test_the_counters_of_metrics_outlast_the_installation_of_a_snapshot():
    rig = with_quota(keys_max=1)
    assert rig.put(b"s/a").ok
    assert is_refused(rig.put(b"s/b"))
    machine = rig.machine
    before = list(machine.applied_by_op)
    machine.flush_rows()
    run(machine.reload())
    assert (machine.applied_by_op, machine.quotas.refusals) == (before, 1)
    assert rig.put(b"t").ok
    assert is_refused(rig.put(b"s/b"))
    assert (machine.applied_by_op[PUT], machine.quotas.refusals) == (before[PUT] + 1, 2)


@pytest.mark.parametrize("seed", range(5))
def test_each_key_has_the_quotas_of_its_prefixes_in_any_order_of_changes(seed):
    randomness = random.Random(seed)
    keys = [bytes(key) for size in (1, 2, 3) for key in product(b"\0ab\xff", repeat=size)]
    rig = with_quota(keys_max=9, prefix=b"a")
    for step in range(60):
        prefix = randomness.choice(keys[: randomness.choice((4, 20, len(keys)))])
        rig.write(SET, prefix, 0, 0 if prefix in rig.machine.quotas.by_prefix else 9)
        if step == 30:
            rig.reload()
        table = rig.machine.quotas
        # The order decides which quota a refusal names, so it must be the same on all members (S15).
        found = [[quota.prefix for quota in table._above[bisect(table._bounds, key)]] for key in keys]
        assert found == [sorted(filter(key.startswith, table.by_prefix)) for key in keys]
    table.remove(list(table.by_prefix))
    assert (table._bounds, table._above) == ([], [()])


def test_a_change_of_quotas_touches_only_its_own_part_of_the_table():
    rig = with_quota(keys_max=9)
    for number in range(100):
        rig.write(SET, b"s/%d/" % number, 0, 9)
    table = rig.machine.quotas
    for keys_max in (9, 0):
        before = list(table._above)
        assert rig.write(SET, b"s/50x/", 0, keys_max).ok
        assert rig.put(b"s/50x/key").ok
        assert len({*map(id, table._above)} - {*map(id, before)}) <= 1


def test_a_quota_around_many_others_counts_as_work():
    rig = with_quota(keys_max=9)
    table = rig.machine.quotas
    for number in range(20):
        table.change(b"t/%d/" % number, 0, 9)
    table.budget.work = 0
    table.change(b"t/", 0, 9)
    assert table.budget.work == 10, "S39"
