"""Reads a key range of any size in pages, all at the same revision. Both clients use this.

A page is to coord's protocol what a chunk of `RangeStream` is to etcd's, but the client requests each page separately.
So the client sets the pace, the node keeps no state between pages, and another node can serve the next page.

The paging logic is written as generators ("readers"), which yield requests, receive the responses or errors, and return
the result. `read` and `read_async` run them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Iterator
from functools import partial
from typing import Any, Final, Self

from attrs import define, field

from coord.client.misuse import refuse_truth
from coord.client.requests import RangeOptions
from coord.client.responses import RangeResponse
from coord.client.txn import Key, interval
from coord.errors import Compacted, CoordError, DeadlineExceeded, Kind, ResourceExhausted
from coord.limits import RANGE_PAGE_BYTES, RANGE_PAGE_KEYS_MAX
from coord.types import KeyValue, SortOrder, SortTarget

PageRequest = tuple[bytes, RangeOptions]
type Reader[Outcome] = Generator[PageRequest, RangeResponse, Outcome]
type Fetch = Callable[[bytes, RangeOptions], RangeResponse]
type FetchAsync = Callable[[bytes, RangeOptions], Awaitable[RangeResponse]]

PAGE_BYTES: Final = RANGE_PAGE_BYTES
"""The approximate size of a page, at which a node cuts it off.

The client also chooses each page's key limit to come close to this size, so that the node selects few keys in vain."""
PAGE_KEYS_FIRST: Final = 250
"""The most keys in the first page, when their sizes are still unknown."""
_PAIR_BYTES: Final = 64
_SHRINK_FACTOR: Final = 16
"""If a page is too large, its number of keys is divided by this."""

_SORTED_BY: Final[dict[SortTarget, Callable[[KeyValue], Any]]] = {
    SortTarget.KEY: lambda kv: kv.key,
    SortTarget.VERSION: lambda kv: kv.version,
    SortTarget.CREATE: lambda kv: kv.create_revision,
    SortTarget.MOD: lambda kv: kv.mod_revision,
    SortTarget.VALUE: lambda kv: kv.value,
}


@define(eq=False)
class Cursor:
    """Where the next page of an interval starts, in the order of the keys."""

    start: bytes
    options: RangeOptions
    page: int = RANGE_PAGE_KEYS_MAX
    """The most keys per page."""
    left: int = 0
    """How many more keys are wanted; 0 means all."""
    is_last: bool = False
    shrinks_on_timeout: bool = False
    """If True, a page that times out is requested again with fewer keys.

    Only CLI commands set this, because the retries would exceed the timeout that a program has chosen."""
    _keys: int = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.page = self.page if self.page > 0 else RANGE_PAGE_KEYS_MAX
        self._keys = min(self.page, PAGE_KEYS_FIRST)

    @classmethod
    def of(cls, key: Key, options: RangeOptions, page: int = RANGE_PAGE_KEYS_MAX) -> Self:
        """Return a cursor at the start of a range. `limit` applies to all pages together; sorting is ignored."""
        kept: Any = {
            name: value
            for name, value in options.items()
            if name not in ("prefix", "range_end", "limit", "sort_order", "sort_target")
        }
        start, end = interval(key, bool(options.get("prefix")), options.get("range_end"))
        if end:
            kept["range_end"] = end
        return cls(start, kept, page, max(options.get("limit", 0), 0))

    def next_page(self) -> Reader[RangeResponse]:
        """Read the next page. In the last page, `more` says whether the limit left keys out."""
        while True:
            limit = min(self._keys, self.left or self._keys)
            try:
                response = yield self.start, {**self.options, "limit": limit}
                break
            except ResourceExhausted as error:
                if limit == 1 or not is_too_large(error):
                    raise
                self._keys = max(limit // _SHRINK_FACTOR, 1)
            except DeadlineExceeded:
                if limit == 1 or not self.shrinks_on_timeout:
                    raise
                # The page timed out, perhaps because it was too large. Retry with a single key instead of shrinking
                # step by step, so that a cluster that is down costs only one more timeout.
                self._keys = 1
                self.page = max(limit // _SHRINK_FACTOR, 1)
        # Pin all later pages to the first page's revision. Otherwise concurrent writes could make a later page miss or
        # repeat a key.
        pinned: RangeOptions = {
            **self.options,
            "revision": max(self.options.get("revision", 0), 0) or response.header.revision,
        }
        self.options = pinned
        self.is_last = not response.more or len(response.kvs) == self.left
        if not self.is_last:
            self._advance(response)
        return response

    def _advance(self, response: RangeResponse) -> None:
        kvs = response.kvs
        self.left -= len(kvs) if self.left else 0
        self.start = kvs[-1].key + b"\0"
        size = sum([_PAIR_BYTES + len(kv.key) + len(kv.value) for kv in kvs])
        self._keys = min(max(PAGE_BYTES * len(kvs) // size, 1), self.page)


def read_all(key: Key, options: RangeOptions) -> Reader[RangeResponse]:
    """Read a range that is too large for one answer, and return it as one response.

    If its revision is compacted in the meantime, it is read again at a new one, unless the caller asked for the
    revision.
    """
    while True:
        try:
            return (yield from _read_all_once(key, options))
        except Compacted:
            if options.get("revision", 0) > 0:
                raise


def _read_all_once(key: Key, options: RangeOptions) -> Reader[RangeResponse]:
    cursor = Cursor.of(key, options)
    limit = cursor.left
    is_sorted = not is_in_key_order(options)
    order = options.get("sort_order", SortOrder.NONE)
    target = options.get("sort_target", SortTarget.KEY)
    is_by_hidden_value = target == SortTarget.VALUE and cursor.options.pop("keys_only", False)
    if is_sorted:
        # Match the nodes' behaviour: with a sort target but no sort order, they take the first `limit + 1` keys and
        # sort only those.
        is_cut_first = limit and order == SortOrder.NONE and not _has_filter(options)
        cursor.left = limit + 1 if is_cut_first else 0
    first = response = yield from cursor.next_page()
    kvs = response.kvs
    while not cursor.is_last:
        response = yield from cursor.next_page()
        kvs += response.kvs
    more = response.more
    if is_sorted:
        kvs.sort(key=_SORTED_BY[SortTarget(target)], reverse=order == SortOrder.DESCEND)
        more = 0 < limit < len(kvs)
        kvs = [kv._replace(value=b"") if is_by_hidden_value else kv for kv in kvs[: limit or None]]
    return RangeResponse(first.header, kvs, more, first.count)


def is_in_key_order(options: RangeOptions) -> bool:
    """Return whether a range comes in the order of its keys, so that it can be read page by page."""
    is_by_key = options.get("sort_target", SortTarget.KEY) == SortTarget.KEY
    return is_by_key and options.get("sort_order") != SortOrder.DESCEND


def is_too_large(error: ResourceExhausted) -> bool:
    """Return whether a node refused a range because its answer would be too large."""
    return error.kind is Kind.ANSWER_TOO_LARGE


def _has_filter(options: RangeOptions) -> bool:
    return any(value for name, value in options.items() if name.startswith(("min_", "max_")))


async def read_async[Outcome](reader: Reader[Outcome], fetch: FetchAsync) -> Outcome:
    """Run a paging generator to its end, awaiting `fetch` for each request that it yields, and return its result."""
    advance: Callable[[], PageRequest] = partial(next, reader)
    while True:
        try:
            request = advance()
        except StopIteration as end:
            outcome: Outcome = end.value
            return outcome
        try:
            advance = partial(reader.send, await fetch(*request))
        except CoordError as error:
            advance = partial(reader.throw, error)


def read[Outcome](reader: Reader[Outcome], fetch: Fetch) -> Outcome:
    """Run a paging generator to its end, calling the blocking `fetch` for each request, and return its result."""

    async def fetch_now(start: bytes, options: RangeOptions) -> RangeResponse:
        return fetch(start, options)

    try:
        # Reuse the async version without an event loop. `fetch_now` never suspends, so the coroutine runs to completion
        # in a single `send`.
        read_async(reader, fetch_now).send(None)
    except StopIteration as end:
        outcome: Outcome = end.value
        return outcome
    raise AssertionError("unreachable")


def pages(cursor: Cursor, fetch: Fetch) -> Generator[RangeResponse]:
    """Yield the remaining pages, at least one."""
    while not cursor.is_last:
        yield read(cursor.next_page(), fetch)


@define(eq=False)
class Pages:
    """An async iterator over the keys and values of a range, which it fetches page by page. It need not be closed."""

    cursor: Cursor
    fetch: FetchAsync
    _kvs: list[KeyValue] = field(factory=list)
    _position: int = 0

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> KeyValue:
        if self._position == len(self._kvs):
            if self.cursor.is_last:
                raise StopAsyncIteration
            self._kvs = (await read_async(self.cursor.next_page(), self.fetch)).kvs
            self._position = 0
            if not self._kvs:
                raise StopAsyncIteration
        kv = self._kvs[self._position]
        self._position += 1
        return kv

    def __bool__(self) -> bool:
        return refuse_truth("iterate over it")


class BlockingPages[Item](Iterator[Item]):
    """Wraps the generator of a blocking read, which would be true in a condition even if the range is empty."""

    def __init__(self, items: Generator[Item]) -> None:
        self._items = items

    def __iter__(self) -> Iterator[Item]:
        return self._items  # so that a loop pays no call of `__next__` for each key

    def __next__(self) -> Item:
        return next(self._items)

    def __bool__(self) -> bool:
        return refuse_truth("iterate over it")

    def close(self) -> None:
        """End the iteration."""
        self._items.close()
