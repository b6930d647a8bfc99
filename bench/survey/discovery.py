"""The row on service discovery: the client's list, the commands, and `coord dns`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, suppress

from harness.cluster import HOST
from launcher import Server, free_port, until
from survey.crowds import open_sessions
from survey.nodes import TIMEOUT_S, command, connect
from survey.row import row
from survey.stage import Stage, read_until

CHANGES = 50
Change = Callable[[str], Awaitable[object]]
"""Writes a text into the metadata of an instance."""


def address(number: int) -> str:
    return f"10.{number >> 16}.{number >> 8 & 255}.{number & 255}:80"


@row(300, 3_000)
async def discovery(stage: Stage, n: int) -> None:
    """A service with n instances."""
    node = stage.node()
    async with connect(node) as owner, AsyncExitStack() as stack:
        sessions = await open_sessions(stack, owner, n)
        with stage.timed("register n"):
            registrations = [
                await stack.enter_async_context(one.register("api", address(at), metadata={"zone": "abc"[at % 3]}))
                for at, one in enumerate(sessions)
            ]

        async def change(text: str) -> None:
            await registrations[0].update({"zone": "a", "text": text})

        await time_client(stage, node, change)
        await time_commands(stage, node, change)
        await time_dns(stage, node, change)


async def time_client(stage: Stage, node: Server, change: Change) -> None:
    async with connect(node) as reader, AsyncExitStack() as stack:
        with stage.timed("open"):
            api = await stack.enter_async_context(reader.discover("api"))

        def use() -> None:
            with api.use():
                pass

        def pick_in_zone() -> None:
            api.pick(where=lambda one: one.metadata["zone"] == "a")

        stage.time("1 000 times pick()", api.pick, times=1_000)
        stage.time("1 000 times use()", use, times=1_000)
        stage.time("1 000 times pick(where=)", pick_in_zone, times=1_000)
        with stage.timed(f"{CHANGES} changes, a pick after each"):
            for number in range(CHANGES):
                version = api.version
                await change(f"client {number}")
                await api.changed(version)
                api.pick()


async def time_commands(stage: Stage, node: Server, change: Change) -> None:
    template = stage.directory / "template"
    template.write_text('{% for one in service("api") %}server {{ one.address }};\n{% endfor %}')
    stage.time("discover", command(node, "discover", "api"))
    stage.time("services", command(node, "services"))
    stage.time("render --once", command(node, "render", template, stage.directory / "rendered", "--once"))
    if not stage.wants(line := "discover --watch: 5 changes"):
        return
    with stage.running(command(node, "discover", "api", "--watch", "-w", "jsonl")) as output:
        await asyncio.to_thread(read_until, output, max(map(address, range(stage.size))).encode())
        await asyncio.sleep(0.5)  # until the whole first list is written
        with stage.timed(line):
            for number in range(5):
                await change(f"watched {number}")
                await asyncio.to_thread(read_until, output, b"watched %d" % number)


async def time_dns(stage: Stage, node: Server, change: Change) -> None:
    from dns import message, query

    port = free_port()
    question = message.make_query("api.service.coord", "A")

    def has_answer() -> bool:
        with suppress(OSError):
            return bool(query.tcp(question, HOST, TIMEOUT_S, port).answer)
        return False

    def ask() -> None:
        query.udp(question, HOST, TIMEOUT_S, port)

    with stage.running(command(node, "dns", f"--listen={HOST}:{port}")):
        await asyncio.to_thread(until, has_answer, TIMEOUT_S, "an answer of coord dns", each_s=0.1)
        stage.time("dns: 100 queries", ask, times=100)
        with stage.timed(f"dns: {CHANGES} changes, a query after each"):
            for number in range(CHANGES):
                await change(f"dns {number}")
                ask()
