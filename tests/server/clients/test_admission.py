"""One address cannot take all connections, and an operator gets in even from that address (S47)."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest
import trio

from coord.server.clients import admission, client_listener
from coord.server.clients.admission import FairLimit
from coord.transport.link import LinkClosed
from tests.server.clients.test_client_listener import served, works


def fill(limit: FairLimit, address: str) -> int:
    before = limit.count
    while limit.admits(address):
        limit.add(address)
    return limit.count - before


def test_one_address_gets_nearly_all_and_is_refused_first() -> None:
    limit = FairLimit(10_000)
    assert [fill(limit, address) for address in "abcde"] == [9_697, 293, 9, 1, 0]
    for _ in range(100):
        limit.remove("a")
    assert [limit.admits(address) for address in "abc"] == [False, True, True]


def test_an_operator_gets_in_beside_a_leak_at_its_own_address(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_listener, "OPERATOR_CONNECTIONS_MAX", 1)
    monkeypatch.setattr(admission, "OPERATOR_CONNECTION_S_MIN", 1_000)

    async def main() -> None:
        async with served(connections_max=2) as made, AsyncExitStack() as stack:

            async def enter(name: str):
                link = await stack.enter_async_context(await made.connect_as(name))
                await link.recv()
                await works(link)
                return link

            leaked = await enter("app")
            with pytest.raises(LinkClosed, match="reserves the last ones for clients at other addresses"):
                await enter("app")
            first = await enter("coord[1]@host")
            assert [one.name for one, _ in made.listener.connected.opened()] == ["app", "coord[1]@host"]
            with pytest.raises(LinkClosed, match="too many connections"):
                await enter("coord[2]@host")
            monkeypatch.setattr(admission, "OPERATOR_CONNECTION_S_MIN", 0)
            await enter("coord[2]@host")
            with pytest.raises(LinkClosed, match="another operator"):
                await first.recv()
            await works(leaked)

    trio.run(main)


def grpc_call() -> bytes:
    headers = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Range", ":authority": "localhost"}
    headers |= {"content-type": "application/grpc", "te": "trailers"}
    block = "".join(f"\0{len(name):c}{name}{len(value):c}{value}" for name, value in headers.items()).encode()
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\0\0\0\4\0\0\0\0\0"
    return preface + len(block).to_bytes(3, "big") + b"\1\4\0\0\0\1" + block


@pytest.mark.parametrize("call", [grpc_call(), b"POST /v3/watch HTTP/1.0\r\n\r\n"], ids=["grpc", "json"])
def test_the_limit_holds_for_etcds_clients(call: bytes) -> None:
    async def main() -> None:
        async with served(connections_max=1) as made, await made.connect() as first:
            await first.recv()
            async with await made.raw(call) as stream:
                assert b"too many connections" in b"".join([part async for part in stream])

    trio.run(main)
