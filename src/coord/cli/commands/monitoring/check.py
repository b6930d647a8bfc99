"""`coord check perf`: can the cluster take a steady load of writes?"""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from coord.cli.command import Command, Group
from coord.cli.flags import Flag, Parsed, duration_value, refuse_extra_arguments, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.json import document
from coord.cli.progress import showing_progress
from coord.cli.stdio import show
from coord.command_base.errors import EXIT_ERROR, EXIT_FEATURE, EXIT_INPUT, CommandError
from coord.command_base.progress import Phase
from coord.text.printable import join_lines
from coord.text.quoting import quote

if TYPE_CHECKING:
    from coord.cli.commands.monitoring.perf_load import Report

_LOADS: Final = {"s": (150, 50), "m": (1000, 200), "l": (8000, 500), "xl": (15_000, 1000)}
"""For each size of `--load`: the number of puts per second, and the number of concurrent callers."""
_ALIASES: Final = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}
_CALLERS_PER_CONNECTION: Final = 10
_SLOWEST_S: Final = 0.5
"""As in `etcdctl check perf`, the check fails if any request takes longer than this. It is not a timeout."""
_DEVIATION_S: Final = 0.1
"""As in `etcdctl check perf`, the check fails if the standard deviation of the latencies exceeds this."""
_RATE_SHARE: Final = 0.9
_CLEANING_TIMEOUT_S: Final = 30.0
"""The timeout for deleting the test's keys afterwards. It is enough for a few million keys. A longer --command-timeout
overrides it."""


def _perf(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line)
    name = line.text("load")
    if _ALIASES.get(name, name) not in _LOADS:
        raise CommandError(f"unknown load option {name}", status=EXIT_FEATURE, hint="use s, m, l or xl")
    rate, callers = _LOADS[_ALIASES.get(name, name)]
    prefix = line.text("prefix")
    with settings.client() as client:
        if client.range_response(prefix, prefix=True, limit=1).kvs:
            raise CommandError(
                f"prefix {quote(prefix)} has keys. Choose a --prefix that has none",
                status=EXIT_INPUT,
                hint="the check deletes all keys below its prefix when it is done",
            )
        report = _run_load(settings, rate, callers, prefix, line.seconds("duration"))
        timeout_s = max(_CLEANING_TIMEOUT_S, settings.command_timeout_s)
        deleted = client.delete_response(prefix, prefix=True, timeout=timeout_s)
        if line.on("auto-compact"):
            revision = deleted.header.revision
            show(b"" if settings.is_json else b"Compacting with revision %d\n" % revision)
            client.compact(revision, physical=True, timeout=timeout_s)
            show(b"" if settings.is_json else b"Compacted with revision %d\n" % revision)
    text, is_good = verdict(report, rate)
    figures = {name: getattr(report, name) for name in ("puts_per_second", "slowest_s", "deviation_s", "errors")}
    show(document({"passed": is_good, **figures}) if settings.is_json else text.encode())
    if not is_good:
        raise CommandError("", status=EXIT_ERROR)


def _run_load(settings: Settings, rate: int, callers: int, prefix: str, duration_s: float) -> Report:
    """Run the load test: `callers` concurrent tasks, ten per client, together make `rate` puts per second."""
    # Imported lazily, so that other client commands do not pay for loading Trio.
    import trio

    import coord
    from coord.cli.commands.monitoring.perf_load import Model, generate_load

    phase = Phase("Writing keys", round(duration_s * 1000))

    def progress(elapsed_s: float) -> None:
        phase.begin().done = round(elapsed_s * 1000)

    options = {"timeout": settings.command_timeout_s, "name": "coord check", **settings.access}
    connect = partial(coord.connect, settings.endpoints, **options)

    async def run() -> Report:
        async with AsyncExitStack() as stack:
            count = callers // _CALLERS_PER_CONNECTION
            clients = [await stack.enter_async_context(connect()) for _ in range(count)]
            return await generate_load(clients, Model(rate, callers), prefix.encode(), duration_s, Random(), progress)

    with showing_progress("Connecting"), cluster_errors():
        return trio.run(run)


def verdict(report: Report, rate: int) -> tuple[str, bool]:
    """Return the PASS and FAIL lines for a load test's `report`, and whether the cluster passed."""
    lines = []
    if report.errors:
        lines.append("FAIL: too many errors")
        lines += [f"FAIL: ERROR({text}) -> {count}" for text, count in report.errors.items()]
    throughput = int(report.puts_per_second) + 1
    is_fast = report.puts_per_second > _RATE_SHARE * rate
    lines.append(
        f"PASS: Throughput is {throughput} writes/s" if is_fast else f"FAIL: Throughput too low: {throughput} writes/s"
    )
    is_in_time = report.slowest_s <= _SLOWEST_S
    slowest = f"{report.slowest_s:f}s"
    lines.append(f"PASS: Slowest request took {slowest}" if is_in_time else f"Slowest request took too long: {slowest}")
    is_steady = report.deviation_s <= _DEVIATION_S
    deviation = f"{report.deviation_s:f}s"
    lines.append(f"PASS: Stddev is {deviation}" if is_steady else f"Stddev too high: {deviation}")
    is_good = is_fast and is_in_time and is_steady and not report.errors
    lines.append("PASS" if is_good else "FAIL")
    return join_lines(lines) + "\n", is_good


check = Group(
    "check",
    text="Test whether a cluster can sustain a write load.",
    commands=(
        Command(
            "perf",
            _perf,
            usage="[flags]",
            text="""
            Write at a steady rate for a minute, and report whether the cluster keeps up.

            The cluster must reach 90 % of the rate. No write may take longer than 500 ms, and the standard deviation
            may be at most 100 ms. Otherwise the check fails, and the exit status is 1. Keys have 256 bytes after the
            prefix, and values 1 KiB. The keys are deleted at the end.

              load   writes/s   callers, ten to a connection
              s           150     50
              m          1000    200
              l          8000    500
              xl        15000   1000
            """,
            examples="""
            coord check perf
            coord check perf --load=l --duration=10s
            """,
            flags=(
                Flag("load", "The load: s, m, l or xl.", "s", text_value, "LOAD", means=tuple(_LOADS)),
                Flag(
                    "prefix",
                    "Prefix of the test's keys. No existing key may begin with it.",
                    "/coord-check-perf/",
                    text_value,
                    "PREFIX",
                ),
                Flag("duration", "How long to write.", 60.0, duration_value, "DURATION"),
                Flag("auto-compact", "Compact the history at the end."),
            ),
        ),
    ),
)
