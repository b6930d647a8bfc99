"""A client that imports into a simulated cluster. Each import must leave all its keys, or none."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import StrEnum
from typing import Final

import trio
from attrs import define

from coord.protocol.ops import Op
from coord.testing.checks.history import Outcome
from coord.testing.model.store import State
from simulators.nodes.clients import Caller

_PARTS_MAX: Final = 16
_TTL_S: Final = 2


class End(StrEnum):
    """What a client knows of its import."""

    GIVEN_UP = "imports given up"
    REFUSED = "imports whose commit was refused"
    UNKNOWN = "imports whose commit had no answer"
    COMMITTED = "imports committed"


_ENDS: Final = {Outcome.DONE: End.COMMITTED, Outcome.REFUSED: End.REFUSED, Outcome.UNKNOWN: End.UNKNOWN}


@define
class Tried:
    """One import, with a key in each part."""

    keys: list[bytes]
    begun_at: float
    end: End = End.GIVEN_UP


async def import_often(caller: Caller, tries: list[Tried]) -> None:
    """Make one import after the other, each with keys of its own."""
    while not caller.world.is_over:
        name = b"i/" + caller.tag()
        keys = [b"%s/%d" % (name, number) for number in range(caller.chance.randint(2, _PARTS_MAX))]
        tries.append(tried := Tried(keys, trio.current_time()))
        await _import(caller, tried)
        caller.world.happened[tried.end.value] += 1
        await trio.sleep(caller.chance.uniform(0.1, 1.0))


async def _import(caller: Caller, tried: Tried) -> None:
    """Store the parts in any order, and commit them. Some clients die before that."""
    chance = caller.chance
    lease, count = chance.randrange(1, 2**63), len(tried.keys)
    if not (await caller.write(Op.LEASE_GRANT, [_TTL_S, lease], is_numbered=True)).is_done:
        return
    for number in chance.sample(range(count), count):
        # A delete gives the part two revisions.
        others = [[int(Op.DELETE_RANGE), [b"w/00", b"w/09"]]] * (chance.random() < 0.1)
        part = [lease, number, [[tried.keys[number], b"v", 0]], others]
        if not (await caller.write(Op.IMPORT_PART, part, is_numbered=True)).is_done or chance.random() < 0.02:
            return
    if chance.random() < 0.1:
        # Then the commit races with the end of the lease.
        await trio.sleep(chance.uniform(0.8, 1.2) * _TTL_S)
    commit = await caller.write(Op.IMPORT_COMMIT, [lease, count], is_numbered=chance.random() < 0.5)
    tried.end = _ENDS[commit.outcome]
    if chance.random() < 0.3:
        # A command that takes over does so, while the parts are applied.
        await caller.write(Op.LEASE_REVOKE, [lease], is_numbered=True)


def check_imports(tries: Sequence[Tried], state: State, restored_at: float, *, is_point_in_time: bool) -> Iterator[str]:
    """Check the last state. A restore may have taken an earlier import back, and one to a moment a part of it."""
    for tried in tries:
        count = len(tried.keys)
        versions = [state[key][3] for key in tried.keys if key in state]
        allowed = {End.COMMITTED: [count], End.UNKNOWN: [0, count]}.get(tried.end, [0])
        if tried.begun_at < restored_at:
            allowed = list(range(count + 1)) if is_point_in_time else [0, count]
        if len(versions) not in allowed:
            yield f"the import of {tried.keys[0]!r} has left {len(versions)} of {count} keys ({tried.end})"
        if any(version > 1 for version in versions):
            yield f"a part of the import of {tried.keys[0]!r} was applied twice"
