"""A node ends each page by its size, and no page makes it scan the rest. Older nodes get ranges with a limit."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio
import trio.testing

from coord import Client
from coord.client.pages import Cursor, read_async
from coord.client.responses import RangeResponse
from coord.errors import InvalidArgument, PermissionDenied, Unimplemented
from coord.mvcc.reads.ranges import RangeReader
from coord.node.dispatch import Dispatcher
from coord.node.node import Node
from coord.protocol.ops import Method
from coord.testing import open_cluster
from coord.testing.sim.node import SimClient, SimHost
from tests.node import test_users
from tests.node.conftest import play

KEYS = [b"k%02d" % number for number in range(40)]


@pytest.fixture(autouse=True)
def small_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"RANGE_PAGE_BYTES": 1000, "RANGE_SLICE_BYTES": 200, "RANGE_SLICE_KEYS": 7}.items():
        monkeypatch.setattr(f"coord.mvcc.reads.ranges.{name}", value)


def with_keys(scenario: Callable[[Client], Awaitable[None]]) -> None:
    async def main() -> None:
        async with open_cluster(1, seed=1) as cluster, cluster.client() as client:
            for key in KEYS:
                await client.put(key, bytes(100))
            await scenario(client)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def pages_under_writes(client: Client, **options: Any) -> list[RangeResponse]:
    """Read all pages. A key is created after each, so the index does not have the next count."""
    cursor = Cursor.of("k", {"prefix": True, **options})
    pages = []
    while not cursor.is_last:
        pages.append(await read_async(cursor.next_page(), lambda first, some: client._page(first, some, None)))
        await client.put(b"k99-%d" % len(pages), b"later")
    await client.delete("k99", prefix=True)
    return pages


def test_pages_end_by_their_size_and_make_up_the_range() -> None:
    async def scenario(client: Client) -> None:
        options: Any
        for options in ({}, {"limit": 25}, {"limit": 40}, {"revision": 30}, {"min_mod_revision": 9}):
            whole = await client.range_response("k", prefix=True, **options)
            pages = await pages_under_writes(client, **options)
            assert [kv for page in pages for kv in page.kvs] == whole.kvs
            assert all(0 < len(page.kvs) < 12 for page in pages)
            assert [page.more for page in pages] == [True] * (len(pages) - 1) + [whole.more]
            before = [0, *(KEYS.index(page.kvs[-1].key) + 1 for page in pages[:-1])]
            assert [page.count for page in pages] == [whole.count - count for count in before]

    with_keys(scenario)


def test_no_page_scans_the_keys_behind_it(monkeypatch: pytest.MonkeyPatch) -> None:
    scanned: list[bytes] = []
    keys_of = RangeReader._keys

    def counted(*arguments: Any) -> Any:
        for keys in keys_of(*arguments):
            scanned.extend(keys)
            yield keys

    async def scenario(client: Client) -> None:
        monkeypatch.setattr(RangeReader, "_keys", counted)
        assert len(await pages_under_writes(client)) > 3
        assert len(scanned) < 2 * len(KEYS)

    with_keys(scenario)


def test_a_call_that_a_node_lacks_fails_with_the_error_of_that_node(monkeypatch: pytest.MonkeyPatch) -> None:
    dispatch = Dispatcher.dispatch

    def older(self: Dispatcher, sink: Any, request_id: int, method: int, *rest: Any) -> None:
        dispatch(self, sink, request_id, 999 if method == Method.RANGE_PAGE else method, *rest)

    async def scenario(client: Client) -> None:
        with pytest.raises(Unimplemented, match=r"^unknown method 999$"):
            await anext(aiter(client.range("k", prefix=True, page=9)))

    monkeypatch.setattr(Dispatcher, "dispatch", older)
    with_keys(scenario)


@pytest.mark.slow
def test_a_page_needs_the_permission_and_the_order_of_keys() -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        await test_users.secure(SimClient(node))
        ann = await test_users.user(node, "ann")
        assert await ann.request(Method.RANGE_PAGE, [b"app/", b"app0"]) == [[], False, 0]
        with pytest.raises(PermissionDenied):
            await ann.request(Method.RANGE_PAGE, [b"app/", b"b"])
        with pytest.raises(InvalidArgument, match="use a plain range request"):
            await ann.request(Method.RANGE_PAGE, [b"app/", b"app0", 0, 0, 2])

    play(scenario, test_users.host())
