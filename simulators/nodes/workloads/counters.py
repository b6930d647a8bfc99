"""Clients that add to a few counters with the put's flag `add`, alone and in transactions.

They also overwrite the counters, and they add whatever the cluster version is. The model knows the right answer to each
write, so `check_history` finds a number that was given twice, and an add that was applied twice or in part.
"""

from __future__ import annotations

from typing import Any, Final

import trio

from coord.errors import Code
from coord.protocol.ops import Op
from coord.testing.checks.history import Operation
from simulators.nodes.workloads.clients import CALLS_PER_S, Caller

ADDED: Final = "adds"
OUT_OF_RANGE: Final = "adds that the value or the sum refused"
TOO_EARLY: Final = "adds that the cluster version refused"
_KEYS: Final = (b"a/counter", b"b/counter", b"c/counter")
"""Users have different permissions for these keys, and quotas cover some of them."""
_PUT: Final = int(Op.PUT)


async def add_to_counters(caller: Caller) -> None:
    """Add to counters until the run ends, and sometimes give one a lease, or a value that makes the next add fail."""
    randomness = caller.randomness
    world = caller.world
    while not world.is_over:
        await trio.sleep(randomness.expovariate(CALLS_PER_S / 2))
        key, other = randomness.sample(_KEYS, 2)
        exactly_once = randomness.random() < 0.7
        match randomness.randrange(12):
            case 0:
                value = randomness.choice((caller.tag(), b"%d" % (2**63 - _unique_number(caller))))
                await caller.write(Op.PUT, [key, value], exactly_once=exactly_once)
            case 1:
                await caller.write(Op.DELETE_RANGE, [key], exactly_once=True)
            case 2:
                lease = randomness.randrange(1, 2**63)
                await caller.write(Op.LEASE_GRANT, [2, lease], exactly_once=True)
                await caller.write(Op.PUT, [key, b"%d" % _unique_number(caller), lease], exactly_once=True)
            case 3 | 4 | 5:
                # If the nested add is refused, the operations before it must be undone.
                nested = [int(Op.TXN), [[], [[_PUT, _add(caller, other)]], []]]
                branch = [[_PUT, [b"note/" + key, caller.tag()]], [_PUT, _add(caller, key)], nested]
                exists = [1, 1, key, 0]
                _count(caller, await caller.write(Op.TXN, [[exists], branch, branch[:1]], exactly_once=exactly_once))
            case _:
                _count(caller, await caller.write(Op.PUT, _add(caller, key), exactly_once=exactly_once))


def _unique_number(caller: Caller) -> int:
    """Return a number that no other write has as its value, because the checks find a write in the log by its value."""
    return next(caller.world.amounts)


def _add(caller: Caller, key: bytes) -> list[Any]:
    amount = _unique_number(caller) * caller.randomness.choice((1, 1, -1))
    return [key, b"%d" % amount, 0, False, False, False, True]


def _count(caller: Caller, operation: Operation) -> None:
    happened = caller.world.happened
    code, _ = operation.error
    happened[ADDED] += operation.is_done
    happened[OUT_OF_RANGE] += code == str(Code.OUT_OF_RANGE)
    happened[TOO_EARLY] += code == str(Code.UNIMPLEMENTED)
