"""The newest writes to an interval, as the client merges them from the pages of a state machine."""

from __future__ import annotations

import random
from collections import Counter

import pytest
from attrs import evolve

from coord.client.admin.writes import Query, newest_writes
from coord.client.steps import Reply
from coord.codec import decode
from coord.errors import InvalidArgument, OutOfRange
from coord.mvcc import slicing
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.records import decode_record
from coord.mvcc.revisions import newest_writes as search
from coord.protocol.entries import WritesHeader, encode_version, encode_writes
from tests.mvcc.rig import COMPACT, DELETE, GRANT, PUT, Rig, frame, run


def read(rig, query):
    steps = newest_writes(query)
    reply = None
    while True:
        try:
            request = steps.send(reply).request
        except StopIteration as stop:
            return stop.value
        wire = decode(run(search.newest_writes(rig.machine, *request.arguments)))
        reply = Reply(request.parse(None, wire), True)


def all_pages(rig, query):
    pages = [read(rig, query)]
    while pages[-1].older:
        pages.append(read(rig, evolve(query, until=pages[-1].older)))
    assert all(len(page.writes) <= query.limit for page in pages)
    assert all(page.writes for page in pages[:-1]) or search._TRIAL_SHARE >= 1 / 2
    return [write for page in pages for write in page.writes]


@pytest.mark.parametrize("seed", range(36))
def test_the_pages_have_every_write_to_the_interval_and_no_other(seed, monkeypatch):
    randomness = random.Random(seed)
    monkeypatch.setattr(slicing, "SLICE_WORK", randomness.choice((2, 5, 1000)))
    monkeypatch.setattr(search, "WRITES_PAGE_KEYS", (2, 7, 1000)[seed % 3])
    monkeypatch.setattr(search, "_TRIAL_SHARE", randomness.choice((0, 1)))
    monkeypatch.setattr(search, "PAST_PAGE_ITEMS", randomness.choice((7, 1000)))
    monkeypatch.setattr(search, "PAST_PAGE_BYTES", randomness.choice((200, 1 << 20)))
    rig = Rig()
    keys = [b"%c/%d" % (folder, number) for folder in b"abc" for number in range(8)]
    for _ in range(60):
        if randomness.random() < 0.1:
            rig.write(DELETE, *sorted(randomness.sample(keys, 2)))
        else:
            some = randomness.sample(keys, randomness.choice((1, 1, 6)))
            rig.txn([], [[PUT, [key, b"v"]] if randomness.random() < 0.7 else [DELETE, [key]] for key in some])
    after = randomness.choice((0, 20))
    expected = []
    for revision, events in rig.machine.history(after + 1, rig.machine.revision):
        inside = sorted((key, bool(decode_record(record)[3])) for key, _, record, _ in events if key[:2] == b"b/")
        puts = sum(is_put for _, is_put in inside)
        expected[:0] = [(revision, puts, len(inside) - puts, inside)] if inside else []
    writes = all_pages(rig, Query(b"b/", b"b0", after, limit=randomness.choice((1, 7, 1000)), keys_max=10))
    found = [
        (write.revision, write.puts, write.deletes, [(one.key, one.after is not None) for one in write.keys])
        for write in writes
    ]
    assert found == expected


def test_a_write_has_the_version_before_it_and_a_value_only_if_it_is_alone():
    rig = Rig()
    rig.write(GRANT, 60, 7)
    rig.txn([], [[PUT, [key, b"old", 7]] for key in (b"a", b"b", b"c")])
    rig.put(b"a", b"new")
    rig.write(DELETE, b"b")
    deleted, changed, added = read(rig, Query(b"a", b"z", keys_max=2, with_values=True)).writes
    assert (added.puts, [(one.before, one.after.value) for one in added.keys]) == (3, [(None, b"")] * 2)
    assert (changed.keys[0].before.value, changed.keys[0].after.value) == (b"", b"new")
    assert (deleted.keys[0].before.lease, deleted.keys[0].before.create_revision, deleted.keys[0].after) == (7, 2, None)
    assert [write.keys[0].after.value for write in read(rig, Query(b"a")).writes] == [b"", b""]


def test_a_compaction_leaves_the_writes_of_the_values_that_it_keeps(monkeypatch):
    monkeypatch.setattr(slicing, "SLICE_WORK", 2)
    rig = Rig()
    for key in (b"kept", b"gone", b"again", b"again"):
        rig.put(key)
    rig.write(DELETE, b"gone")
    rig.put(b"last")
    # One search begins before the compaction, and goes on after its records are removed.
    steps = search.newest_writes(rig.machine, b"a", b"z")
    for _ in range(3):
        next(steps)
    rig.write(COMPACT, 7)
    before_removal = read(rig, Query(b"a", b"z"))
    for positions in rig.machine.compaction_steps():
        rig.backend.remove(positions)
    assert [write[0] for write in decode(run(steps))[0]] == [7, 5, 2]
    assert read(rig, Query(b"a", b"z")) == before_removal
    assert [(write.revision, write.keys[0].before) for write in before_removal.writes] == [
        (7, None),
        (5, None),
        (2, None),
    ]
    assert before_removal.compact_revision == 7


def test_a_search_works_in_slices_and_a_page_ends_after_some(monkeypatch):
    monkeypatch.setattr(slicing, "SLICE_WORK", 10)
    monkeypatch.setattr(search, "WRITES_PAGE_KEYS", 100)
    rig = Rig()
    rig.entry(*([0, PUT, None, [b"k%04d" % number, b""]] for number in range(1000)))
    rig.write(DELETE, b"k", b"l")
    assert 55 <= len(list(search.newest_writes(rig.machine, b"k", b"l", 0, 0, 1))) < 60
    assert decode(run(search.newest_writes(rig.machine, b"k", b"l", 0, 0, 1)))[3] == b"k0099\0"
    # Keys that have not changed since `after` are work too.
    assert len(list(search.newest_writes(rig.machine, b"k", b"k0100", rig.machine.revision))) == 2
    (write,) = read(rig, Query(b"k", b"l", limit=1, keys_max=3)).writes
    assert (write.deletes, len(write.keys)) == (1000, 3)


@pytest.fixture
def work(monkeypatch):
    """Counts the keys that are scanned, those whose positions are read, and the records that are read backwards."""
    counts = Counter()

    def counting(owner, name, size):
        original = getattr(owner, name)

        def counted(*arguments):
            counts[name] += size(result := original(*arguments))
            return result

        monkeypatch.setattr(owner, name, counted)

    counting(KeyIndex, "stored_keys", len)
    counting(KeyIndex, "positions_kept", lambda _: 1)
    counting(search, "decode_trusted", lambda _: 1)
    monkeypatch.setattr(search, "PAST_PAGE_ITEMS", 10)
    monkeypatch.setattr(slicing, "SLICE_WORK", 20)
    return counts


def put_all(rig, numbers, others=0):
    """Put `k/NUMBER` for each number, each followed by `others` puts to another prefix."""
    keys = [key for number in numbers for key in (b"k/%04d" % number, *[b"other"] * others)]
    rig.entry(*([0, PUT, None, [key, b""]] for key in keys))


@pytest.mark.parametrize("others", [0, 19])
@pytest.mark.parametrize("numbers", [range(300), [7 * one % 100 for one in range(300)]], ids=["once", "thrice"])
def test_a_long_listing_scans_its_keys_once(numbers, others, work):
    rig = Rig()
    put_all(rig, numbers, others)
    assert len(all_pages(rig, Query(b"k/", b"k0"))) == 300
    assert (work["stored_keys"], work["decode_trusted"]) == (len(set(numbers)), 0)
    assert work["positions_kept"] <= 3 * 300
    assert not rig.machine.index.listings


def test_only_the_keys_with_writes_between_the_two_revisions_are_candidates():
    rig = Rig()
    put_all(rig, [0, 1, 2, 3, 1])
    keys = rig.keys()
    assert rig.machine.index.written_around(keys, 2, 4) == [(6, keys[1]), (4, keys[2])]


def test_a_listing_goes_on_after_writes_and_a_compaction(work):
    rig = Rig()
    put_all(rig, [*range(30), *range(0, 30, 2)])
    rig.write(DELETE, b"k/0001")
    rest = Query(b"k/", b"k0", until=read(rig, Query(b"k/", b"k0")).older)
    put_all(rig, range(20, 40))
    rig.write(COMPACT, 50)
    rig.compact_physically()
    continued = all_pages(rig, rest)
    assert work["stored_keys"] == 30
    assert continued == all_pages(rig, rest) != []


def test_a_node_keeps_the_keys_of_few_listings_and_only_after_full_pages(work):
    rig = Rig()
    put_all(rig, range(30))
    read(rig, Query(b"k/", b"k0", limit=9))
    assert not rig.machine.index.listings
    for after in range(4):
        read(rig, Query(b"k/", b"k0", after))
    assert [after for _, _, after, _ in rig.machine.index.listings] == [2, 3]


@pytest.mark.parametrize("others", [0, 4, 19])
def test_a_range_too_wide_to_keep_is_read_backwards(others, work, monkeypatch):
    monkeypatch.setattr(search, "WRITES_PAGE_KEYS", 320)
    monkeypatch.setattr(search, "_TRIAL_SHARE", 1 / 8)
    rig = Rig()
    put_all(rig, range(400), others)
    rig.put(b"k/last")
    assert len(all_pages(rig, Query(b"k/", b"k0"))) == 401
    assert work["stored_keys"] <= 401
    assert work["decode_trusted"] <= 2 * rig.machine.revision
    assert not rig.machine.index.listings


def test_a_wide_and_quiet_range_in_a_busy_store_is_scanned(work, monkeypatch):
    monkeypatch.setattr(search, "WRITES_PAGE_KEYS", 320)
    rig = Rig()
    put_all(rig, range(400))
    since = rig.machine.revision
    put_all(rig, [0], others=2000)
    assert len(all_pages(rig, Query(b"k/", b"k0", since))) == 1
    assert work["decode_trusted"] < 20


@pytest.fixture
def wide(work, monkeypatch):
    """A store whose range `k/` is too wide to keep, so that a search first reads backwards."""
    monkeypatch.setattr(search, "WRITES_PAGE_KEYS", 320)
    monkeypatch.setattr(search, "PAST_PAGE_ITEMS", 100)
    monkeypatch.setattr(search, "_TRIAL_SHARE", 1 / 8)
    rig = Rig()
    put_all(rig, range(400))
    return rig


@pytest.mark.parametrize("end", [b"k0", b"\0"])
def test_reading_backwards_finds_the_newest_writes_up_to_the_edges_of_the_range(end, wide, work):
    randomness = random.Random(0)
    keys = [b"k", b"k/", b"k0", *(b"k/%04d" % number for number in range(9))]
    written = list(enumerate(randomness.choices(keys, k=80), wide.machine.revision + 1))
    wide.entry(*([0, PUT, None, [key, b""]] for _, key in written))
    expected = [(revision, key) for revision, key in written[::-1] if key not in (b"k", end)]
    for limit in range(1, 30):
        page = read(wide, Query(b"k/", end, limit=limit))
        assert [(write.revision, write.keys[0].key) for write in page.writes] == expected[:limit]
        assert page.older == expected[limit][0]
    assert not work["stored_keys"]


def test_reading_backwards_stops_at_the_oldest_revision_or_within_a_slice_of_a_full_page(wide, work):
    assert len(read(wide, Query(b"k/", b"k0", wide.machine.revision - 20, limit=100)).writes) == 20
    assert work.pop("decode_trusted") == 20
    assert len(read(wide, Query(b"k/", b"k0", limit=64)).writes) == 64
    assert work["decode_trusted"] <= 64 + slicing.SLICE_WORK


def test_only_one_key_beyond_the_page_is_read(wide, work):
    wide.txn([], [[PUT, [b"k/%04d" % number, b""]] for number in range(30)])
    put_all(wide, range(100, 120))
    newest = wide.machine.revision
    for limit in range(1, 21):
        work.clear()
        page = read(wide, Query(b"k/", b"k0", limit=limit))
        assert [write.revision for write in page.writes] == list(range(newest, newest - limit, -1))
        assert work["positions_kept"] == limit + 1


def test_reading_backwards_begins_with_the_newest_key_of_a_span(wide, work):
    put_all(wide, range(6))
    wide.entry(*[[0, PUT, None, [b"other", b""]]] * 7)
    page = read(wide, Query(b"k/", b"k0", limit=1))
    assert [write.keys[0].key for write in page.writes] == [b"k/0005"]
    assert (page.older, work["positions_kept"]) == (page.writes[0].revision - 1, 2)


def test_reading_backwards_goes_on_after_a_revision_that_fills_a_slice(wide):
    wide.txn([], [[PUT, [b"k/%04d" % number, b""]] for number in range(30)])
    assert [write.puts for write in read(wide, Query(b"k/", b"k0", limit=3)).writes] == [30, 1, 1]


def test_reading_backwards_crosses_compacted_revisions_in_few_steps(wide, work):
    put_all(wide, [0], others=1000)
    wide.write(COMPACT, wide.machine.revision)
    wide.compact_physically()
    assert len(read(wide, Query(b"k/", b"k0", wide.machine.revision - 1001, limit=1)).writes) == 1
    assert not work["stored_keys"]


@pytest.mark.parametrize(
    ("keys", "others", "value_bytes", "is_scanned"),
    [(1, 30, 0, False), (5, 100, 0, False), (1, 100, 0, True), (1, 9, 10_240, True)],
    ids=["many writes of one key", "few writes of many keys", "few writes", "large values between the writes"],
)
def test_reading_backwards_goes_on_while_it_is_cheaper_than_a_scan(keys, others, value_bytes, is_scanned, wide, work):
    for _ in range(12):
        wide.entry(*[[0, PUT, None, [b"other", bytes(value_bytes)]]] * others)
        wide.txn([], [[PUT, [b"k/%04d" % number, b""]] for number in range(keys)])
    page = read(wide, Query(b"k/", b"k0", limit=10))
    assert (page.writes[0].revision, page.writes[0].puts) == (wide.machine.revision, keys)
    assert bool(work["stored_keys"]) == is_scanned


def test_a_range_that_outgrows_one_response_during_its_scan_is_not_kept(work, monkeypatch):
    monkeypatch.setattr(search, "WRITES_PAGE_KEYS", 100)
    rig = Rig()
    put_all(rig, range(0, 200, 2))
    steps = search.newest_writes(rig.machine, b"k/", b"k0")
    next(steps)
    put_all(rig, range(1, 200, 2))
    assert decode(run(steps))[3]
    assert not rig.machine.index.listings


def test_keeping_the_keys_of_a_listing_works_in_slices(work, monkeypatch):
    rig = Rig()
    rig.txn([], [[PUT, [b"k/%04d" % number, b""]] for number in range(100)])
    put_all(rig, [0] * 9)
    rig.txn([], [[PUT, [b"k/%04d" % number, b""]] for number in range(100)])
    with_keeping = len(list(search.newest_writes(rig.machine, b"k/", b"k0", 0, 0, 10)))
    assert rig.machine.index.listings
    monkeypatch.setattr(search, "PAST_PAGE_ITEMS", 11)
    assert with_keeping - len(list(search.newest_writes(rig.machine, b"k/", b"k0", 0, 0, 10))) in (5, 6)


def test_a_node_bounds_its_page_by_the_limit_and_by_the_size_of_keys(monkeypatch):
    rig = Rig()
    rig.apply(encode_version(3))
    rig.txn([], [[PUT, [b"k%d" % number + bytes(100), b""]] for number in range(9)])
    rig.apply(encode_writes(WritesHeader(7, 1, 128, 5000), [frame([0, PUT, None, [b"k", b"v"]])]))
    rows, _, older, _, _ = decode(run(search.newest_writes(rig.machine, b"k", b"l", 0, 0, 1)))
    assert (len(rows), older) == (1, 2)
    monkeypatch.setattr(search, "PAST_PAGE_BYTES", 150)
    newer, large = read(rig, Query(b"k", b"l", keys_max=9)).writes
    assert (newer.time_ms, large.time_ms, large.puts, len(large.keys)) == (5000, None, 9, 3)
    assert [rig.machine.times.newest_second(revision) for revision in (3, 4)] == [5, 0]


def test_an_empty_key_and_a_future_revision_are_refused():
    with pytest.raises(InvalidArgument):
        read(Rig(), Query(b""))
    with pytest.raises(OutOfRange):
        read(Rig(), Query(b"k", until=2))


def test_a_page_below_the_compacted_revision_counts_no_compacted_put():
    rig = Rig()
    rig.txn([], [[PUT, [key, b""]] for key in (b"again", b"kept")])
    rig.put(b"again")
    rig.write(COMPACT, 3)
    assert [write.puts for write in read(rig, Query(b"a", b"z", until=2)).writes] == [1]
