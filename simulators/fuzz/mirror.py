"""Runs a mirror between clusters in memory. The source behaves like etcd 3.4. Failed checks raise `AssertionError`."""

from __future__ import annotations

import operator
import random
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final, cast

from attrs import define, field

from coord.client.connection.endpoints import parse_endpoints
from coord.command_base.errors import CommandError
from coord.copying.mirror import engine
from coord.copying.mirror.changes import Event, TxnLimits, WatchMessage
from coord.copying.mirror.checkpoint import CHECKPOINTS, Checkpoint
from coord.copying.mirror.json_client import Cluster, Json, MirrorError, Stream, text
from coord.copying.mirror.key_filter import KeyMapping
from coord.errors import Compacted
from coord.limits import MIB

_RESULTS: Final = {"EQUAL": operator.eq, "LESS": operator.lt}


class Stopped(Exception):
    """Ends the mirror."""


class Leased(bytes):
    """A value whose key has a lease."""

    lease = 7


def lease_of(value: bytes | None) -> int:
    """Return the lease of the key that has this value."""
    return value.lease if isinstance(value, Leased) else 0


@define(eq=False)
class InMemory(Cluster):
    """Answers the calls of a mirror. `before` runs before each. An answer above `slow_bytes` takes too long."""

    before: Callable[[], None] = lambda: None
    slow_bytes: int = 1 << 62
    largest_bytes: int = 0
    history: list[dict[bytes, bytes | None]] = field(factory=lambda: [{}, {}])
    """The changes of each revision."""
    compacted: int = 0
    watched: int = 0
    """The next revision of the watch."""
    is_lease_alive: bool = False
    events: dict[int, list[tuple[bytes, bytes | None]]] = field(factory=dict)
    """The events of the revisions that change a key twice."""

    @classmethod
    def new(cls, role: str) -> InMemory:
        """Return an empty one."""
        return cls(role, parse_endpoints(role), 1, 1)

    @property
    def newest(self) -> int:
        """The present revision."""
        return len(self.history) - 1

    def at(self, revision: int = 0) -> dict[bytes, tuple[bytes, int]]:
        """Return the value and the last revision of each key."""
        changes = enumerate(self.history[: (revision or self.newest) + 1])
        found = {key: (value, number) for number, some in changes for key, value in some.items()}
        return {key: (value, number) for key, (value, number) in sorted(found.items()) if value is not None}

    def values(self) -> dict[bytes, bytes]:
        """Return what a mirror copies."""
        return {key: value for key, (value, _) in self.at().items() if not key.startswith(CHECKPOINTS)}

    def write(self, events: list[tuple[bytes, bytes | None]]) -> None:
        """Add a revision, which may change a key twice."""
        self.history.append(dict(events))
        self.events[self.newest] = events

    def call(self, path: str, body: Json, bytes_max: int = 0) -> Json:
        """See `Cluster`."""
        self.before()
        answer: Json = {"version": "3.4.23", "succeeded": True}
        if path == "kv/range":
            answer = self._range(body)
        elif path == "lease/timetolive":
            answer = {"grantedTTL": 60 * self.is_lease_alive}
        elif path == "kv/txn" and not self._holds(body["compare"]):
            answer["succeeded"] = False
        elif path == "kv/txn" and body["success"]:
            writes = [one.get("request_put") or one["request_delete_range"] for one in self._flat(body["success"])]
            assert len({one["key"] for one in writes}) == len(writes), "a transaction has a key twice"
            self.history.append({b64decode(w["key"]): b64decode(w["value"]) if "value" in w else None for w in writes})
        return {**answer, "header": {"revision": self.newest}}

    def _flat(self, operations: list[Json]) -> Iterator[Json]:
        """Yield the writes to make. A nested transaction spares a key that has a certain lease."""
        for one in operations:
            if (nested := one.get("request_txn")) is None:
                yield one
                continue
            (compare,) = nested["compare"]
            if lease_of(self.values().get(b64decode(compare["key"]))) != int(compare["lease"]):
                yield from nested["success"]

    def _holds(self, compares: list[Json]) -> bool:
        found = self.at()
        return all(
            _RESULTS[one["result"]](found.get(b64decode(one["key"]), (b"", 0))[1], int(one["mod_revision"]))
            for one in compares
        )

    def _range(self, body: Json) -> Json:
        revision = int(body.get("revision", 0))
        key = b64decode(body["key"])
        if 0 < revision < self.compacted:
            raise Compacted("compacted")
        end = b64decode(body["range_end"]) if "range_end" in body else key + b"\0"
        found = [one for one in self.at(revision).items() if key <= one[0] and (one[0] < end or end == b"\0")]
        page = found[: int(body.get("limit", 1))]
        size_bytes = sum(len(value) for _, (value, _) in page)
        self.largest_bytes = max(self.largest_bytes, size_bytes)
        if size_bytes > self.slow_bytes:
            raise MirrorError("no answer in time", is_transient=True)
        kvs = [
            {"key": text(key), "value": text(value), "mod_revision": at, "create_revision": self._created(key, at)}
            | {"lease": lease_of(value)}
            for key, (value, at) in page
        ]
        return {"kvs": kvs, "more": len(page) < len(found)}

    def _created(self, key: bytes, changed: int) -> int:
        for revision in range(changed - 1, 0, -1):
            if key in self.history[revision]:
                if self.history[revision][key] is None:
                    break
                changed = revision
        return changed

    @contextmanager
    def watch(self, prefix: bytes, since: int) -> Iterator[Stream]:
        """See `Cluster`. It is its own stream."""
        self.watched = since
        yield cast(Stream, self)

    def next(self, timeout_s: float) -> WatchMessage | None:
        """See `Stream`."""
        self.before()
        while (revision := self.watched) <= self.newest:
            if revision < self.compacted:
                raise Compacted("compacted")
            self.watched += 1
            events = [
                Event(revision, key, value, lease_of(value))
                for key, value in self.events.get(revision, self.history[revision].items())
                if value is not None or revision > self.compacted
            ]
            if events:
                return WatchMessage(self.newest, events)
        return None


def begun(source: InMemory, target: InMemory, *, is_replacing: bool = False) -> engine.Mirror:
    """Return a mirror of all keys that has taken over the target's checkpoint."""
    sides = source, target, KeyMapping(b"", b"")
    mirror = engine.Mirror(*sides, TxnLimits(3, MIB), lambda _: None, "m", lambda _: None, is_replacing=is_replacing)
    found = target.get(CHECKPOINTS)
    mirror.begin(*((Checkpoint.from_value(found[0]), found[1]) if found else (Checkpoint(0, b"", "m"), 0)))
    return mirror


def try_compactions(randomness: random.Random) -> None:
    """The target becomes equal, whenever the source compacts, and whenever the mirror is stopped.

    The mirror refuses only after a compaction or a write of somebody else, whose key only `--replace` deletes.
    """
    source = InMemory.new("source")
    target = InMemory.new("target")
    calls_left = 0

    def write() -> None:
        present = list(source.values())
        keys = randomness.sample([b"%d" % number for number in range(8)], randomness.choice((1, 1, 4)))
        source.history.append({key: None if key in present else b"%d" % source.newest for key in keys})

    def before_call(writes: float) -> None:
        nonlocal calls_left
        if (calls_left := calls_left - 1) < 0:
            raise Stopped
        while randomness.random() < writes:
            write()
        if randomness.random() < writes / 3:
            source.compacted = max(source.compacted, source.newest - randomness.randrange(3))

    def run(calls: int, writes: float, *, is_replacing: bool = False) -> None:
        nonlocal calls_left
        calls_left = calls
        source.before = target.before = lambda: before_call(writes)
        with suppress(Stopped):
            begun(source, target, is_replacing=is_replacing).run()

    with _checking_always():
        for calls, writes in (*((randomness.randrange(60), randomness.choice((0.1, 0.3))) for _ in range(4)), (200, 0)):
            if has_foreign := CHECKPOINTS in target.at() and randomness.random() < 0.1:
                target.history.append({b"foreign": b""})
            is_refused = False
            try:
                run(calls, writes)
            except CommandError:
                left = Checkpoint.from_value(target.at()[CHECKPOINTS][0])
                assert has_foreign or source.compacted >= left.since, "the mirror has refused for no reason"
                is_refused = True
            assert has_foreign == (b"foreign" in target.values()), "the mirror has deleted somebody else's key"
            if is_refused or has_foreign:
                run(200, 0, is_replacing=True)
    assert target.values() == source.values(), "the target is not as the source"


def try_leases(randomness: random.Random) -> None:
    """No stop or compaction needs an operator while only keys with a lease are deleted. Any other key then does.

    Other keys gain and lose leases, and revisions change a key twice.
    """
    source = InMemory.new("source")
    target = InMemory.new("target")
    source.history.append({b"lasting": Leased(b"same")})
    calls_left = 0

    def event() -> tuple[bytes, bytes | None]:
        value = b"%d" % randomness.randrange(2)
        if randomness.random() < 0.3:
            return b"setting-%d" % randomness.randrange(3), randomness.choice((value, Leased(value)))
        return b"session-%d" % randomness.randrange(8), randomness.choice((None, Leased(value)))

    def before_call(writes: float) -> None:
        nonlocal calls_left
        if (calls_left := calls_left - 1) < 0:
            raise Stopped
        while randomness.random() < writes:
            source.write([event() for _ in range(randomness.choice((1, 1, 8)))])
        if randomness.random() < writes / 3:
            source.compacted = max(source.compacted, source.newest - randomness.randrange(3))

    def run(calls: int, writes: float) -> str:
        nonlocal calls_left
        calls_left = calls
        source.before = target.before = lambda: before_call(writes)
        try:
            begun(source, target).run()
        except CommandError as error:
            return error.text
        except Stopped:
            pass
        return ""

    with _checking_always():
        for _ in range(6):
            assert not (refusal := run(randomness.randrange(60), randomness.choice((0.1, 0.3)))), refusal
        source.history.append({b"lasting": b"same"})
        source.compacted = max(source.compacted, source.newest * randomness.randrange(2))
        assert not (refusal := run(400, 0)), refusal
        assert target.values() == source.values(), "the target is not as the source"
        source.history += [{key: None for key in source.values() if not key.startswith(b"setting")}, {}]
        source.compacted = source.newest
        assert run(100, 0).endswith(": 'lasting'"), "the mirror has not refused for exactly the key without a lease"


@contextmanager
def _checking_always() -> Iterator[None]:
    tick_s, engine.TICK_S = engine.TICK_S, 0.0  # type: ignore[misc]
    try:
        yield
    finally:
        engine.TICK_S = tick_s  # type: ignore[misc]


def try_damage(randomness: random.Random) -> None:
    """A running mirror ends with an equal target, or names a key that somebody else has changed or deleted.

    The target also compacts, and has revisions that change no mirrored key.
    """
    source = InMemory.new("source")
    target = InMemory.new("target")
    keys = [b"%d" % number for number in range(8)]
    source.history.append({key: randomness.choice((b"first", Leased(b"first"))) for key in keys})
    mirror = begun(source, target)
    damaged: set[bytes] = set()
    calls = iter(range(500))
    gaps = randomness.choice((0, 0.3))

    def before_call() -> None:
        if (call := next(calls, None)) is None:
            raise Stopped
        if call > 100 or not mirror.checkpoint.revision:
            return
        if randomness.random() < 0.15:
            source.history.append({randomness.choice(keys): randomness.choice((None, b"%d" % source.newest))})
        if randomness.random() < gaps:
            target.history.append({})
        if randomness.random() < 0.04 and (key := randomness.choice(keys)) in target.values():
            damaged.add(key)
            target.history.append({key: randomness.choice((None, b"theirs"))})
        if randomness.random() < 0.1:
            target.compacted = target.newest

    source.before = target.before = before_call
    refusal = ""
    try:
        with _checking_always(), suppress(Stopped):
            mirror.run()
    except CommandError as error:
        refusal = error.text
    if refusal:
        named = {key.strip("'").encode() for key in refusal.rpartition(": ")[2].split(", ")}
        assert named <= damaged, f"the mirror has refused for no reason: {refusal}"
    else:
        assert target.values() == source.values(), "the mirror runs on with a target that differs"


def try_other_writers(randomness: random.Random) -> None:
    """A running mirror overwrites no value of another writer, and stops only for such a value.

    The target also has revisions that change no mirrored key, and the source compacts what the mirror has copied.
    """
    source = InMemory.new("source")
    target = InMemory.new("target")
    keys = [b"%d" % number for number in range(8)]
    source.history.append(dict.fromkeys(keys, b"first"))
    mirror = begun(source, target)
    theirs: dict[bytes, bytes | None] = {}
    calls = iter(range(200))
    gaps = randomness.choice((0, 0.3))

    def before_call() -> None:
        if next(calls, None) is None:
            raise Stopped
        if randomness.random() < 0.2:
            changed = randomness.sample(keys, randomness.choice((1, 1, 4)))
            source.history.append({key: randomness.choice((None, b"%d" % source.newest)) for key in changed})
        if randomness.random() < gaps:
            target.history.append({})
        if not theirs and randomness.random() < 0.01:
            theirs[randomness.choice(keys)] = b"theirs"
            target.history.append(theirs)
        if theirs and randomness.random() < 0.1:
            source.compacted = max(source.compacted, source.watched - 1)

    source.before = target.before = before_call
    try:
        mirror.run()
    except Stopped:
        pass
    except CommandError:
        assert theirs, "the mirror has refused for no reason"
    assert theirs.items() <= target.values().items(), "the mirror has overwritten somebody else's value"


def try_pages(randomness: random.Random) -> None:
    """Large values behind small ones come in small pages, also if large answers take too long."""
    source = InMemory.new("source")
    small = randomness.randrange(100)
    large = bytes(MIB // 4)
    source.history.append({b"%03d" % number: b"" if number < small else large for number in range(small + 40)})
    source.slow_bytes = randomness.choice((len(large), 1 << 62))
    try:
        keys = [key for key, _, _ in source.pairs(b"")]
    except MirrorError:
        raise AssertionError("a page that took too long has ended the reading") from None
    assert keys == list(source.values()), "the pages have other keys"
    assert source.largest_bytes <= 20 * len(large), f"a page had {source.largest_bytes // len(large)} large values"
