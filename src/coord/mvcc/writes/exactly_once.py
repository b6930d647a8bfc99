"""Exactly-once writes: recognizes retried writes of registered clients (S17, S18; thesis §6.3).

Only apply decides whether a write is a retry. A client numbers its writes, and sends `low`, the lowest sequence number
for which it still awaits an answer. Its record holds the highest `low` received and, for each number from there on, a
digest of the write and the answer. A retry gets that answer again.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from hashlib import blake2b
from struct import Struct
from typing import Any, Final

from attrs import define, field

from coord.codec import NULL, bytes_head, decode_trusted, encode
from coord.errors import (
    AnswerGone,
    ApiError,
    ClientExpired,
    InvalidArgument,
    SequenceAhead,
    SequenceClosed,
    SequenceReused,
)
from coord.limits import ANSWER_BYTES_KEPT, CLIENT_RECORDS_MAX, CLIENT_WINDOW
from coord.mvcc.apply_result import Answer, PutRun
from coord.protocol.ops import Op
from coord.protocol.write_batches import Write

Kept = tuple[bytes, Answer]
"""`(digest, answer)` of a write."""

GONE_TEXT: Final = "coord: the write was applied; its answer was too large to keep"
"""Do not reword this. It is stored in the answers that are kept for retries, and `node/writes/audit.py` compares it."""
_HASHER: Final = blake2b(digest_size=8)
"""An empty hasher to copy, because copying takes two thirds of the time of constructing a new one."""
_TRUE: Final = 0xF5
_PUT: Final = int(Op.PUT)
_DONE: Final = Struct(">QQ8s")
"""The compact stored form of a successful write without a result, such as a put: sequence number, revision and
digest."""
_PUT_HEAD: Final = b"\x83\x01\xf6\x82"
"""The CBOR that starts `[op, guard, [key, value]]` for a plain put: op 1, no guard, and the head of a two-item
array."""


def digest(op: int, guard: Any, arguments: Any) -> bytes:
    """Return an 8-byte hash of the deterministic encoding of a write, as the client sent it.

    It covers nothing that the proposing node filled in, such as a lease id, so a retry through another node has the
    same digest (S18).
    """
    if op == _PUT and guard is None and type(op) is int and type(arguments) is list and len(arguments) == 2:
        key, value = arguments
        if type(key) is bytes and type(value) is bytes:
            return _put_digest(key, value)
    hasher = _HASHER.copy()
    hasher.update(encode([op, guard, arguments]))
    return hasher.digest()


def _put_digest(key: bytes, value: bytes) -> bytes:
    """Return the digest of a plain put. Joining its parts takes a third of the time of encoding it."""
    hasher = _HASHER.copy()
    hasher.update(b"".join((_PUT_HEAD, bytes_head(len(key)), key, bytes_head(len(value)), value)))
    return hasher.digest()


def error_answer(revision: int, error: ApiError) -> Answer:
    """Return the answer for an error."""
    return revision, False, NULL + encode(error._to_wire())


def answer_gone(revision: int, *, succeeded: bool) -> Answer:
    """Return the answer for a write that was applied, and whose result is not kept."""
    return error_answer(revision, AnswerGone(GONE_TEXT, revision, succeeded))


def client_expired() -> ApiError:
    """Return the error for a write from a client id that is not registered, or whose registration was evicted (S17)."""
    return ClientExpired(
        "coord: this client id is not registered, or the cluster has dropped its registration: register again"
    )


@define
class KeptPuts:
    """The answers to one client's puts, kept for its retries. The puts were applied as part of the batch `run`.

    That batch may include other clients' puts.
    """

    number: int
    """An offset: the client's put with sequence number `n` is at position `n - number` in `run`."""
    run: PutRun

    def kept(self, number: int) -> Kept:
        """Return the digest and the answer of the put with the sequence number `number`."""
        run = self.run
        place = number - self.number
        return _put_digest(run.keys[place], run.values[place]), (run.first + place, True, NULL)


@define
class KeptWrite:
    """The recorded answer of a write that was applied on its own. Its digest is computed only on demand."""

    write: Write
    answer: Answer

    def kept(self, number: int) -> Kept:
        """Return the write's digest and its answer."""
        return digest(*self.write[1:]), self.answer


@define
class ClientRecord:
    """What the cluster remembers about one client, in order to recognize its retries.

    `used` is the log index, and the position within that entry, of the client's last frame. It determines the eviction
    order.
    """

    used: tuple[int, int]
    low: int = 0
    answers: dict[int, Kept | KeptPuts | KeptWrite] = field(factory=dict)
    """The recorded answers, by sequence number. Digests are computed lazily, when the record is stored, because most
    answers are dropped before then."""
    owner: str = ""
    """The user that registered the client, if authentication was enabled then. Nobody else gets its answers."""

    def close_below(self, low: int) -> None:
        """Raise `low`, the lowest open sequence number, and drop the answers below it. Nothing else does (S18)."""
        old = self.low
        answers = self.answers
        if low <= old:
            return
        self.low = low
        if low - old < CLIENT_WINDOW:
            for number in range(old, low):
                answers.pop(number, None)
        else:
            for number in [number for number in answers if number < low]:
                del answers[number]

    def lookup(self, write: Write) -> Answer | ApiError | None:
        """Return the recorded answer of a retry, an error for an invalid sequence number, or None for a new write."""
        number = write[0]
        if not number:
            return InvalidArgument("coord: the sequence number of a registered client's write must be at least 1")
        if number < self.low:
            return SequenceClosed(
                f"coord: the write's sequence number {number} is too old: the client has already closed all numbers "
                f"below {self.low}"
            )
        kept = self.answers.get(number)
        if kept is not None:
            write_digest, answer = _kept(number, kept)
            if write_digest != digest(*write[1:]):
                return SequenceReused(f"coord: sequence number {number} was already used for a different write")
            return answer
        if number >= self.low + CLIENT_WINDOW:
            return SequenceAhead(
                f"coord: the write's sequence number {number} is too far ahead: it must be less than {CLIENT_WINDOW} "
                f"above the client's lowest unanswered number, {self.low}"
            )
        return None

    def keep(self, write: Write, answer: Answer, *, is_txn: bool, is_large: bool) -> None:
        """Record the answer to a write. If it is too large, only its revision and outcome are kept.

        With `is_large`, the digest is computed immediately, because keeping the write until later would take too much
        memory.
        """
        revision, ok, payload = answer
        if len(payload) > ANSWER_BYTES_KEPT:
            # The first item of a transaction's result says whether it succeeded.
            answer = answer_gone(revision, succeeded=ok and (not is_txn or payload[1] == _TRUE))
        self.answers[write[0]] = (digest(*write[1:]), answer) if is_large else KeptWrite(write, answer)

    def are_new(self, first: int, end: int) -> bool:
        """Return True if all sequence numbers of `[first, end)` are new and may be used."""
        is_open = first >= max(self.low, 1) and end <= self.low + CLIENT_WINDOW
        return is_open and self.answers.keys().isdisjoint(range(first, end))

    def keep_puts(self, number: int, run: PutRun, start: int, end: int) -> None:
        """Record the answers to the puts `[start, end)` of a batch. The first has the sequence number `number`."""
        kept = KeptPuts(number - start, run)
        answers = self.answers
        # A plain loop takes half the time of `dict.update` here.
        for known in range(number, number + end - start):
            answers[known] = kept

    def to_row(self) -> bytes:
        """Encode this client's record, with the answers kept for its retries, for storage.

        As a side effect, the copies of its writes that were kept in memory are replaced by their digests.
        """
        answers = self.answers
        pack = _DONE.pack
        done = []
        others = []
        for number in sorted(answers):
            answers[number] = write_digest, answer = _kept(number, answers[number])
            revision, ok, payload = answer
            if ok and payload == NULL:
                done.append(pack(number, revision, write_digest))
            else:
                others.append([number, write_digest, *answer])
        row = [*self.used, self.low, others, b"".join(done)]
        # Append the owner only if there is one, because the first release has no users and cannot read that field.
        return encode([*row, self.owner] if self.owner else row)

    @staticmethod
    def from_row(row: bytes) -> ClientRecord:
        """Return the record that `to_row` stored."""
        index, position, low, others, done, *owner = decode_trusted(row)
        answers: dict[int, Kept | KeptPuts | KeptWrite] = {item[0]: (item[1], tuple(item[2:])) for item in others}
        for number, revision, write_digest in _DONE.iter_unpack(done):
            answers[number] = (write_digest, (revision, True, NULL))
        return ClientRecord((index, position), low, answers, *owner)


def _kept(number: int, kept: Kept | KeptPuts | KeptWrite) -> Kept:
    return kept if isinstance(kept, tuple) else kept.kept(number)


class ClientTable:
    """All client records, in the order of their last use. The least recently used one is dropped first (S17)."""

    __slots__ = ("_dirty", "_records", "maximum")

    def __init__(self) -> None:
        self._records: OrderedDict[int, ClientRecord] = OrderedDict()
        self._dirty: dict[int, None] = {}
        self.maximum = CLIENT_RECORDS_MAX

    def __len__(self) -> int:
        return len(self._records)

    def __contains__(self, client: int) -> bool:
        return client in self._records

    def __iter__(self) -> Any:
        return iter(self._records)

    def has_answer(self, client: int, number: int) -> bool:
        """Return True if the answer to a client's write with this sequence number is recorded."""
        return client in self._records and number in self._records[client].answers

    def register(self, client: int, owner: str = "") -> None:
        """Register a new client for retry detection. If the table is full, evict the least recently used client."""
        self._records[client] = ClientRecord((client, 0), owner=owner)
        self._dirty[client] = None
        while len(self._records) > self.maximum:
            evicted, _ = self._records.popitem(last=False)
            self._dirty[evicted] = None

    def clear_owners(self) -> None:
        """Forget which user owns each client, for a downgrade to a release without users."""
        for client, record in self._records.items():
            if record.owner:
                record.owner = ""
                self._dirty[client] = None

    def use(self, client: int, low: int, place: tuple[int, int], user: str = "") -> ClientRecord | None:
        """Return a client's record for retry detection, after marking it as recently used.

        `place` is the log index, and the position within that entry, of the client's current writes. The answers to
        sequence numbers below `low` are dropped, because the client no longer awaits them. Return None if the client is
        not registered, or belongs to another user.
        """
        record = self._records.get(client)
        if record is not None and record.owner and record.owner != user:
            return None
        if record is not None:
            self._records.move_to_end(client)
            self._dirty[client] = None
            record.used = place
            record.close_below(low)
        return record

    def load(self, rows: list[tuple[int, bytes]]) -> None:
        """Load the stored records."""
        records = [(client, ClientRecord.from_row(row)) for client, row in rows]
        records.sort(key=lambda item: item[1].used)
        self._records = OrderedDict(records)

    def copy(self) -> Iterable[tuple[int, int, int, int, int]]:
        """Return `(client, index, position, low, answer count)` of each record, for the hash check.

        `index` and `position` locate the client's last frame. The answers themselves are left out, because most never
        get a digest.
        """
        records = self._records.values()
        used = [record.used for record in records]
        lows = [record.low for record in records]
        counts = [len(record.answers) for record in records]
        return (
            (client, index, place, low, count)
            for client, (index, place), low, count in zip(list(self._records), used, lows, counts, strict=True)
        )

    def take_dirty(self) -> list[tuple[int, bytes | None]]:
        """Return the rows that changed since the last call, with None for a dropped record."""
        rows: list[tuple[int, bytes | None]] = []
        for client in self._dirty:
            record = self._records.get(client)
            rows.append((client, None if record is None else record.to_row()))
        self._dirty.clear()
        return rows


def sequence_without_client() -> ApiError:
    """Return the error for a numbered write without a client id. Its sender expects that repeats are recognized."""
    return InvalidArgument("coord: a write with a sequence number requires a client id: register the client first")
