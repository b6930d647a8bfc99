"""Helpers for the long-running commands `coord dns` and `coord render`.

They check for an optional library, open an async client, show warnings, and run until a signal arrives.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from importlib.util import find_spec

import trio

import coord
from coord.cli.daemon_status import Status
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.stdio import show_message
from coord.cli.waiting import showing_warnings
from coord.client.client import Client
from coord.client.connection.profile_file import PROFILE_LOG
from coord.client.recipes.outages import PAUSE_S
from coord.command_base.errors import SHOWN_MAX, CommandError
from coord.command_base.wait import may_pass
from coord.errors import CoordError
from coord.text.redaction import redact
from coord.text.shell import for_shell


def require(module: str, library: str) -> None:
    """Raise `CommandError`, with the command to install `library`, if its optional `module` is missing."""
    if find_spec(module) is None:
        raise CommandError(
            f"this command needs the library {library}, which is not installed. Install it with: "
            f"{for_shell(sys.executable)} -m pip install {library}"
        )


def report(text: str) -> None:
    """Print a message to stderr, redacted and truncated, because it may quote data of any size."""
    show_message(redact(text)[:SHOWN_MAX])


def connected(settings: Settings, *, waits: bool) -> AbstractAsyncContextManager[Client]:
    """Return an async context manager that connects to the cluster and yields the client.

    With `waits`, it keeps retrying during an outage, and reports on stderr that it is waiting (S45).
    """
    # `lasting_access` may prompt for a password, which blocks, so read it here, before the event loop starts.
    with cluster_errors():
        options = {"timeout": settings.command_timeout_s, "exactly_once": False, **settings.lasting_access}

    @asynccontextmanager
    async def connect() -> AsyncIterator[Client]:
        status = Status(report, "the cluster has answered")
        async with AsyncExitStack() as stack:
            while True:
                try:
                    attempt = coord.connect(settings.endpoints, **options)
                    attempt._connect_timeout = min(settings.dial_timeout_s, settings.command_timeout_s)
                    client = await stack.enter_async_context(attempt)
                    break
                except CoordError as error:
                    if not (waits and may_pass(error)):
                        raise
                    status.set(f"this command waits for the cluster: {error}")
                await trio.sleep(PAUSE_S)
            status.set("")
            yield client

    return connect()


def run_until_signal(work: Callable[[], Awaitable[None]], on_hangup: Callable[[], None] | None = None) -> bool:
    """Run `work`. Return True if it has finished, and False after Ctrl-C or SIGTERM. SIGHUP calls `on_hangup`."""

    async def cancel_at_signal(scope: trio.CancelScope) -> None:
        hangup = [signal.SIGHUP] if on_hangup else []
        with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM, *hangup) as signals:
            while await anext(signals) == signal.SIGHUP and on_hangup:
                on_hangup()
            scope.cancel()

    async def main() -> bool:
        is_finished = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(cancel_at_signal, nursery.cancel_scope)
            await work()
            is_finished = True
            nursery.cancel_scope.cancel()
        return is_finished

    with cluster_errors(), showing_warnings(PROFILE_LOG):
        try:
            return trio.run(main)
        except ExceptionGroup as group:
            error: Exception = group
            while isinstance(error, ExceptionGroup):
                error = error.exceptions[0]
            raise error from None
