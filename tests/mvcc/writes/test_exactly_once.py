"""S17 and S18: registration, window, recorded answers and eviction. Planted bugs must be caught."""

from __future__ import annotations

from collections.abc import Callable
from hashlib import blake2b
from typing import Any

import pytest

from coord.codec import decode, encode
from coord.limits import ANSWER_BYTES_KEPT, CLIENT_WINDOW
from coord.mvcc.writes.exactly_once import ClientRecord, ClientTable, KeptWrite, digest
from coord.protocol.entries import NOTHING, Frame, WritesHeader, encode_writes
from tests.mvcc.rig import COMPACT, DELETE, PUT, REGISTER, TXN, Rig, frame


def numbered(number: int, value: bytes = b"v", key: bytes = b"k") -> list[Any]:
    return [number, PUT, None, [key, value]]


def unknown_client_is_refused() -> None:
    rig = Rig()
    (answer,) = rig.entry(numbered(1), client=77, low=1)
    assert not answer.ok
    assert answer.result[0] == "FailedPrecondition"
    assert answer.result[1].startswith("coord: this client id is not registered")
    assert rig.keys() == []


def evicted_client_is_refused() -> None:
    rig = Rig(max_clients=2)
    first = rig.register()
    second = rig.register()
    rig.entry(numbered(1), client=first, low=1)
    third = rig.register()  # now the second is the least recently used
    assert rig.entry(numbered(1, b"2"), client=second, low=1)[0].ok is False
    assert rig.entry(numbered(2, b"3"), client=first, low=1)[0].ok
    assert rig.entry(numbered(1, b"4"), client=third, low=1)[0].ok
    assert rig.get(b"k")[5] == b"4"


def retry_gets_its_answer_again() -> None:
    rig = Rig()
    client = rig.register()
    first = rig.entry(numbered(1), client=client, low=1)
    rig.put(b"other")
    assert rig.entry(numbered(1), client=client, low=1) == first
    rig.reload()
    assert rig.entry(numbered(1), client=client, low=1) == first
    assert rig.get(b"k")[3] == 1


def late_arrival_is_applied() -> None:
    """Numbers arrive in any order: 2 before 1 does not close 1."""
    rig = Rig()
    client = rig.register()
    assert rig.entry(numbered(2, b"2"), client=client, low=1)[0].ok
    assert rig.entry(numbered(1, b"1"), client=client, low=1)[0].ok
    assert rig.get(b"k")[5] == b"1"


def closed_number_is_never_applied() -> None:
    rig = Rig()
    client = rig.register()
    rig.entry(numbered(1), client=client, low=1)
    rig.entry(numbered(3), client=client, low=3)
    (answer,) = rig.entry(numbered(2, b"late"), client=client, low=1)
    assert answer.result == (
        "FailedPrecondition",
        "coord: the write's sequence number 2 is too old: the client has already closed all numbers below 3",
    )
    assert rig.get(b"k")[5] == b"v"


def resolved_items_are_not_in_the_digest() -> None:
    """A retry gets the first answer, even if its node resolves another lease id (S18)."""
    rig = Rig()
    client = rig.register()
    grant = [1, 5, None, [10, 0]]
    first = rig.entry(grant, client=client, low=1, resolved={0: (1, 500, 10)})
    again = rig.entry(grant, client=client, low=1, resolved={0: (1, 501, 20)})
    assert first == again
    assert dict(rig.machine.leases()) == {500: 10}


SCENARIOS = [
    unknown_client_is_refused,
    evicted_client_is_refused,
    retry_gets_its_answer_again,
    late_arrival_is_applied,
    closed_number_is_never_applied,
    resolved_items_are_not_in_the_digest,
]


@pytest.mark.parametrize("scenario", SCENARIOS, ids=lambda scenario: scenario.__name__)
def test_scenario(scenario: Callable[[], None]) -> None:
    scenario()


def test_planted_accepting_an_unknown_client_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = ClientTable.use

    def use(self: ClientTable, client: int, low: int, *others: Any) -> ClientRecord | None:
        if client not in self:
            self.register(client)
        return honest(self, client, low, *others)

    monkeypatch.setattr(ClientTable, "use", use)
    with pytest.raises(AssertionError):
        unknown_client_is_refused()


def test_planted_dedup_by_the_highest_sequence_number_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    honest = ClientRecord.lookup

    def lookup(self: ClientRecord, write: Any) -> Any:
        highest = max(self.answers, default=0)
        if write[0] <= highest:
            kept = self.answers[highest]
            assert isinstance(kept, KeptWrite)
            return kept.answer
        return honest(self, write)

    monkeypatch.setattr(ClientRecord, "lookup", lookup)
    monkeypatch.setattr(ClientRecord, "are_new", lambda self, first, end: False)
    with pytest.raises(AssertionError):
        late_arrival_is_applied()


def test_planted_forgetting_low_is_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClientRecord, "close_below", lambda self, low: None)
    with pytest.raises(AssertionError):
        closed_number_is_never_applied()


def test_planted_unpersisted_client_records_are_caught(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ClientTable, "take_dirty", lambda self: [])
    with pytest.raises(AssertionError):
        retry_gets_its_answer_again()


def test_a_reused_sequence_number_is_refused() -> None:
    rig = Rig()
    client = rig.register()
    rig.entry(numbered(1), client=client, low=1)
    for other in (
        numbered(1, b"other"),
        [1, PUT, [b"k", 2], [b"k", b"v"]],
        [1, DELETE, None, [b"k", b"v"]],
        [1, PUT, None, [b"k", b"v", 0]],
    ):
        (answer,) = rig.entry(other, client=client, low=1)
        assert answer.result == ("InvalidArgument", "coord: sequence number 1 was already used for a different write")
    assert rig.get(b"k")[3] == 1


def test_window_ends_at_low_plus_its_size() -> None:
    rig = Rig()
    client = rig.register()
    assert rig.entry(numbered(CLIENT_WINDOW), client=client, low=1)[0].ok
    (answer,) = rig.entry(numbered(CLIENT_WINDOW + 1), client=client, low=1)
    assert answer.result[0] == "ResourceExhausted"
    assert rig.entry(numbered(CLIENT_WINDOW + 1), client=client, low=2)[0].ok


def test_a_jump_of_low_closes_all_sequence_numbers_below_it() -> None:
    rig = Rig()
    client = rig.register()
    for number in range(1, 20):
        rig.entry(numbered(number), client=client, low=1)
    rig.entry(numbered(2**60), client=client, low=2**60)
    (row,) = rig.rows()["clients"].values()
    assert list(ClientRecord.from_row(row).answers) == [2**60]


def test_refusals_are_recorded() -> None:
    """A write that apply refused stays refused, even if the state would allow it now."""
    rig = Rig()
    client = rig.register()
    write = [1, PUT, None, [b"k", b"v", 5]]
    refused = rig.entry(write, client=client, low=1)
    assert refused[0].result[0] == "NotFound"
    rig.write(5, 10, 5)
    assert rig.entry(write, client=client, low=1) == refused


def test_a_refusal_of_the_proposer_is_recorded_but_never_wins_over_an_answer() -> None:
    rig = Rig()
    client = rig.register()
    resolved = {0: (0, ["ResourceExhausted", "etcdserver: mvcc: database space exceeded", []])}
    first = rig.entry(numbered(1), client=client, low=1)
    assert rig.entry(numbered(1), client=client, low=1, resolved=resolved) == first
    refused = rig.entry(numbered(2), client=client, low=1, resolved=resolved)
    assert refused[0].result == ("ResourceExhausted", "etcdserver: mvcc: database space exceeded")
    assert rig.entry(numbered(2), client=client, low=1) == refused


def test_a_repeated_physical_compaction_waits_for_the_rows_as_the_first_one_does() -> None:
    """A client may retry on another member, which may not have removed the rows yet either."""
    rig = Rig()
    client = rig.register()
    rig.put(b"k")
    for _ in range(2):
        rig.entry([1, COMPACT, None, [rig.machine.revision, True]], client=client, low=1)
        assert rig.last.physical == [0]


def test_large_answers_keep_revision_and_outcome() -> None:
    rig = Rig()
    client = rig.register()
    large = b"x" * (ANSWER_BYTES_KEPT + 1)
    rig.put(b"k", large)
    reads = [[20, [b"k"]]]
    for number, (compare, succeeded) in enumerate(((1, True), (9, False)), start=1):
        txn = [number, TXN, None, [[[0, 0, b"k", compare]], [*reads, [1, [b"a", b""]]], [*reads, [1, [b"a", b""]]]]]
        (answer,) = rig.entry(txn, client=client, low=1)
        assert answer.ok
        assert answer.result[0] is succeeded
        rig.entry(txn, client=client, low=1)
        revision, ok, payload = rig.last.answers[0]
        code, _, details = decode(payload[1:])
        assert (ok, code, details) == (False, "OutOfRange", ["AnswerGone", answer.revision, succeeded])
        assert revision == answer.revision


def test_sequence_numbers_and_client_ids_require_each_other() -> None:
    rig = Rig()
    assert rig.entry(numbered(1))[0].result == (
        "InvalidArgument",
        "coord: a write with a sequence number requires a client id: register the client first",
    )
    client = rig.register()
    (answer,) = rig.entry(numbered(0), client=client, low=0)
    assert answer.result == (
        "InvalidArgument",
        "coord: the sequence number of a registered client's write must be at least 1",
    )
    (answer,) = rig.entry(numbered(0), client=client + 1, low=0)
    assert answer.result[1].startswith("coord: this client id is not registered")
    assert rig.keys() == []


def test_a_stored_client_record_gives_the_same_answers() -> None:
    """This covers every kind of answer: a revision alone, a result and a refusal."""
    rig = Rig()
    client = rig.register()
    writes = [numbered(1), [2, DELETE, None, [b"k"]], [3, PUT, None, [b"k", b"v", 5]], numbered(7)]
    first = [rig.entry(write, client=client, low=1) for write in writes]
    rig.reload()
    assert [rig.entry(write, client=client, low=1) for write in writes] == first
    record = rig.machine._clients.use(client, 1, (rig.machine.applied_index, 0))
    assert record is not None
    assert ClientRecord.from_row(record.to_row()) == record


def test_a_busy_client_costs_one_row_a_flush() -> None:
    rig = Rig()
    client = rig.register()
    rig.machine.flush_rows()
    writes: list[bytes] = []
    rig.backend.put_row = lambda table, key, value: writes.append(key)  # type: ignore[method-assign]
    for number in range(1, 50):
        rig.entry(numbered(number), client=client, low=number)
    assert writes == []
    rig.machine.flush_rows()
    assert len(writes) == 2  # the client's row and the machine's


@pytest.mark.parametrize(
    "write", [[1, None, [b"key", b"value" * 100]], [1, [b"f", 3], [b"key", b""]], [2, None, [b"key", b"z", True]]]
)
def test_the_digest_is_over_the_deterministic_encoding(write: list[Any]) -> None:
    assert digest(*write) == blake2b(encode(write), digest_size=8).digest()


@pytest.mark.parametrize(
    "arguments",
    ["f7", "f0", "f8ff", "a1810102", "a1a1010203", "f97e00", "3bffffffffffffffff", "a1f7f6", "81a0", "64f09f9880"],
)
def test_whatever_a_client_sends_has_a_digest(arguments: str) -> None:
    """A refused write may share an entry with good ones, and its answer is recorded like theirs."""
    rig = Rig()
    client = rig.register()
    body = b"\x82\x84\x01\x01\xf6" + bytes.fromhex(arguments) + encode(numbered(2))
    entry = encode_writes(WritesHeader(7, 1, 128), [Frame(client, 1, "", NOTHING, body)])
    for _ in range(2):
        applied = rig.apply(entry)
        assert [ok for _, ok, _ in applied.answers] == [False, True]
    assert rig.get(b"k")[3] == 1
    rig.reload()


def test_eviction_order_survives_a_restart() -> None:
    rig = Rig(max_clients=3)
    other = Rig(max_clients=3)
    for each in (rig, other):
        clients_ = [each.register() for _ in range(3)]
        each.entry(numbered(1), client=clients_[0], low=1)
        if each is rig:
            each.reload()
        each.register()
    assert rig.rows() == other.rows()


def test_eviction_order_within_an_entry_survives_a_restart() -> None:
    """If the last frames of two clients share an entry, every member evicts the first of them first."""
    rig = Rig(max_clients=2)
    other = Rig(max_clients=2)
    for each in (rig, other):
        first = each.register()
        second = each.register()
        each.frames(frame(numbered(1), client=second, low=1), frame(numbered(1), client=first, low=1))
        if each is rig:
            each.reload()
        each.register()
        (answer,) = each.entry(numbered(2), client=first, low=1)
        assert answer.ok
    assert rig.rows() == other.rows()


@pytest.mark.parametrize("known", [1, 2])
def test_sequence_numbers_are_distinguished_across_the_frames_of_an_entry(known: int) -> None:
    """S18: a retry may be in the same entry as the first attempt."""
    rig = Rig()
    client = rig.register()
    other = rig.register()
    first = frame(numbered(1, b"a"), client=client, low=1)
    between = frame(numbered(1, b"b"), client=other, low=1)
    again = frame(numbered(1, b"a"), numbered(2, b"c"), client=client, low=known)
    answers = rig.frames(first, between, again)
    assert [answer.revision for answer in (*answers[:2], answers[3])] == [2, 3, 4]
    if known == 1:
        assert answers[2] == answers[0]
    else:
        assert answers[2].result == (
            "FailedPrecondition",
            "coord: the write's sequence number 1 is too old: the client has already closed all numbers below 2",
        )
    assert rig.machine.revision == 4


def test_registration_shares_no_entry() -> None:
    """S17: the proposer gives a registration its own entry. Even if it did not, no id would be given twice."""
    rig = Rig()
    register = frame([0, REGISTER, None, []])
    first, second = rig.frames(register, register)
    assert first.ok
    assert second.result == ("InvalidArgument", "coord: register must be alone in its entry")
    assert rig.register() == first.result + 1
