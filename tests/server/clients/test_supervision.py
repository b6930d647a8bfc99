"""A bug in a connection ends only that, whichever task runs its code. An error of the disk ends the process."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
import trio

from coord.errors import DiskError
from coord.etcd.connection import JsonConnection
from coord.loops.shared_tasks import supervise
from tests.etcd.rig import posted
from tests.server.clients.test_client_listener import served, works

everywhere = pytest.mark.parametrize("place", ["request", "task", "tick", "reply", "notification", "flush"])


async def fail_in(place: str, error: Exception) -> None:
    def fail(*_: Any) -> None:
        raise error

    async def task() -> None:
        fail()

    async with served() as made, await made.connect() as bystander:
        await bystander.recv()
        made.node.log = made.log
        async with await made.raw(posted("kv/range", {"key": "aw=="})) as victim:
            await victim.receive_some()
            [connection] = [one for one in made.listener._connections if isinstance(one, JsonConnection)]
            if place == "request":
                connection._server.receive = fail
                await victim.send_all(b"POST")
            elif place == "task":
                connection.start_soon(task, "bug")
            elif place == "tick":
                connection._server.tick = fail
            elif place == "reply":
                connection.requester.request(20, [b"k"], fail)
            elif place == "notification":
                connection.requester._on_notification = fail
                connection.requester.notify(b"")
            else:
                connection._write = fail
                connection.requester.flush()
            async for _ in victim:
                pass
        if isinstance(error, DiskError):
            await trio.sleep_forever()  # until the listener raises it
        await works(bystander)
        assert {line["error"] for line in made.log.of("client.connection.failed")} == {repr(error)}


@pytest.mark.slow
@everywhere
def test_a_bug_ends_only_its_connection(place: str) -> None:
    trio.run(supervise, partial(fail_in, place, RuntimeError("a bug")))


@pytest.mark.slow
@everywhere
def test_an_error_of_the_disk_ends_the_process(place: str) -> None:
    with pytest.raises(ExceptionGroup) as caught:
        trio.run(supervise, partial(fail_in, place, DiskError("read: I/O error")))
    assert caught.value.split(DiskError)[1] is None
