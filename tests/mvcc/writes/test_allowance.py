"""Which writes apply takes while the store is full (S16)."""

import pytest

from coord.limits import ALLOWANCE_WRITE_BYTES
from coord.protocol.entries import encode_version
from coord.protocol.features import ALLOWANCE
from simulators.model.store import Model
from tests.mvcc.rig import ALARM, ALL, DELETE, GRANT, PUT, TXN, Rig

NO_SPACE = ("ResourceExhausted", "etcdserver: mvcc: database space exceeded")
ITEM = bytes(50_000)
MOST = bytes(ALLOWANCE_WRITE_BYTES - len(b"k"))
FENCE = [b"owner", 3]
NEVER = [[0, 0, b"absent", 1]]


def txn(*success, compares=(), failure=()):
    return TXN, None, [list(compares), list(success), list(failure)]


TAKEN = {
    "a lease": (GRANT, None, [60, 2]),
    "a key with a lease": (PUT, None, [b"k", MOST, 1]),
    "a put with a fence": (PUT, FENCE, [b"k", b"v"]),
    "a transaction with a fence": (TXN, FENCE, [[], [[PUT, [b"k", MOST]]], []]),
    "a move": txn([PUT, [b"meti", ITEM]], [PUT, [b"k", MOST]], [DELETE, [b"item"]]),
    "a move out of a range": txn([DELETE, [b"i", b"j"]], [PUT, [b"k", ITEM]]),
    "a put in place": txn([PUT, [b"item", ITEM]], [PUT, [b"k", b"", 1]]),
    "a copy in place": txn([PUT, [b"item", b"", 0, False, True]], [PUT, [b"k", b"", 1]]),
    "a large put that does not run": txn([PUT, [b"k", ITEM]], compares=NEVER, failure=[[DELETE, [b"item"]]]),
    "a nested key with a lease": txn(compares=NEVER, failure=[[TXN, [[], [[PUT, [b"k", b"", 1]]], []]]]),
}
REFUSED = {
    "a put": (PUT, None, [b"k", b""]),
    "a put with lease 0": (PUT, None, [b"k", b"", 0, True]),
    "a put of a producer": txn([PUT, [b"k", b""]]),
    "a large key with a lease": (PUT, None, [b"k", MOST + b"!", 1]),
    "a large put with a fence": (PUT, FENCE, [b"k", ITEM]),
    "a move that adds too much": txn([PUT, [b"meti", ITEM]], [PUT, [b"k", MOST + b"!"]], [DELETE, [b"item"]]),
    "a move of nothing": txn([PUT, [b"k", ITEM]], [DELETE, [b"absent"]]),
    "a put where a key was": txn(
        [
            PUT,
            [b"gone", MOST],
        ],
        [DELETE, [b"absent"]],
    ),
}


def in_full_store(write, *, version=ALLOWANCE.since, is_numbered=True):
    """Return the answer, which is also the model's."""
    rig = Rig()
    model = Model()
    rig.apply(encode_version(version))
    for op, *arguments in (
        (GRANT, 60, 1),
        (PUT, b"item", ITEM),
        (PUT, b"owner", b"", 1),
        (PUT, b"gone", ITEM),
        (DELETE, b"gone"),
    ):
        assert rig.write(op, *arguments) == model.write(op, None, arguments)
    rig.write(ALARM, 1, 7, 1)
    model.version = version
    model.no_space = True
    client = model.register(rig.register()).result if is_numbered else 0
    before = rig.range(*ALL)
    numbered = [int(is_numbered), *write]
    (answer,) = rig.entry(numbered, client=client)
    assert [answer] == model.frame(client, 0, [numbered])
    assert answer.ok or rig.range(*ALL) == before
    return answer


@pytest.mark.parametrize("name", TAKEN)
def test_the_writes_of_workers_are_taken_from_version_4_but_not_from_clients_of_etcd(name):
    assert in_full_store(TAKEN[name]).ok
    assert in_full_store(TAKEN[name], version=3).result == NO_SPACE
    assert in_full_store(TAKEN[name], is_numbered=False).result == NO_SPACE


def test_the_check_of_a_move_pauses_and_reads_no_record(monkeypatch):
    rig = Rig()
    for key in (b"a", b"b"):
        rig.put(key, ITEM)
    writer = rig.machine._writer
    for old, new in ((b"a", b"c"), (b"b", b"d")):
        writer.delete(old)
        writer.put(new, ITEM)
    monkeypatch.setattr("coord.mvcc.slicing.SLICE_WORK", 1)
    rig.backend.records.clear()
    assert len(list(writer.adds_more(0))) == 4


@pytest.mark.parametrize("name", REFUSED)
def test_writes_that_add_data_are_refused(name):
    assert in_full_store(REFUSED[name]).result == NO_SPACE
