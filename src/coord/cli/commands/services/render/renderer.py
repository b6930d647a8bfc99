"""The loop of `coord render`: render the template at one revision, watch the keys that it read, and repeat."""

from __future__ import annotations

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Final

import trio

from coord.cli.commands.services.render.target import Target
from coord.cli.commands.services.render.template import Template
from coord.cli.daemon_status import REACHABLE, UNREACHABLE, Status
from coord.client.client import Client
from coord.client.core.retry import is_outage
from coord.client.recipes.outages import PAUSE_S
from coord.command_base.errors import CommandError
from coord.errors import Compacted, CoordError
from coord.types import KeyValue

READS_MAX: Final = 1000
"""The most distinct reads that one template may make. It is limited because each read becomes a watch."""
SETTLE_S: Final = 0.2
"""How long to wait after a change before rendering again, so that a burst of changes causes only one reload."""
RETRY_S: Final = 5.0
"""How soon to retry after writing the file, the check or the command has failed. They may succeed later even if no key
changes."""


class Reads:
    """The keys read during one rendering of a template.

    All reads use the revision of the first, so they are consistent.
    """

    def __init__(self, client: Client) -> None:
        self._client = client
        self._revision = 0
        self.found: dict[tuple[bytes, bool], Sequence[KeyValue]] = {}

    async def render(self, template: Template) -> bytes:
        """Render in a thread, so that a slow template blocks neither the connection nor Ctrl-C."""

        def read(key: bytes, is_prefix: bool) -> Sequence[KeyValue]:
            return trio.from_thread.run(self._read, key, is_prefix)

        return await trio.to_thread.run_sync(template.render, read, abandon_on_cancel=True)

    async def changed(self, reloaded: trio.Event, cluster: Status) -> None:
        """Return once anything that was read may have changed, or the template is `reloaded`."""
        unwatched = set(self.found)

        async def follow(key: bytes, is_prefix: bool) -> None:
            try:
                async with self._client.watch(key, prefix=is_prefix, since=self._revision + 1) as watch:
                    unwatched.remove((key, is_prefix))
                    if not unwatched:
                        cluster.set("")
                    while not any(batch.events for batch in await watch.news()):
                        cluster.set("" if watch.is_live else UNREACHABLE)
            except CoordError as error:
                cluster.set(str(error))
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for key, is_prefix in self.found:
                nursery.start_soon(follow, key, is_prefix)
            await reloaded.wait()
            nursery.cancel_scope.cancel()

    async def _read(self, key: bytes, is_prefix: bool) -> Sequence[KeyValue]:
        if (key, is_prefix) not in self.found:
            if len(self.found) >= READS_MAX:
                raise ValueError(f"a template may make at most {READS_MAX} reads: use keys() to read many keys at once")
            response = await self._client.range_response(key, prefix=is_prefix, revision=self._revision)
            self._revision = self._revision or response.header.revision
            self.found[key, is_prefix] = response.kvs
        return self.found[key, is_prefix]


async def render_once(connection: AbstractAsyncContextManager[Client], template: Template, target: Target) -> None:
    """Render `template` once, and bring the output file `target` up to date.

    Raises `CommandError`, and any error from a request to the cluster.
    """
    try:
        async with connection as client:
            await target.update(await Reads(client).render(template))
    except Exception:
        await target.retry(RETRY_S)
        raise


async def keep_rendering(
    connection: AbstractAsyncContextManager[Client],
    template: Template,
    target: Target,
    interval_s: float,
    report: Callable[[str], None],
) -> None:
    """Keep the file up to date until cancelled. Raises only at startup, for errors that no change of a key can fix.

    After the file has changed or the reload command has run, neither happens again for `interval_s`. A pending reload
    command is retried even while the cluster is unreachable or the next rendering fails.
    """
    retry = partial(target.retry, max(RETRY_S, interval_s))
    cluster = Status(report, REACHABLE)
    file = Status(report, "the file is up to date again")
    has_begun = False
    async with _connected(connection, retry) as client:
        while True:
            await trio.sleep_until(target.changed_at + interval_s)
            reads = Reads(client)
            reloaded = template.reloaded
            retry_s = math.inf
            try:
                await target.update(await reads.render(template))
                file.set("")
            except CoordError as error:
                await retry()
                if not (has_begun or is_outage(error) or isinstance(error, Compacted)):
                    raise
                cluster.set(str(error))
                await trio.sleep(PAUSE_S)
                continue
            except CommandError as error:
                await retry()
                if not (has_begun or reads.found):
                    raise
                file.set(error.text)
                retry_s = RETRY_S
            has_begun = True
            with trio.move_on_after(retry_s):
                await reads.changed(reloaded, cluster)
            await trio.sleep(SETTLE_S)


@asynccontextmanager
async def _connected(
    connection: AbstractAsyncContextManager[Client], meanwhile: Callable[[], Awaitable[None]]
) -> AsyncIterator[Client]:
    """Enter `connection`, and call `meanwhile` periodically for as long as connecting takes."""
    is_connected = trio.Event()
    has_ended = trio.Event()

    async def repeat() -> None:
        while not is_connected.is_set():
            with trio.move_on_after(PAUSE_S) as pause:
                await is_connected.wait()
            if pause.cancelled_caught:
                await meanwhile()
        has_ended.set()

    # The client opens its own nursery inside this one. Nurseries must nest, so this one has to stay open for as long as
    # the client does.
    async with trio.open_nursery() as nursery:
        nursery.start_soon(repeat)
        async with connection as client:
            is_connected.set()
            await has_ended.wait()
            yield client
