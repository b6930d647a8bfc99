"""Bugs planted in what drives a client on each event loop, and in the core that they share.

Each must be found on the event loop that its setting names.
"""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult


def _mutant(on: str, name: str, *patches: tuple[str, str, str], rule: str = "", seeds_max: int = 30) -> Mutant:
    return Mutant(name, rule or on, tuple(Patch(*patch) for patch in patches), seeds_max, setting=on)


_CORE: Final = (
    _mutant(
        "threads",
        "reuse the sequence number of a cancelled write",
        (
            "coord.client.core.client_core",
            "            call.give_up()\n            self._withdraw(call)\n",
            "            sequence, number = call.sequence, call.number\n"
            "            call.give_up()\n"
            "            if sequence is not None and sequence._next == number + 1:\n"
            "                sequence._next = sequence.low = number\n"
            "            self._withdraw(call)\n",
        ),
        rule="S18",
    ),
    _mutant(
        "asyncio",
        "retry no calls of a lost connection",
        (
            "coord.client.core.client_core",
            "        pending, connection.pending = connection.pending, {}\n",
            "        pending: dict[int, Call] = {}\n",
        ),
    ),
    _mutant(
        "asyncio",
        "continue a watch one revision too late",
        (
            "coord.client.core.subscriptions",
            "            subscription.connection = None\n            self.core.counters.watches_resumed += 1\n"
            "            self.subscribe(subscription)\n",
            "            subscription.connection = None\n            self.core.counters.watches_resumed += 1\n"
            "            subscription.state.next_revision += 1\n"
            "            self.subscribe(subscription)\n",
        ),
        rule="S30",
    ),
    _mutant(
        "threads",
        "do not wake the pump for a call that is sent again",
        (
            "coord.client.driver",
            "        if not from_pump and self._parked_pump is not None and core.has_frames:\n",
            "        if False:\n",
        ),
    ),
    # With this bug a shielded cleanup can last forever, and only the other event loops can end such a run.
    _mutant(
        "threads",
        "do not move the timer for a call that is due earlier",
        (
            "coord.client.driver",
            "        self._timer.deadline = self._timer_due\n",
            "",
        ),
    ),
    _mutant(
        "threads",
        "send a single call of a forked child",
        (
            "coord.client.driver",
            "channel.link.buffered_bytes or self._forks != forks.count():",
            "channel.link.buffered_bytes:",
        ),
        rule="S21",
    ),
    _mutant(
        "threads",
        "let a forked child keep the locks of its parent",
        ("coord.client.recipes.lease.deadline", "self._forks != forks.count()", "False"),
        rule="S21",
    ),
)

_ON_ASYNCIO: Final = (
    _mutant(
        "asyncio",
        "shield nothing on asyncio",
        (
            "coord.loops.on_asyncio.scopes",
            "        if scope.is_shield:\n            return scope\n",
            "        if scope.is_shield:\n            return None\n",
        ),
    ),
    _mutant(
        "asyncio",
        "forget a cancellation that was held back on asyncio",
        (
            "coord.loops.on_asyncio.scopes",
            "        if self.is_shield:\n            _redeliver(task)\n"
            "        if self.holds_foreign:\n            _redeliver_foreign(task)\n",
            "",
        ),
    ),
)

_ON_THREADS: Final = (
    _mutant(
        "threads",
        "shield nothing for threads",
        ("coord.loops.on_threads.scheduler", "            if scope.is_shield:\n                return False\n", ""),
    ),
    _mutant(
        "threads",
        "keep the timers in no order for threads",
        (
            "coord.loops.on_threads.scheduler",
            "        heapq.heappush(self._timers, (when, next(self._count), timer))\n",
            "        self._timers.append((when, next(self._count), timer))\n",
        ),
    ),
    _mutant(
        "threads",
        "give up a timer by removing the first for threads",
        (
            "coord.loops.on_threads.scheduler",
            "        timer.call = None\n        self._stale += 1\n",
            "        self._timers[0][2].call = None\n        self._stale += 1\n",
        ),
    ),
)

MUTANTS: Final = (*_CORE, *_ON_ASYNCIO, *_ON_THREADS)


def hunt(seed: int, setting: str) -> SeedResult:
    """Run one seed on the event loop that `setting` names."""
    from simulators.loops import sim

    try:
        report = sim.run(seed, on=setting)
    except Exception as error:
        return SeedResult(0, f"a run failed: {error!r}")
    return SeedResult(report.lines, report.found[0] if report.found else "")
