"""Lets the claims of one client search a queue together, so that they do not race each other for its first items.

One claim reads the queue for all that wait, and each of them tries a different item first. If the queue is empty, one
claim becomes the *watcher*, which joins the cluster's line of idle workers. The others wait here, and send nothing.

No claim can be left waiting beside a free item, because a new read follows each of these events: a claim arrives, a
claim has tried its items, and the reader or the watcher leaves. This module does no I/O.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable
from typing import Final

from attrs import define, evolve, field

from coord.client.recipes.queue.head import Head, Stored
from coord.client.recipes.queue.memory import QueueState
from coord.client.steps import AwaitWake, Steps
from coord.system import forks
from coord.types import KeyValue

_READ_ITEMS_MAX: Final = 64
_READ_BYTES: Final = 4 * 1024 * 1024
"""A read asks for fewer items if those of the previous read were so large that it would exceed this size."""


@define(eq=False)
class SharedSearch:
    """The claims of one client that are looking for an item of one queue."""

    watcher: object = field(default=None, init=False)
    """The claim that waits in the cluster for the next item, or None. It reads the queue for itself."""
    _waiting: OrderedDict[object, AwaitWake] = field(factory=OrderedDict)
    """The claims that have no items to try, in order of arrival. The reader is the first of them."""
    _reader: object = None
    _needs_read: bool = False
    _offers: deque[list[Stored]] = field(factory=deque)
    """The items to try, one list for each claim in `_woken`. A claim picks its list only when it runs, so that items
    are taken in the order of the queue even if the event loop runs the claims in another order."""
    _woken: dict[object, Head] = field(factory=dict)
    _trying: dict[object, KeyValue] = field(factory=dict)
    """The first item of each claim whose transaction is under way. A read may still show that item as free."""
    _read_items: int = _READ_ITEMS_MAX

    def find(self, claim: object, read: Callable[[int], Steps[Head]], candidates: Callable[[], int]) -> Steps[Head]:
        """Wait until there are items for `claim` to try. Call `finish` after the try, or if these steps fail.

        `read` reads a given number of items, and `candidates` says how many each claim should get. A result without
        items means that the claim is now the watcher.
        """
        self._waiting[claim] = AwaitWake()
        self._ask_for_read()
        while claim not in self._woken:
            if self._reader is not claim:
                yield self._waiting[claim]
                continue
            head = yield from self._read_for_all(read, candidates)
            if not head.items and self.watcher is None:
                self.watcher = claim
                del self._waiting[claim]
            self._choose_reader()
            if self.watcher is claim:
                return head
        offer = self._offers.popleft()
        self._trying[claim] = offer[0].kv
        return evolve(self._woken.pop(claim), items=offer)

    def finish(self, claim: object) -> None:
        """Forget the search or the try of `claim`, and let the others look at what it may have left."""
        self._waiting.pop(claim, None)
        if self._reader is claim:
            self._reader = None
        elif self._woken.pop(claim, None) is not None:
            self._offers.pop()
        elif self._trying.pop(claim, None) is None:
            return
        self._ask_for_read()

    def leave(self, claim: object) -> None:
        """Let another claim watch the queue, if `claim` has done so."""
        if self.watcher is claim:
            self.watcher = None
            self._ask_for_read()

    def _read_for_all(self, read: Callable[[int], Steps[Head]], candidates: Callable[[], int]) -> Steps[Head]:
        self._needs_read = False
        spoken_for = [*self._trying.values(), *(offer[0].kv for offer in self._offers)]
        count = len(spoken_for) + self._served(candidates()) + candidates() - 1
        head = yield from read(min(count, self._read_items))
        self._reader = None
        if head.items:
            largest_bytes = max(len(item.kv.value) for item in head.items)
            self._read_items = min(1 + _READ_BYTES // (1 + largest_bytes), _READ_ITEMS_MAX)
            skipped = {(kv.key, kv.mod_revision) for kv in spoken_for}
            free = [item for item in head.items if (item.kv.key, item.kv.mod_revision) not in skipped]
            self._deal(head, free, candidates())
        return head

    def _served(self, candidates: int) -> int:
        """Return how many claims one read serves.

        The number falls to two while other clients compete. Offers overlap, so if the read is stale, all of them miss.
        """
        return min(len(self._waiting), _READ_ITEMS_MAX // (2 * candidates - 1))

    def _deal(self, head: Head, free: list[Stored], candidates: int) -> None:
        # Each offer begins one item after the previous offer, and leaves out none. With gaps, a claim whose first item
        # another client has taken would overtake items that no claim tries.
        for place in range(min(self._served(candidates), len(free))):
            claim, step = self._waiting.popitem(last=False)
            self._offers.append(free[place : place + candidates])
            self._woken[claim] = evolve(head, repairs=[]) if place else head
            step.wake()

    def _ask_for_read(self) -> None:
        self._needs_read = True
        self._choose_reader()

    def _choose_reader(self) -> None:
        if self._needs_read and self._reader is None and self._waiting:
            self._reader, step = next(iter(self._waiting.items()))
            step.wake()


def search_of(state: QueueState, prefix: bytes) -> SharedSearch:
    """Return the search that a client's claims on a queue share. It lasts as long as a claim refers to it."""
    # S21: a forked child must not wait for its parent's claims, which never run in the child.
    search: SharedSearch = state.searches.setdefault((prefix, forks.count()), SharedSearch())
    return search
