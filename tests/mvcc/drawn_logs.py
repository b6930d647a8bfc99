"""Random logs with every kind of entry that changes keys or users. Results lie on both sides of each size bound."""

from __future__ import annotations

from random import Random
from typing import Any

from coord.codec import encode
from coord.protocol.entries import (
    Frame,
    Member,
    WritesHeader,
    encode_entry,
    encode_import_step,
    encode_version,
    encode_writes,
)
from coord.protocol.ops import EntryKind, Op, Resolved

from .rig import COMPACT, DELETE, GRANT, PUT, RANGE, REGISTER, REVOKE, TXN, frame

RANGE_BYTES = 3_000
"""Stands for the 64 MiB above which a range fails its transaction."""
KEYS = [b"%c%d" % (letter, digit) for letter in b"abcd" for digit in range(5)]
LEASES = (1, 2, 3)
USERS = ("ann", "bob")
ROLES = ("one", "two", "backup")
CLIENTS = (3, 4)
"""The indexes of the entries that register them."""


def entry_of(*frames: Frame) -> bytes:
    """Return an entry of writes."""
    return encode_writes(WritesHeader(7, 1, 128), frames)


def beginning() -> list[bytes]:
    """Return the entries that found a cluster at version 2, with two clients."""
    member = Member(7, "n1", ("http://127.0.0.1:7380",), ("http://127.0.0.1:7379",))
    cluster = encode_entry(EntryKind.CLUSTER, None, encode([99, 100, [member._to_wire()]]))
    return [cluster, encode_version(2), *[entry_of(frame([0, REGISTER, None, []])) for _ in CLIENTS]]


class LogGenerator:
    """Makes one random log."""

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.has_users = seed % 2 == 1
        self.log = beginning()
        self.numbers = dict.fromkeys(CLIENTS, 1)
        self.sent: list[Frame] = []

    def draw(self, count: int) -> list[bytes]:
        """Return a log of about `count` entries."""
        rng = self.rng
        log = self.log
        if self.has_users:
            self.as_root([Op.USER_ADD, ["root", ""]], [Op.USER_GRANT, ["root", "root"]], [Op.AUTH_ENABLE, []])
        while len(log) < count:
            kind = rng.random()
            if kind < 0.04:
                log.append(encode_entry(EntryKind.EXPIRY, None, encode([1, len(log), rng.sample(LEASES, 2)])))
            elif kind < 0.06:
                self.import_some()
            elif kind < 0.3 and self.has_users:
                self.as_root(*[self.change_of_users() for _ in range(rng.randint(1, 6))])
            elif kind < 0.4:
                self.as_root(*[[PUT, [key, self.value(), rng.choice((0, *LEASES))]] for key in KEYS])
            else:
                log.append(entry_of(*[self.frame() for _ in range(rng.randint(1, 3))]))
        return log

    def as_root(self, *writes: list[Any]) -> None:
        resolved = {at: (Resolved.TOKEN_KEY, b"key") for at, (op, _) in enumerate(writes) if op == Op.AUTH_ENABLE}
        self.log.append(
            entry_of(frame(*[[0, int(op), None, what] for op, what in writes], user="root", resolved=resolved))
        )

    def import_some(self) -> None:
        rng = self.rng
        lease = 1_000 + len(self.log)
        parts = [
            [lease, number, [[key, self.value(), rng.choice((0, 1))] for key in rng.sample(KEYS, 4)], others]
            for number, others in enumerate(([[DELETE, self.interval()]], [], [[GRANT, [9, 2]]]))
        ]
        rng.shuffle(parts)
        spare = [[Op.IMPORT_SPARE, [lease]]] * (lease % 2)
        end = rng.choice(([Op.IMPORT_COMMIT, [lease, 3]], [Op.IMPORT_COMMIT, [lease, 2]], [REVOKE, [lease]]))
        self.as_root([GRANT, [9, lease]], *[[Op.IMPORT_PART, part] for part in parts], *spare, end)
        self.log += [encode_import_step(lease, number, 0) for number in (1, 0, 0, 1, 2)]

    def change_of_users(self) -> list[Any]:
        rng = self.rng
        user = rng.choice(USERS)
        role = rng.choice(ROLES)
        keys = rng.choice(([b"a", b"c"], [b"b", b"\0"], [b"\0", b"\0"], [rng.choice(KEYS)]))
        often = [[Op.USER_ADD, [user, ""]], [Op.ROLE_ADD, [role]], [Op.USER_GRANT, [user, role]]]
        often += [[Op.ROLE_GRANT, [role, rng.randrange(3), *keys]], [Op.ROLE_REVOKE, [role, *keys]]]
        often += [[Op.ROLE_GRANT, [role, 2, *keys]]]
        return rng.choice(
            [*often * 3, [Op.USER_DELETE, [user]], [Op.ROLE_DELETE, [role]], [Op.USER_REVOKE, [user, role]]]
        )

    def frame(self) -> Frame:
        rng = self.rng
        if self.sent and rng.random() < 0.15:
            return rng.choice(self.sent[-4:])
        client = rng.choice((0, *CLIENTS))
        writes = []
        for _ in range(rng.randint(1, 4)):
            op, arguments = self.write()
            writes.append([self.numbers.get(client, 0), op, None, arguments])
            if client:
                self.numbers[client] += 1
        low = max(1, writes[0][0] - 12) if client else 0
        self.sent.append(frame(*writes, client=client, low=low, user=rng.choice(("root", *USERS))))
        return self.sent[-1]

    def write(self) -> list[Any]:
        rng = self.rng
        kind = rng.random()
        if kind < 0.5:
            return [TXN, self.txn(2)]
        if kind < 0.85:
            return self.change()
        lease = rng.choice(LEASES)
        compaction = [COMPACT, [rng.randrange(len(self.log)), rng.random() < 0.5]]
        return rng.choice(([GRANT, [9, lease]], [GRANT, [9, lease]], [REVOKE, [lease]], compaction))

    def change(self) -> list[Any]:
        rng = self.rng
        key = rng.choice(KEYS)
        kind = rng.random()
        want_previous = rng.random() < 0.6
        if kind < 0.3:
            return [DELETE, [*self.interval(), want_previous]]
        if kind < 0.5:
            return [PUT, [key, self.value()]]
        if kind < 0.6:
            return [PUT, [key, b"", 0, want_previous, True, rng.random() < 0.5]]
        return [PUT, [key, self.value(), rng.choice((0, 0, *LEASES)), want_previous]]

    def txn(self, depth: int) -> list[Any]:
        rng = self.rng

        def operation() -> list[Any]:
            kind = rng.random()
            if kind < 0.15 and depth:
                return [TXN, self.txn(depth - 1)]
            return self.change() if kind < 0.5 else [RANGE, self.range()]

        branches = [[operation() for _ in range(rng.randrange(5))] for _ in range(2)]
        return [[self.compare() for _ in range(rng.randrange(3))], *branches]

    def compare(self) -> list[Any]:
        rng = self.rng
        target = rng.randrange(5)
        (key, range_end) = self.interval()
        operand = self.value() if target == 3 else rng.choice((0, 1, 2, len(self.log)))
        return [target, rng.randrange(5), key, operand, range_end]

    def range(self) -> list[Any]:
        rng = self.rng

        def seldom(most: int) -> int:
            return rng.randint(1, most) if rng.random() < 0.2 else 0

        if rng.random() < 0.2:
            return [rng.choice(KEYS)]
        flags = [False, rng.random() < 0.2, rng.random() < 0.15]
        filters = [seldom(4 * len(self.log)) if rng.random() < 0.3 else 0 for _ in range(4)]
        return [*self.interval(), seldom(8), seldom(4 * len(self.log)), seldom(2), seldom(4), *flags, *filters]

    def interval(self) -> list[bytes]:
        key = self.rng.choice(KEYS)
        return self.rng.choice(([key, b""], [key, b"\0"], [key[:1], key[:1] + b"9"], [key, self.rng.choice(KEYS)]))

    def value(self) -> bytes:
        return self.rng.choice((b"x", b"y")) * self.rng.choice((0, 1, 90, 320, 490, 1_005, 1_020))
