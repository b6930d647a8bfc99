"""Simulates exactly once: programs write through real clients while answers are lost.

At the end, everything is counted.

    python -m simulators.programs.exactly_once_sim --seed 7 --trace
    python -m simulators.programs.exactly_once_sim --seeds 0:100

Each call writes its own key. The key's version shows what happened, and is 1 if the write was applied once. If the call
returned, that must be so, and its answer must fit. If the outcome is unknown, it may be so. If the call was refused, it
must not.
"""

from __future__ import annotations

import random
import sys
from collections import Counter
from collections.abc import Callable
from enum import Enum
from typing import Any, Final

import trio
from attrs import define, field

import coord
from coord.client import op
from coord.client.client import Client
from coord.errors import (
    AnswerGone,
    ApiError,
    ConnectionFailed,
    CoordError,
    DeadlineExceeded,
    OutcomeUnknown,
    Unavailable,
)
from coord.protocol.ops import Op
from coord.testing.checks.history import History
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.deterministic import Trace, fork, run_traced
from simulators.model.replay import Replay, replay
from simulators.nodes.convergence import check_end, converge, until_converged
from simulators.nodes.faults import FAULTS, Fault, Nemesis
from simulators.nodes.operator_faults import CHANGES
from simulators.nodes.workloads.clients import World
from simulators.programs.link_faults import LINK_FAULTS
from simulators.seeds import play

VACUOUS: Final = "too little happened to prove anything"
DURATION_S_MAX: Final = 120.0
"""In virtual time. A longer run hangs."""
ALL_FAULTS: Final[dict[str, Fault]] = {
    **FAULTS,
    **{name: CHANGES[name] for name in ("move", "stop", "roll", "silence")},
    **LINK_FAULTS,
}
LONG_TIMEOUT_S: Final = 30.0
"""A call that waits this long outlives every fault, and is answered."""
DONE_MIN: Final = 5
"""A run with fewer successful calls proves nothing."""
MUST_HAPPEN: Final = (
    "answers that came after a retry",
    "calls of unknown outcome",
    "calls of unknown outcome that happened",
    "calls that were cancelled",
    "clients that were forgotten",
    "elections",
    "writes that are in the log twice",
)
COVERAGE_SEEDS: Final = 40
"""In this many seeds, everything must happen at least once."""
_REFUSALS: Final = (Unavailable, DeadlineExceeded, ConnectionFailed)
"""Errors of calls that had no effect."""


class Outcome(Enum):
    """What a program knows of its call."""

    OPEN = "open"
    """It never returned, because its program was killed."""
    DONE = "done"
    UNKNOWN = "unknown"
    REFUSED = "refused"
    CANCELLED = "cancelled"


@define(eq=False)
class Attempt:
    """A call that writes `key`. No other call writes it."""

    key: bytes
    what: str
    outcome: Outcome = Outcome.OPEN
    revision: int = 0
    """The revision in the answer."""
    error: str = ""


@define(eq=False)
class CallLog:
    """All calls of the programs."""

    randomness: random.Random
    trace: Callable[..., None]
    ends_at: float
    attempts: list[Attempt] = field(factory=list)
    increments: Counter[Outcome] = field(factory=Counter)
    violations: list[str] = field(factory=list)
    """Errors that programs noticed."""

    def begin(self, what: str) -> Attempt:
        """Start a call."""
        attempt = Attempt(b"once/%d" % len(self.attempts), what)
        self.attempts.append(attempt)
        self.trace("call", key=attempt.key, does=what)
        return attempt

    @property
    def is_over(self) -> bool:
        """True when programs should stop."""
        return trio.current_time() >= self.ends_at


@define
class Plan:
    """The choices of a seed."""

    seed: int
    size: int
    seconds: float
    programs: int
    tasks: int
    """For each program. They share its client."""
    timeout: float
    faults: tuple[str, ...]
    tracks: int
    options: dict[str, Any]

    @property
    def is_certain(self) -> bool:
        """Every call must be answered: it waits long enough, and no client is forgotten."""
        return self.timeout >= LONG_TIMEOUT_S and self.options["client_records_max"] > self.seconds * 100

    @staticmethod
    def of(seed: int) -> Plan:
        """Draw a plan. Each seed has another subset of the faults, and other sizes."""
        randomness = random.Random(seed)
        programs = randomness.randint(2, 4)
        return Plan(
            seed=seed,
            size=randomness.choice((3, 3, 3, 5)),
            seconds=randomness.choice((4.0, 6.0, 8.0)),
            programs=programs,
            tasks=randomness.choice((1, 3, 10)),
            timeout=randomness.choice((1.0, 3.0, 5.0, LONG_TIMEOUT_S)),
            faults=tuple(name for name in ALL_FAULTS if randomness.random() < 0.5),
            tracks=randomness.choice((1, 2, 3)),
            options={
                "snapshot_count": randomness.choice((10, 200, 10_000)),
                "catch_up_entries": randomness.choice((20, 5000)),
                # With so few records, a client is forgotten as soon as others come.
                "client_records_max": randomness.choice((1, programs, 10_000, 10_000)),
            },
        )


@define
class Report:
    """The result of a run."""

    plan: Plan
    found: list[str] = field(factory=list)
    digest: str = ""
    lines: int = 0
    happened: Counter[str] = field(factory=Counter)

    def __str__(self) -> str:
        verdict = "ok" if not self.found else "FAILED"
        counts = ", ".join(f"{name}: {count}" for name, count in sorted(self.happened.items()))
        return f"seed {self.plan.seed}: {verdict}, {self.plan.size} members, {counts}; trace {self.digest[:12]}"


def run(seed: int, show: Callable[[str], None] | None = None, plan: Plan | None = None) -> Report:
    """Run a seed and check it. Raises unexpected errors of nodes and clients."""
    report = Report(plan or Plan.of(seed))
    trace = run_traced(seed, lambda trace: _play(report, trace), DURATION_S_MAX, show)
    report.digest = trace.digest
    report.lines = trace.lines
    return report


async def _play(report: Report, trace: Trace) -> None:
    plan = report.plan
    randomness = random.Random(plan.seed)
    async with open_cluster(plan.size, seed=plan.seed, trace=trace, founds_newest=False, **plan.options) as cluster:
        call_log = CallLog(fork(randomness), trace, trio.current_time() + plan.seconds)
        nemesis = Nemesis(cluster, fork(randomness), {name: ALL_FAULTS[name] for name in plan.faults}, call_log.ends_at)
        async with trio.open_nursery() as nursery:
            for index in range(plan.programs):
                nursery.start_soon(_supervise, cluster, call_log, fork(randomness), f"p{index}", plan)
            await nemesis.run(plan.tracks)
            await trio.sleep_until(call_log.ends_at)
            nursery.cancel_scope.cancel()
        report.found += await converge(
            cluster, World(cluster.processes, History(), fork(randomness), trace, call_log.ends_at)
        )
        # Every call has ended by then, because it is repeated only until its timeout.
        for program in cluster.programs.by_name.values():
            with trio.move_on_after(2 * plan.timeout + 1.0):
                await program.ended.wait()
        if not report.found:
            await _check(report, cluster, call_log)


# -- programs ---------------------------------------------------------------------------------------------------------


async def _supervise(cluster: Cluster, call_log: CallLog, randomness: random.Random, name: str, plan: Plan) -> None:
    """Run a program, and start it again after it was killed."""
    while not call_log.is_over:
        await cluster.launch(name, _work, cluster, call_log, fork(randomness), plan).ended.wait()
        await trio.sleep(0.2)


async def _work(cluster: Cluster, call_log: CallLog, randomness: random.Random, plan: Plan) -> None:
    while not call_log.is_over:
        # Sometimes a program opens a new client, which registers again.
        ends_at = min(trio.current_time() + randomness.uniform(0.5, 10), call_log.ends_at)
        try:
            async with cluster.client(timeout=plan.timeout) as client, trio.open_nursery() as nursery:
                for _ in range(plan.tasks):
                    nursery.start_soon(_write, client, call_log, fork(randomness), ends_at)
        except ConnectionFailed:
            continue


async def _write(client: Client, call_log: CallLog, randomness: random.Random, ends_at: float) -> None:
    while trio.current_time() < ends_at:
        await trio.sleep(randomness.expovariate(15))
        if randomness.random() < 0.2:
            await _increment(client, call_log)
            continue
        what = randomness.choice(tuple(_CALLS))
        attempt = call_log.begin(what)
        limit_s = randomness.choice((0.01, 0.1, 1.0)) if randomness.random() < 0.15 else 60.0
        with trio.move_on_after(limit_s) as limit:
            await _try(client, call_log, attempt)
        if limit.cancelled_caught:
            attempt.outcome = Outcome.CANCELLED
        call_log.trace(
            "ended", key=attempt.key, outcome=attempt.outcome.value, revision=attempt.revision, error=attempt.error
        )


async def _try(client: Client, call_log: CallLog, attempt: Attempt) -> None:
    try:
        attempt.revision = await _CALLS[attempt.what](client, attempt.key)
        attempt.outcome = Outcome.DONE
    except OutcomeUnknown as error:
        attempt.outcome = Outcome.UNKNOWN
        attempt.error = error.text
    except _REFUSALS as error:
        attempt.outcome = Outcome.REFUSED
        attempt.error = str(error)
    except (ApiError, _WrongAnswer) as error:
        # No other call writes this key, so any refusal by the cluster is an error.
        attempt.outcome = Outcome.UNKNOWN
        attempt.error = str(error)
        call_log.violations.append(f"{attempt.what} of {attempt.key!r} was answered {error!r}")


class _WrongAnswer(CoordError):
    """The answer does not fit a write that was applied once."""


async def _put(client: Client, key: bytes) -> int:
    return await client.put(key, b"v")


async def _create(client: Client, key: bytes) -> int:
    """S18: if the write were applied again, the compare would fail, because the key exists."""
    made = await client.txn(
        when=[coord.version(key) == 0], then=[op.put(key, b"v")], orelse=[op.get(key, keys_only=True)]
    )
    if not made.succeeded:
        raise _WrongAnswer(f"it is there already: {made.responses}")
    return int(made.header.revision)


async def _create_large(client: Client, key: bytes) -> int:
    """The answer is too large to be recorded. A second send only gets its revision."""
    large = [op.put(key + b"/large", b"v" * 1500), op.get(key + b"/large")]
    try:
        made = await client.txn(when=[coord.version(key) == 0], then=[op.put(key, b"v"), *large])
    except AnswerGone as gone:
        revision, succeeded = gone.details
        if not succeeded:
            raise _WrongAnswer("it is there already") from None
        return int(revision)
    if not made.succeeded:
        raise _WrongAnswer("it is there already")
    return int(made.header.revision)


async def _grant(client: Client, key: bytes) -> int:
    """If it were granted again, the lease would exist already."""
    lease = int(key.rpartition(b"/")[2]) + 1
    await client.lease_grant(3600, lease=lease)
    return await client.put(key, b"v", lease=lease)


_CALLS: Final = {"put": _put, "create": _create, "create large": _create_large, "grant": _grant}


async def _increment(client: Client, call_log: CallLog) -> None:
    outcome = Outcome.OPEN
    call_log.increments[outcome] += 1
    try:
        await client.update("counter", lambda value: b"%d" % (int(value or b"0") + 1))
        outcome = Outcome.DONE
    except OutcomeUnknown:
        outcome = Outcome.UNKNOWN
    except _REFUSALS:
        outcome = Outcome.REFUSED
    call_log.increments[Outcome.OPEN] -= 1
    call_log.increments[outcome] += 1


# -- verdict ----------------------------------------------------------------------------------------------------------


async def _check(report: Report, cluster: Cluster, call_log: CallLog) -> None:
    async with cluster.client("checker") as client:
        pairs = await client.range_response("once/", prefix=True)
        counter = await client.get("counter")
    await until_converged(cluster)
    plan = report.plan
    played = replay(cluster.ledger)
    report.found += check_end(cluster, played)
    report.found += call_log.violations
    versions = {pair.key: (pair.version, pair.mod_revision) for pair in pairs.kvs if not pair.key.endswith(b"/large")}
    for attempt in call_log.attempts:
        version, revision = versions.pop(attempt.key, (0, 0))
        if wrong := _violation_in(attempt, version, revision):
            report.found.append(f"{attempt.what} of {attempt.key!r} {wrong} ({attempt.outcome.value}: {attempt.error})")
        elif plan.is_certain and attempt.outcome in (Outcome.UNKNOWN, Outcome.REFUSED):
            report.found.append(f"{attempt.what} of {attempt.key!r} was given up: {attempt.error}")
        report.happened[f"{attempt.what} done"] += attempt.outcome is Outcome.DONE
        report.happened["calls of unknown outcome that happened"] += attempt.outcome is Outcome.UNKNOWN and version == 1
    report.found += [f"nobody wrote {key!r}" for key in versions]
    count = int(counter.value) if counter else 0
    least = call_log.increments[Outcome.DONE]
    doubtful = call_log.increments[Outcome.UNKNOWN] + call_log.increments[Outcome.OPEN]
    if not least <= count <= least + doubtful:
        report.found.append(f"{least} increments are done and {doubtful} in doubt, and the counter says {count}")
    _tally(report, cluster, call_log, played)


def _violation_in(attempt: Attempt, version: int, revision: int) -> str:
    """Return the error in the result of a call, or an empty string."""
    if version > 1:
        return f"was done {version} times"
    match attempt.outcome:
        case Outcome.DONE if not version:
            return "is lost"
        case Outcome.DONE if attempt.revision != revision:
            return f"was answered revision {attempt.revision}, but was done at {revision}"
        case Outcome.REFUSED if version:
            return "was refused, but was done"
    return ""


def _tally(report: Report, cluster: Cluster, call_log: CallLog, played: Replay) -> None:
    outcomes = Counter(attempt.outcome for attempt in call_log.attempts)
    sent = Counter((one.client, one.number) for one in played.writes if one.number)
    done_keys = {attempt.key for attempt in call_log.attempts if attempt.outcome is Outcome.DONE}
    twice = {pair for pair, count in sent.items() if count > 1}
    answered_twice = {
        one.arguments[0] for one in played.writes if (one.client, one.number) in twice and one.op == Op.PUT
    } & done_keys
    report.happened += Counter(
        {
            "calls done": outcomes[Outcome.DONE],
            "calls of unknown outcome": outcomes[Outcome.UNKNOWN],
            "calls that were refused": outcomes[Outcome.REFUSED],
            "calls that were cancelled": outcomes[Outcome.CANCELLED],
            "calls that never ended": outcomes[Outcome.OPEN],
            "increments done": call_log.increments[Outcome.DONE],
            "writes that are in the log twice": len(twice),
            "answers that came after a retry": len(answered_twice),
            "clients that were forgotten": sum(
                "cluster has dropped the record" in one.error for one in call_log.attempts
            ),
            "elections": cluster.happened["raft.election.won"],
        }
    )
    if outcomes[Outcome.DONE] < DONE_MIN:
        report.found.append(f"{VACUOUS}: {report}")


def main(arguments: list[str] | None = None) -> int:
    """See the module's docstring. Return the number of failed seeds."""
    return play(arguments, run, MUST_HAPPEN, COVERAGE_SEEDS)


if __name__ == "__main__":
    sys.exit(min(main(), 1))
