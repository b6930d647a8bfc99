"""The protocols of the barrier and the double barrier, as generators that do no I/O themselves.

A barrier is a single key, which one program holds up while others wait.

In a double barrier, each party has a key, `name/party/` + the id of its lease. A round is one group of parties that
pass the barrier together. The key `name/party/round` lists them, as a JSON object from lease ids to create revisions.
From this list a slow party learns that everyone had arrived, even if a fast party has already left. A round is over
when all of its parties' keys are gone, so a list that was left behind by a crash delays nobody.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from typing import ClassVar, Final

from attrs import define, field

from coord.client import op, requests
from coord.client.recipes.locks.lease.claims import remove_key
from coord.client.recipes.locks.lease.deadline import LeaseDeadline, call_until_lost
from coord.client.recipes.outages import read_with_retry
from coord.client.steps import AwaitChange, Steps, ask_once, call
from coord.client.txn import Key, create_revision, integer, key_bytes, mod_revision
from coord.errors import CoordError, NotFound, SessionLost
from coord.protocol.locks import contender_key, is_contender
from coord.types import KeyValue, Revision, prefix_end

PARTIES_MAX: Final = 10_000
_ROUND: Final = b"round"


def hold(key: bytes, value: bytes, lease: int) -> Steps[bool]:
    """Put a barrier up; return False if it was up already."""
    put = op.put(key, value, lease=lease)
    reply = yield from call(requests.txn([create_revision(key) == 0], [put], []))
    return reply.answer.succeeded


def release(key: bytes) -> Steps[bool]:
    """Take a barrier down; return False if it was down already."""
    reply = yield from call(requests.delete(key, False, None, False))
    return reply.answer.deleted > 0


def await_release(key: bytes, *, tries_once: bool = False) -> Steps[bool]:
    """Return True once a barrier is down. With `tries_once`, return False if it is up, and raise in an outage."""
    ask = ask_once if tries_once else read_with_retry
    while True:
        found = yield from ask(requests.range_(key, {"keys_only": True}, 0))
        if tries_once or not found.kvs:
            return not found.kvs
        yield AwaitChange(key, found.header.revision + 1, only_deletes=True)


@define(eq=False)
class Party:
    """One participant in a double barrier, with the steps by which it enters and leaves."""

    lease_deadline: LeaseDeadline
    name: str
    """The barrier as error messages name it, such as `double barrier 'load'`."""
    prefix: bytes
    parties: int
    """How many parties must arrive before the barrier lets them in."""
    create_revision: int = field(default=0, init=False)
    outage: CoordError | None = field(default=None, init=False)
    _gathered: dict[bytes, int] = field(factory=dict, init=False)
    """The keys of all parties that entered the barrier together with this party, mapped to their create revisions."""
    advice: ClassVar[str] = "a session counts as one party of a barrier, so use a separate session for each task"

    def clone(self, lease_deadline: LeaseDeadline) -> Party:
        """Return a fresh party for the same barrier, whose key uses the given lease."""
        return Party(lease_deadline, self.name, self.prefix, self.parties)

    @property
    def key(self) -> bytes:
        """The key that announces this party: the barrier's prefix plus the session's lease id."""
        return contender_key(self.prefix, self.lease_deadline.lease)

    def enter(self) -> Steps[None]:
        """Put this party's key, and wait until enough parties have arrived.

        Raises `SessionLost`. Whether this succeeds or fails, the caller must run `leave` to remove the key.
        """
        put = op.put(self.key, b"", lease=self.lease_deadline.lease)
        try:
            yield from call_until_lost(self, requests.txn([create_revision(self.key) == 0], [put], []))
        except NotFound:
            self.lease_deadline.note_ended()
            self.lease_deadline.check()
            raise
        while True:
            revision, present, last_round = yield from self._read(self.lease_deadline.check)
            self.lease_deadline.check()
            self.create_revision = self.create_revision or present.get(self.key, 0)
            # Check that this participant's key still exists. Only the read above can show that (S20): if the put was
            # retried, its response may be a replay of the first attempt's, and the key may have been deleted since.
            if not self.create_revision or present.get(self.key) != self.create_revision:
                raise SessionLost(
                    f"{self.name} cannot be entered: this participant's key was deleted while it was waiting"
                )
            gathered = _decode_round(self.prefix, last_round)
            if gathered.get(self.key) == self.create_revision:
                self._gathered = gathered
                return
            chosen = sorted(present, key=lambda key: present[key])[: self.parties]
            # The party whose arrival completes the group writes the `round` key, which lets them all in. If that party
            # leaves before it writes the key, the next party to complete the group does so.
            writes_round = len(chosen) == self.parties and chosen[-1] == self.key
            if writes_round and not _is_any_present(gathered, present):
                yield from self._write_round({key: present[key] for key in chosen}, last_round)
            else:
                yield AwaitChange(self.prefix, revision + 1, prefix_end(self.prefix))

    def leave(self) -> Steps[None]:
        """Leave the double barrier: delete this participant's key, without waiting for the others.

        The last participant to leave also deletes the key that lists the group that entered together.
        """
        if (yield from remove_key(self.key, self.lease_deadline.lease)):
            _, present, last_round = yield from self._read()
            yield from self._delete_ended_round(present, last_round)

    def await_others(self) -> Steps[None]:
        """Wait until the keys of all parties that entered together with this party are gone."""
        while True:
            revision, present, last_round = yield from self._read()
            if not _is_any_present(self._gathered, present):
                break
            yield AwaitChange(self.prefix, revision + 1, prefix_end(self.prefix), only_deletes=True)
        yield from self._delete_ended_round(present, last_round)

    def _delete_ended_round(self, present: dict[bytes, int], last_round: KeyValue | None) -> Steps[None]:
        """Delete the key that lists the participants who entered the barrier together, once all of them have left."""
        if last_round is not None and not _is_any_present(_decode_round(self.prefix, last_round), present):
            is_same = mod_revision(last_round.key) == last_round.mod_revision
            yield from read_with_retry(requests.txn([is_same], [op.delete(last_round.key)], []))

    def _write_round(self, chosen: dict[bytes, int], last_round: KeyValue | None) -> Steps[None]:
        key = self.prefix + _ROUND
        start = len(self.prefix)
        text = json.dumps({party[start:].decode(): created for party, created in chosen.items()})
        before = 0 if last_round is None else last_round.mod_revision
        put = op.put(key, text.encode())
        yield from call_until_lost(self, requests.txn([mod_revision(key) == before], [put], []))

    def _read(
        self, check: Callable[[], None] = lambda: None
    ) -> Steps[tuple[Revision, dict[bytes, int], KeyValue | None]]:
        """Read the barrier's keys, retrying through outages.

        Return the revision of the read, the create revision of each party's key, and the `round` key if it exists.
        """
        found = yield from read_with_retry(requests.range_(self.prefix, {"prefix": True}, 0), check)
        present = {kv.key: int(kv.create_revision) for kv in found.kvs if is_contender(self.prefix, kv)}
        rounds = [kv for kv in found.kvs if kv.key == self.prefix + _ROUND]
        return found.header.revision, present, rounds[0] if rounds else None


def _is_any_present(gathered: dict[bytes, int], present: dict[bytes, int]) -> bool:
    return any(present.get(key) == created for key, created in gathered.items())


def _decode_round(prefix: bytes, kv: KeyValue | None) -> dict[bytes, int]:
    # The `round` key lists the participants who entered the barrier together. If its value is not a JSON object, treat
    # the list as empty, so that the next group overwrites it.
    with suppress(ValueError, AttributeError, RecursionError):
        return (
            {} if kv is None else {prefix + lease.encode(): created for lease, created in json.loads(kv.value).items()}
        )
    return {}


def party_of(lease_deadline: LeaseDeadline, name: Key, parties: int) -> Party:
    """Return a `Party` for the double barrier `name`. Raises `ValueError` if `parties` is out of range."""
    if not 1 <= integer(parties) <= PARTIES_MAX:
        raise ValueError(f"a double barrier must have 1 to {PARTIES_MAX} parties, not {parties}")
    barrier = key_bytes(name)
    shown = f"double barrier {barrier.decode('utf-8', 'backslashreplace')!r}"
    return Party(lease_deadline, shown, barrier + b"/party/", parties)
