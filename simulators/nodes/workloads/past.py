"""Clients that read the past and revert keys, and the checks of their answers and of the times of revisions."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Final, NamedTuple

import trio

from coord.errors import ApiError, ConnectionLost
from coord.mvcc.machine import StateMachine, read_entry
from coord.protocol.entries import proposed_at_ms
from coord.protocol.features import REVISION_TIMES
from coord.protocol.ops import Method, Op
from coord.testing.checks.ledger import Ledger
from simulators.model.replay import Replay
from simulators.model.store import Model
from simulators.nodes.workloads.clients import Caller

REVERTED: Final = "reverts"
_INTERVAL: Final = [b"past/", b"past0"]
_KEYS: Final = [b"past/%d" % number for number in range(4)]


class PastRead(NamedTuple):
    """A `history` or a `diff`, with the revision and the result of its reply."""

    method: Method
    arguments: list[Any]
    revision: int
    result: Any


async def revert_often(caller: Caller, reads: list[PastRead]) -> None:
    """Write a few keys, and revert them now and then. Another client does the same in between."""
    randomness = caller.randomness
    while not caller.world.is_over:
        target = caller.seen
        key = randomness.choice(_KEYS)
        for one in randomness.sample(_KEYS, randomness.randint(1, 2)):
            op, arguments = (Op.PUT, [one, caller.tag()]) if randomness.random() < 0.5 else (Op.DELETE_RANGE, [one])
            await caller.write(op, arguments, exactly_once=True)
        history = await _read(caller, Method.HISTORY, [key], reads)
        if revisions := history and [pair[2] for pair, _ in history[0]]:
            authors = await _read(caller, Method.AUTHORS, [[[key, revisions]]], [])
            caller.world.authorship.reported += (
                [one for one in zip(revisions, authors[0], strict=True) if one[1]] if authors else []
            )
        if plan := await _read(caller, Method.DIFF, [*_INTERVAL, target], reads):
            changes = [[then[0], then[5]] if then else [now[0]] for then, now in plan[0]]
            await trio.sleep(randomness.choice((0.0, 0.3)))
            done = await caller.write(Op.REVERT, [*_INTERVAL, plan[1], changes], exactly_once=True)
            caller.world.happened[REVERTED] += done.is_done
        await trio.sleep(randomness.uniform(0.1, 0.6))


async def _read(caller: Caller, method: Method, arguments: list[Any], reads: list[PastRead]) -> Any:
    try:
        with trio.move_on_after(2):
            revision, result = await caller.connect().request(method, arguments, 1.0)
            reads.append(PastRead(method, arguments, revision, result))
            return result
    except ApiError, ConnectionLost:
        caller.connect(fresh=True)
    return None


def check_past_reads(reads: Sequence[PastRead], models: Sequence[Model]) -> Iterator[str]:
    """Compare the answers with the model of the cluster that gave them. A restore makes a second one."""
    for read in reads:
        model = next(one for one in models if read.revision <= one.revision)
        if read.method is Method.HISTORY:
            found = [pair for pair, _ in read.result[0]]
            expected = _versions(model, read.arguments[0], read.revision, read.result[2])
        else:
            before = model.past[read.arguments[2]]
            after = model.past[read.result[1]]
            pairs = [[before.get(key), after.get(key)] for key in _KEYS if not read.result[2] or key < read.result[2]]
            found = read.result[0]
            expected = [[then, now] for then, now in pairs if (then and then[4:]) != (now and now[4:])]
        if found != expected:
            yield f"{read!r:.600} differs from the model's {expected!r:.400}"


def _versions(model: Model, key: bytes, revision: int, compacted: int) -> list[Any]:
    pairs = [pair for events in model.events.values() for _, pair, _ in events if pair[0] == key]
    survivor = model.past[compacted].get(key)
    return [pair for pair in reversed(pairs) if compacted <= pair[2] <= revision or pair == survivor]


def check_times(machine: StateMachine, ledger: Ledger, played: Replay) -> Iterator[str]:
    """Check that each revision has the time of its entry, or none if that was behind or is no longer kept."""
    lowered = max((index for index, version in played.versions.items() if not REVISION_TIMES.is_on(version)), default=0)
    is_on = REVISION_TIMES.is_on(machine.version)
    latest_ms = 0
    for revision, index in played.made_by.items():
        kind, header, _ = read_entry(index, ledger.entries[index][1])
        proposed_ms = proposed_at_ms(kind, header) or 0
        time_ms = machine.times.time_ms(revision)
        latest_ms = max(latest_ms, proposed_ms)
        if not is_on or index <= lowered or revision < machine.compact_revision:
            is_right = not time_ms
        elif proposed_ms > max(latest_ms - 1000, 0):
            is_right = time_ms > 0 and abs(time_ms - proposed_ms) < 1000
        else:
            is_right = time_ms <= latest_ms
        if not is_right:
            yield f"revision {revision} has the time {time_ms}, and its entry {index} has {proposed_ms}"
            return
