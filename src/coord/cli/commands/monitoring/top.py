"""`coord top`: the members, the busiest clients, locks with waiters and the latest incidents, on one screen."""

from __future__ import annotations

import os
import signal
import sys
import termios
import tty
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any, Final

import trio

import coord
from coord.cli.command import Command
from coord.cli.commands.monitoring.mixed_clusters import why_mixed
from coord.cli.flags import Parsed, refuse_extra_arguments
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.json import document
from coord.cli.output.top import ROWS_MAX, Part, View, as_object, layout
from coord.cli.stdio import show
from coord.cli.terminal import can_redraw
from coord.command_base.errors import CommandError, describe_error
from coord.errors import ApiError, ClientError, DeadlineExceeded

_INTERVAL_S: Final = 1.0
"""How often most sections of the screen are refreshed. Nodes sample their load only once a second."""
_INCIDENTS_INTERVAL_S: Final = 5.0
"""Incidents are refreshed less often, because for each request the node must read the events of all members."""
_TIMEOUT_S_MIN: Final = 2.0
"""The minimum timeout of the screen's requests. On a slow network, three round trips are allowed instead. After a
timeout, the screen shows that section as missing, and the client fails over to another node."""
_INCIDENTS_MAX: Final = 5
_PIPE_COLUMNS: Final = 160
_ENTER: Final = b"\x1b[?1049h\x1b[?25l\x1b[?7l"
"""Escape codes that switch to the alternate screen, hide the cursor and turn off line wrapping. Wrapping is off because
terminals disagree on the width of some characters."""
_LEAVE: Final = b"\x1b[?7h\x1b[?25h\x1b[?1049l"
_SIGNALS: Final = (signal.SIGWINCH, signal.SIGTSTP, signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)

_Question = tuple[Part[Any], Callable[..., Awaitable[Any]], float]
"""One recurring request: the section of the screen that stores its response, the function that makes the request, and
the interval in seconds."""


def _top(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    settings.printer("report")
    is_live = settings.format in ("simple", "table") and can_redraw(sys.stdout)
    view = View()
    with cluster_errors():
        try:
            trio.run(_run, settings, settings.lasting_access, view, is_live)
        except BaseExceptionGroup as group:
            raise group.exceptions[0] from None
    if settings.is_json:
        show(document(as_object(view)))
    elif not is_live:
        show("".join(f"{text}\n" for text, _ in layout(view, _PIPE_COLUMNS)).encode())


async def _run(settings: Settings, access: dict[str, Any], view: View, is_live: bool) -> None:
    async with coord.connect(
        settings.endpoints, timeout=settings.dial_timeout_s, exactly_once=False, **access
    ) as client:
        # An error in this first request ends the command, since it usually means a wrong address or password. Errors of
        # later requests are only shown on the screen.
        began = trio.current_time()
        view.overview.answer = await client.overview(timeout=settings.command_timeout_s)
        timeout_s = max(_TIMEOUT_S_MIN, min(round(3 * (trio.current_time() - began)), settings.command_timeout_s))
        lists: list[_Question] = [
            (view.clients, partial(client.connections, sort="requests", limit=ROWS_MAX), _INTERVAL_S),
            (view.limits, client.limit_use, _INTERVAL_S),
            (view.locks, client.locks, _INTERVAL_S),
            (view.quotas, partial(client.quota_list, serializable=True), _INTERVAL_S),
            (view.incidents, partial(client.incidents, limit=_INCIDENTS_MAX), _INCIDENTS_INTERVAL_S),
            (view.mixed, partial(_compare_clusters, client, settings.endpoints), _INCIDENTS_INTERVAL_S),
        ]
        if is_live:
            questions = [(view.overview, client.overview, _INTERVAL_S), *lists]
            while await _follow(view, questions, timeout_s) == signal.SIGTSTP:
                os.kill(os.getpid(), signal.SIGSTOP)
        else:
            async with trio.open_nursery() as nursery:
                for part, call, _ in lists:
                    nursery.start_soon(_ask, part, call, settings.command_timeout_s)


async def _compare_clusters(client: coord.Client, endpoints: Sequence[str], timeout: float) -> str:
    """Query each endpoint's cluster id, and return a warning if they differ, or else an empty string (S49).

    The client sticks to one cluster, so its ordinary requests would never reveal a second one.
    """
    clusters: dict[str, int] = {}

    async def ask(endpoint: str) -> None:
        with suppress(ApiError, ClientError):
            clusters[endpoint] = (await client.status(endpoint, timeout=min(timeout, _TIMEOUT_S_MIN))).header.cluster_id

    async with trio.open_nursery() as nursery:
        for endpoint in endpoints if len(endpoints) > 1 else ():
            nursery.start_soon(ask, endpoint)
    return why_mixed(clusters)


async def _ask(part: Part[Any], call: Callable[..., Awaitable[Any]], timeout_s: float) -> None:
    try:
        part.answer = await call(timeout=timeout_s)
    except (ApiError, ClientError) as error:
        text = error.text if isinstance(error, DeadlineExceeded) else describe_error(error)[0]
        part.answer = None
        part.problem = text.removeprefix("etcdserver: ").removeprefix("coord: ")


async def _follow(view: View, questions: list[_Question], timeout_s: float) -> int:
    """Keep refreshing the screen. Return the number of the signal that stopped it, or 0 if the user pressed q."""

    async def poll(part: Part[Any], call: Callable[..., Awaitable[Any]], interval_s: float) -> None:
        # Each section of the screen is polled by its own task. Listing locks blocks without a quorum, and must not
        # delay the overview, which reports that the quorum is lost.
        while True:
            began = trio.current_time()
            await _ask(part, call, timeout_s)
            _draw(view)
            await trio.sleep_until(began + interval_s)

    ended_by = 0
    with trio.open_signal_receiver(*_SIGNALS) as signals, _full_screen():
        async with trio.open_nursery() as nursery:
            for question in questions:
                nursery.start_soon(poll, *question)
            if sys.stdin.isatty():
                nursery.start_soon(_cancel_at_q, nursery.cancel_scope)
            _draw(view)
            while (received := await anext(signals)) == signal.SIGWINCH:
                _draw(view)
            ended_by = received
            nursery.cancel_scope.cancel()
    return ended_by


async def _cancel_at_q(scope: trio.CancelScope) -> None:
    with suppress(OSError):
        while True:
            await trio.lowlevel.wait_readable(0)
            keys = os.read(0, 64)
            if not keys or b"q" in keys.lower():
                break
    scope.cancel()


def _draw(view: View) -> None:
    # Ignore write errors. If the terminal has closed, a SIGHUP follows and ends the command.
    with suppress(OSError, CommandError):
        size = os.get_terminal_size(1)
        columns = size.columns or 80
        rows = size.lines or 24
        lines = layout(view, columns, rows - 1)
        lines += [("", "")] * (rows - 1 - len(lines)) + [("q quits"[:columns], "2")]
        is_plain = bool(os.environ.get("NO_COLOR"))
        # Overwrite the screen line by line. Clearing all of it first would flicker on a slow connection.
        texts = (f"\x1b[K{text}" if is_plain else f"\x1b[K\x1b[{style}m{text}\x1b[m" for text, style in lines)
        show(("\x1b[H" + "\r\n".join(texts)).encode())


@contextmanager
def _full_screen() -> Iterator[None]:
    before = termios.tcgetattr(0) if sys.stdin.isatty() else None
    try:
        if before is not None:
            tty.setcbreak(0)
        show(_ENTER)
        yield
    finally:
        with suppress(termios.error, CommandError):
            if before is not None:
                termios.tcsetattr(0, termios.TCSAFLUSH, before)
            show(_LEAVE)


top = Command(
    "top",
    _top,
    usage="[flags]",
    text="""
    Show the cluster's current state: its members, the busiest clients, locks with waiters and the latest incidents.

    The screen is refreshed every second, until you press q. Everything except the locks works without a quorum. List
    all members in --endpoints, so that the command keeps working when one fails. If the output is piped, or with '-w
    json', it prints once and exits.
    """,
    examples="""
    coord top
    coord top | head -1                          # Healthy: the cluster can tolerate one member failure
    coord top -w json
    """,
)
