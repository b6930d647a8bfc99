"""A client that imports into a simulated cluster. Each import must leave all its keys, or none, and take no lease."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum
from functools import partial
from typing import Final

import trio
from attrs import define

from coord.protocol.ops import Op
from coord.testing.checks.history import Outcome
from simulators.model.store import State
from simulators.nodes.workloads.clients import Caller

_PARTS_MAX: Final = 16
_TTL_S: Final = 2


class ImportOutcome(StrEnum):
    """What a client knows of its import."""

    GIVEN_UP = "imports given up"
    REFUSED = "imports whose commit was refused"
    UNKNOWN = "imports whose commit had no answer"
    COMMITTED = "imports committed"


_OUTCOMES: Final = {
    Outcome.DONE: ImportOutcome.COMMITTED,
    Outcome.REFUSED: ImportOutcome.REFUSED,
    Outcome.UNKNOWN: ImportOutcome.UNKNOWN,
}


@define
class ImportAttempt:
    """One import, with a key in each part. A part also has a copy of `lock`, which somebody may take meanwhile."""

    keys: list[bytes]
    lock: bytes
    begun_at: float
    spares_leases: bool = False
    outcome: ImportOutcome = ImportOutcome.GIVEN_UP


async def import_often(caller: Caller, attempts: list[ImportAttempt]) -> None:
    """Make one import after the other, each with keys of its own."""
    while not caller.world.is_over:
        name = b"i/" + caller.tag()
        keys = [b"%s/%d" % (name, number) for number in range(caller.randomness.randint(2, _PARTS_MAX))]
        attempts.append(attempt := ImportAttempt(keys, name + b"/lock", trio.current_time()))
        await _import(caller, attempt)
        caller.world.happened[attempt.outcome.value] += 1
        await trio.sleep(caller.randomness.uniform(0.1, 1.0))


async def _import(caller: Caller, attempt: ImportAttempt) -> None:
    """Store the parts in any order, and commit them. Some clients die before that."""
    randomness = caller.randomness
    lease = randomness.randrange(1, 2**63)
    count = len(attempt.keys)
    if not (await caller.write(Op.LEASE_GRANT, [_TTL_S, lease], exactly_once=True)).is_done:
        return
    for number in randomness.sample(range(count), count):
        # A delete gives the part two revisions.
        others = [[int(Op.DELETE_RANGE), [b"w/00", b"w/09"]]] * (randomness.random() < 0.1)
        keys = [attempt.keys[number], attempt.lock] if number == count // 2 else [attempt.keys[number]]
        part = [lease, number, [[key, b"v", 0] for key in keys], others]
        if not (await caller.write(Op.IMPORT_PART, part, exactly_once=True)).is_done or randomness.random() < 0.02:
            return
    if randomness.random() < 0.7:
        attempt.spares_leases = (await caller.write(Op.IMPORT_SPARE, [lease], exactly_once=True)).is_done
    take = partial(caller.write, Op.PUT, [attempt.lock, b"owner", lease], exactly_once=True)
    if is_taken_early := randomness.random() < 0.5:
        await take()
    if randomness.random() < 0.1:
        # Then the commit races with the end of the lease.
        await trio.sleep(randomness.uniform(0.8, 1.2) * _TTL_S)
    commit = await caller.write(Op.IMPORT_COMMIT, [lease, count], exactly_once=randomness.random() < 0.5)
    attempt.outcome = _OUTCOMES[commit.outcome]
    if not is_taken_early:
        await take()
    if attempt.spares_leases:
        # The model checks the count.
        await caller.write(Op.IMPORT_SPARE, [lease], exactly_once=True)
    if randomness.random() < 0.3:
        # A command that takes over does so, while the parts are applied.
        await caller.write(Op.LEASE_REVOKE, [lease], exactly_once=True)


def check_imports(
    attempts: Sequence[ImportAttempt], state: State, restored_at: float, *, is_point_in_time: bool
) -> Iterator[str]:
    """Check the last state. A restore may have undone an earlier import; a point-in-time one, a part of it."""
    for attempt in attempts:
        count = len(attempt.keys)
        versions = [state[key][3] for key in attempt.keys if key in state]
        allowed = {ImportOutcome.COMMITTED: [count], ImportOutcome.UNKNOWN: [0, count]}.get(attempt.outcome, [0])
        if attempt.begun_at < restored_at:
            allowed = list(range(count + 1)) if is_point_in_time else [0, count]
        if len(versions) not in allowed:
            yield f"the import of {attempt.keys[0]!r} has left {len(versions)} of {count} keys ({attempt.outcome})"
        if any(version > 1 for version in versions):
            yield f"a part of the import of {attempt.keys[0]!r} was applied twice"
        _, _, _, version, lease, *_ = state.get(attempt.lock, (0,) * 5)
        if attempt.spares_leases and version > 1 and not lease:
            yield f"an import has taken the lease of {attempt.lock!r} (S51)"
