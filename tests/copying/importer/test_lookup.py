"""An import compares many keys by ranges, and a few or scattered ones by gets."""

from random import Random
from types import SimpleNamespace

import pytest

from coord.client.work_keys.catalog import Catalog
from coord.command_base.progress import Phase
from coord.copying.importer import keys as importer
from coord.copying.importer.lookup import read_keys
from coord.errors import DeadlineExceeded, PermissionDenied, ResourceExhausted
from coord.types import KeyValue

STORED = [b"k/%05d" % number for number in range(20_000)]


def pair(key):
    return KeyValue(key, 1, 1, 1, 0, b"value")


class Store:
    """Stands for a client, and counts what it reads."""

    def __init__(self, page_error=None, gets_max=128, gets_error=ResourceExhausted):
        self.page_error, self.gets_max, self.gets_error = page_error, gets_max, gets_error
        self.stored = set(STORED)
        self.pages = self.paged = self.gets = 0

    def _page(self, start, options, _timeout):
        self.pages += 1
        if self.page_error:
            raise self.page_error("no")
        found = [key for key in STORED if start <= key < options["range_end"]]
        kvs = [pair(key) for key in found[: options["limit"]]]
        self.paged += len(kvs)
        return SimpleNamespace(kvs=kvs, more=len(kvs) < len(found))

    def txn(self, then):
        if len(then) > self.gets_max:
            raise self.gets_error("too large")
        self.gets += len(then)
        asked = [get.arguments[0] for get in then]
        return SimpleNamespace(responses=[SimpleNamespace(kvs=[pair(key)] * (key in self.stored)) for key in asked])


def read(store, keys):
    phase = Phase("Comparing keys")
    assert sorted(one.key for one in read_keys(store, keys, phase)) == sorted(store.stored.intersection(keys))
    assert phase.done == len(set(keys))
    return store


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(10))
def test_each_wanted_key_that_exists_is_found_once(seed):
    random = Random(seed)
    keys = []
    for start in range(0, len(STORED), 4000):
        keys += random.sample(STORED[start : start + 4000], random.choice([0, 10, 400, 2000, 4000]))
    keys += [key + b"?" for key in random.sample(STORED, 300)] + [b"a", b"z"]
    random.shuffle(keys)
    read(Store(), keys)


def test_keys_that_lie_together_need_no_gets():
    store = read(Store(), STORED[::-1])
    assert (store.pages, store.paged, store.gets) == (10, 20_000, 0)


def test_a_few_keys_of_a_large_store_are_read_alone():
    store = read(Store(), STORED[::100])
    assert (store.pages, store.gets) == (0, 200)


def test_scattered_keys_waste_only_one_page():
    store = read(Store(), STORED[::10])
    assert (store.pages, store.gets) == (1, 1800)


def test_scattered_keys_after_close_ones_waste_only_one_page():
    assert read(Store(), STORED[:2000] + STORED[2000::10]).pages == 2


def test_new_keys_need_only_one_page():
    store = read(Store(), [b"new/" + key for key in STORED])
    assert (store.pages, store.gets) == (1, 0)


def test_ranges_resume_after_scattered_keys():
    store = read(Store(), STORED[:4000:100] + STORED[4000:])
    assert store.gets == 4020  # and the last 20, which are too few for a page


@pytest.mark.parametrize("error", [PermissionDenied, ResourceExhausted, DeadlineExceeded])
def test_a_refused_range_is_not_asked_for_again(error):
    store = read(Store(error), STORED[:5000])
    assert (store.pages, store.gets) == (1, 5000)


@pytest.mark.parametrize("error", [ResourceExhausted, DeadlineExceeded])
def test_values_that_are_too_large_for_one_answer_are_read_singly(error):
    read(Store(gets_max=1, gets_error=error), STORED[:40])
    with pytest.raises(error):
        read(Store(gets_max=0, gets_error=error), STORED[:40])


@pytest.mark.parametrize(("existing", "gets"), [(None, 3), ({STORED[0], STORED[1]}, 2)])
def test_only_keys_that_exist_are_read_and_a_new_lease_is_a_change(existing, gets):
    items = [(STORED[0], b"value", 0), (STORED[1], b"value", 7), (b"lock/8", b"", 8)]
    leases = importer.LeaseGranter(None, int, living={8})
    result = importer.import_keys(store := Store(), None, items, True, Catalog(), leases, existing)
    assert (result.same, result.changes, result.left_out, store.gets) == (1, 1, 1, gets)


def test_a_large_source_is_compared_in_portions(monkeypatch):
    monkeypatch.setattr(importer, "_COMPARED_BYTES", 1000 * (256 + 7 + 5))
    items = [(key, b"other" if key.endswith(b"0") else b"value", 0) for key in STORED[:2500]]
    result = importer.import_keys(store := Store(), None, iter(items), True, Catalog())
    assert (result.keys, result.same, result.changes, store.pages) == (2500, 2250, 250, 3)
    assert list(map(len, importer._portions(items))) == [1000, 1000, 500]
