"""The pages of the record of authors, and the ring that holds them."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from coord.disk import RealDisk
from coord.errors import DiskFullError
from coord.limits import AUTHORS_FILE_BYTES, AUTHORS_PAGE_BYTES, MIB
from coord.node.authors.file import AuthorFile, Boot, PageCopy
from coord.node.authors.page import Page, find
from coord.testing.sim.disk import SimDisk

ANN = ("write", "deploy[7]@web1", "ann", "10.0.0.7")
BOB = ("revoke", "größe\n", "", "::1")


def copy_of(page, count_before=0):
    return PageCopy(count_before, page.base, page.last, 0, bytes(page.data))


def page_of(base, *authors):
    page = Page(base)
    for before, author in enumerate(authors, base):
        assert page.add(before, before + 1, 0, author)
    return page


def opened(path, disk=None):
    file = AuthorFile(disk or RealDisk(), path)
    file.load()
    return file


def known(file, boot, revisions=range(1, 30)):
    return {revision: author for revision, _, author in file.search(boot, list(revisions))}


def test_a_page_finds_only_the_revisions_of_its_runs():
    page = Page(10**13)
    base = page.base
    assert page.add(base, base + 2, 0xFFFFFFFF, ANN)
    assert page.add(base + 4, base + 5, 7, BOB)
    assert page.add(base + 5, base + 6, 8, ANN)
    found = [(revision - base, *rest) for revision, *rest in find(bytes(page.data), base, range(base - 1, base + 9))]
    assert found == [(1, 0xFFFFFFFF, ANN), (2, 0xFFFFFFFF, ANN), (5, 7, BOB), (6, 8, ANN)]
    assert not page.add(base + 5, base + 6, 8, BOB), "a revision that comes again needs a page of its own"
    assert not page.add(base + 2**31 - 1, base + 2**31, 8, BOB)


def test_a_page_bounds_names_runs_and_itself():
    page = Page(0)
    assert page.add(0, 70_000, 0, ANN)
    assert [one[0] for one in find(bytes(page.data), 0, [4465, 4466, 70_000])] == [4466, 70_000]
    while page.add(page.last, page.last + 1, 0, ("write", *[f"{page.last}" + "🔑" * 9000] * 3)):
        pass
    assert AUTHORS_PAGE_BYTES - 4096 < len(page.data) <= AUTHORS_PAGE_BYTES
    ((_, _, author),) = find(bytes(page.data), 0, [70_001])
    assert author[1] == "70000" + "🔑" * 123


@pytest.mark.slow
def test_a_million_writes_of_a_hundred_programs_fit_and_then_the_oldest_go(tmp_path):
    authors = [("write", f"{number:03}" + "x" * 125, "a-team-of-the-shop", "10.100.100.100") for number in range(100)]
    file = opened(tmp_path / "authors")
    page = Page(0)
    count = 0
    for revision in range(1, 1_600_001):
        if not page.add(revision - 1, revision, revision, authors[revision % 100]):
            file.save(Boot(1), [copy_of(page, count)])
            count += 1
            page = page_of(revision - 1, authors[revision % 100])
        if revision in (1_000_000, 1_600_000):
            file.save(Boot(1), [copy_of(page, count)])
            asked = range(revision - 999_999, revision + 1, 333)
            assert known(opened(file.path), Boot(2, 1, revision), asked) == {one: authors[one % 100] for one in asked}
    assert known(file, Boot(1), [1, 100_000]) == {}
    assert 15 * MIB < file.path.stat().st_size <= 16 * MIB


def test_a_page_counts_only_for_the_boots_that_descend_from_it(tmp_path):
    path = tmp_path / "authors"
    opened(path).save(Boot(1), [copy_of(page_of(1, ANN, ANN, ANN, ANN))])
    # The data went back to revision 3 of the first boot, and later to the end of the first boot.
    opened(path).save(Boot(2, 1, 3), [copy_of(page_of(3, BOB, BOB, BOB))])
    file = opened(path)
    assert known(file, Boot(3, 2, 9)) == {2: ANN, 3: ANN, 4: BOB, 5: BOB, 6: BOB}
    assert known(file, Boot(3, 2, 2)) == {2: ANN}
    assert known(file, Boot(3, 1, 9)) == {2: ANN, 3: ANN, 4: ANN, 5: ANN}
    assert known(file, Boot(3, 77, 9)) == {}


def test_a_crash_loop_does_not_empty_the_ring(tmp_path):
    path = tmp_path / "authors"
    opened(path).save(Boot(1), [copy_of(page_of(1, ANN))])
    for nonce in range(2, 100):
        opened(path).save(Boot(nonce, nonce - 1, 2), [copy_of(Page(2))])
    assert known(opened(path), Boot(100, 99, 2)) == {2: ANN}
    assert path.stat().st_size <= 99 * 1024


def test_damage_costs_authors_and_never_changes_one(tmp_path):
    path = tmp_path / "authors"
    opened(path).save(Boot(1), [copy_of(page_of(1, ANN, BOB)), copy_of(page_of(3, BOB, ANN), 1)])
    whole = path.read_bytes()
    truth = {2: ANN, 3: BOB, 4: BOB, 5: ANN}
    counts = set()
    for at in (*range(200), *range(1024, len(whole))):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        found = known(opened(path), Boot(2, 1, 9))
        assert found.items() <= truth.items()
        counts.add(len(found))
    assert min(counts) == 2


def test_a_file_of_garbage_is_cut_to_size_and_used(tmp_path):
    path = tmp_path / "authors"
    path.write_bytes(random.Random(1).randbytes(MIB) * 17)
    opened(path).save(Boot(1), [copy_of(page_of(1, ANN))])
    assert known(opened(path), Boot(2, 1, 9)) == {2: ANN}
    assert path.stat().st_size == AUTHORS_FILE_BYTES


def test_a_file_that_somebody_removes_gets_the_open_page_again(tmp_path):
    file = opened(tmp_path / "authors")
    file.save(Boot(1), [copy_of(page_of(1, ANN))])
    file.path.unlink()
    assert known(file, Boot(1)) == {}
    file.save(Boot(1), [copy_of(page_of(1, ANN, BOB))])
    assert known(opened(file.path), Boot(2, 1, 9)) == {2: ANN, 3: BOB}


def test_a_full_disk_keeps_what_was_saved_and_the_rest_follows_later():
    disk = SimDisk()
    disk.make_directory(Path("/data"))
    file = opened(Path("/data/authors"), disk)
    file.save(Boot(1), [copy_of(page_of(1, ANN))])
    pages = [copy_of(page_of(1, ANN, *[BOB] * 999)), copy_of(page_of(1001, ANN), 1)]
    disk.fill(600)
    with pytest.raises(DiskFullError):
        file.save(Boot(1), pages)
    assert known(opened(file.path, disk), Boot(2, 1, 2000)) == {2: ANN}
    disk.capacity_bytes = None
    for _ in range(2):
        file.save(Boot(1), pages)
    assert known(opened(file.path, disk), Boot(2, 1, 2000), [2, 1001, 1002]) == {2: ANN, 1001: BOB, 1002: ANN}
