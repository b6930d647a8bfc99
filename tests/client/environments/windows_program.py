"""Uses each client as a program on Windows would: `windows_program.py STACK`, with `COORD_ENDPOINTS` or a profile."""

import asyncio
import sys
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

import trio

import coord

LARGE = bytes(1_000_000)


@dataclass
class Style:
    colour: str


def blocking():
    with coord.connect_sync(timeout=30) as client, TemporaryDirectory() as directory:
        with client.watch("windows/k") as watch, client.lock("windows/job", wait=30) as lock:
            client.put("windows/k", LARGE, fence=lock)
            assert next(iter(watch)).events[0].kv.value == LARGE
            assert client.holder("windows/job").fence == lock.fence
        assert client.holder("windows/job") is None
        client.put("windows/settings/colour", b"red")
        cache = Path(directory, "settings.json")
        with client.settings("windows/settings", Style, cache_file=cache):
            pass
        assert b"red" in cache.read_bytes()


async def awaiting():
    async with coord.connect(timeout=30) as client:
        async with client.watch("windows/k") as watch, client.lock("windows/job", wait=30) as lock:
            await client.put("windows/k", LARGE, fence=lock)
            assert (await anext(aiter(watch))).events[0].kv.value == LARGE
            assert (await client.holder("windows/job")).fence == lock.fence
        assert await client.holder("windows/job") is None


def on_selector_loop():
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(awaiting())


STACKS = {"blocking": blocking, "asyncio": on_selector_loop, "trio": lambda: trio.run(awaiting)}

if __name__ == "__main__":
    STACKS[sys.argv[1]]()
    print("works")
