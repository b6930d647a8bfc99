"""Producers that put items under a few ids and remove them, and the check of what those calls have returned.

The check follows each item by its value through the store's history, so it does not rely on the keys of names.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from itertools import groupby, pairwise
from math import inf
from typing import Final

import trio
from attrs import define, field

import coord
from coord.errors import CoordError
from coord.protocol.queues.layout import HELD_ITEM, HELD_OWNER
from coord.testing.deterministic import fork
from coord.types import Event, EventType, KeyValue
from simulators.programs.deals import QUEUE, Deals

_IDS: Final = ("a", "b/c", "0123456789abcdef")
OUTCOMES: Final = {
    (True, True): "puts with a free id",
    (True, False): "puts with a taken id",
    (False, True): "removals",
    (False, False): "removals of nothing",
}
"""By whether the call was a put, and by its result."""


@define(eq=False)
class _Call:
    """A put of `value`, or a removal if that is empty. The revisions were read before and after the call."""

    item_id: str
    value: bytes
    before: int
    after: float = inf
    result: bool | None = None


@define(eq=False)
class _Stay:
    """The revisions between which an item was in the queue."""

    item_id: str
    value: bytes
    put_at: int
    claimed_at: float = inf
    gone_at: float = inf
    has_vanished: bool = False
    """True if the item has gone while no worker held it, as by a removal or a `get`."""
    is_snatched: bool = False
    """True if the item has gone while a worker went on holding it."""


@define(eq=False)
class ItemIds:
    """The programs that use ids, and their calls."""

    deals: Deals
    _calls: list[_Call] = field(factory=list)

    async def supervise(self, name: str, randomness: random.Random) -> None:
        """Run a program, and start it again after it was killed."""
        while trio.current_time() < self.deals.ends_at:
            await self.deals.cluster.launch(name, self._main, fork(randomness)).ended.wait()
            await trio.sleep(0.2)

    async def _main(self, randomness: random.Random) -> None:
        with trio.move_on_at(self.deals.ends_at), suppress(CoordError):
            async with self.deals.cluster.client(timeout=randomness.choice((1.0, 4.0))) as client:
                item_id = randomness.choice(_IDS)
                while True:
                    await trio.sleep(randomness.choice((0.1, 0.5)))
                    # A put with another id would sweep a left-over name before its own id is tried again.
                    if randomness.random() < 0.3:
                        item_id = randomness.choice(_IDS)
                    # The calls overlap, so that they race with each other and with the worker that gets the item.
                    async with trio.open_nursery() as nursery:
                        for _ in range(randomness.randint(1, 3)):
                            nursery.start_soon(self._call, client, item_id, fork(randomness))

    async def _call(self, client: coord.Client, item_id: str, randomness: random.Random) -> None:
        queue = client.queue(QUEUE)
        is_put = randomness.random() < 0.6
        with suppress(CoordError):
            await trio.sleep(0 if is_put else randomness.uniform(0, 0.03))
            before = await _revision(client)
            value = b"%s by call %d" % (item_id.encode(), len(self._calls)) if is_put else b""
            self._calls.append(call := _Call(item_id, value, before))
            if is_put:
                call.result = await queue.put(value, id=item_id, delay=randomness.choice((0, 0, 0, 0.3, 3)))
            else:
                call.result = await queue.remove(item_id)
            self.deals.happened[OUTCOMES[is_put, call.result]] += 1
            call.after = await _revision(client)

    def check(self, history: list[Event], got: Collection[bytes], gets_in_doubt: int) -> Iterator[str]:
        """Yield what went wrong. `got` has the results of `get`. Each `get` without a result may have lost an item."""
        stays = _stays(history, {call.value: call.item_id for call in self._calls if call.value})
        times_put = Counter(stay.value for stay in stays)
        lost: list[bytes] = []
        for item_id in _IDS:
            own = [stay for stay in stays if stay.item_id == item_id]
            calls = [call for call in self._calls if call.item_id == item_id]
            for first, second in pairwise(own):
                if second.put_at < first.gone_at:
                    yield f"two items have one id: {first} and {second}"
            for call in calls:
                if call.value and times_put[call.value] not in ((0, 1) if call.result is None else (call.result,)):
                    yield f"the item of {call} has entered the queue {times_put[call.value]} times"
                if call.result is False:
                    yield from _check_refusal(call, own)
            vanished = [stay for stay in own if stay.has_vanished and stay.value not in got]
            removals = [call for call in calls if not call.value and call.result is not False]
            # The removals with the least choice go first, and take the earliest item that they can have removed.
            for call in sorted(removals, key=lambda call: (call.result is None, call.after, call.before)):
                if removed := next((stay for stay in vanished if call.before < stay.gone_at <= call.after), None):
                    vanished.remove(removed)
                elif call.result:
                    yield f"a removal has kept no item from the workers: {call}"
            lost += [stay.value for stay in vanished]
            yield from (f"an item was deleted while it ran: {stay}" for stay in own if stay.is_snatched)
        if len(lost) > gets_in_doubt:
            yield f"items were lost, although no removal returned True: {lost}"


async def _revision(client: coord.Client) -> int:
    return (await client.range_response("absent")).header.revision


def _check_refusal(call: _Call, stays: list[_Stay]) -> Iterator[str]:
    if call.value and not any(stay.put_at <= call.after and call.before < stay.gone_at for stay in stays):
        yield f"a put was refused, although its id was free: {call}"
    if not call.value and any(
        stay.put_at <= call.before and call.after < min(stay.claimed_at, stay.gone_at) for stay in stays
    ):
        yield f"a removal has missed an item that waited: {call}"


def _stays(history: Iterable[Event], ids: dict[bytes, str]) -> list[_Stay]:
    """Return the stays of the items whose values are in `ids`, in order."""
    prefix = QUEUE.encode() + b"/"
    stays: list[_Stay] = []
    present: dict[bytes, _Stay] = {}
    kvs: dict[bytes, KeyValue] = {}
    for revision, events in groupby(history, lambda event: event.kv.mod_revision):
        earlier = dict(kvs)
        for event in events:
            kv = event.kv
            if event.type == EventType.DELETE:
                kvs.pop(kv.key, None)
            elif kv.value in ids or kv.key.startswith(prefix + HELD_OWNER):
                kvs[kv.key] = kv
        items = {kv.value: kv for kv in kvs.values() if kv.value in ids}
        for value, kv in items.items():
            if value not in present:
                stays.append(present.setdefault(value, _Stay(ids[value], value, revision)))
            if kv.key.startswith(prefix + HELD_ITEM):
                present[value].claimed_at = min(present[value].claimed_at, revision)
        for kv in earlier.values():
            if kv.value not in items and (stay := present.pop(kv.value, None)):
                stay.gone_at = revision
                # A claim writes the item and its owner key at one revision, and a worker that is done deletes both.
                owners = [one.key for one in earlier.values() if one.lease and one.create_revision == kv.mod_revision]
                stay.has_vanished = not owners
                stay.is_snatched = any(owner in kvs for owner in owners)
    return stays
