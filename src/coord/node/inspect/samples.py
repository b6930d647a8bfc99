"""Tracks a member's load, both right now and in five-second steps over the last 15 minutes. It does no I/O.

The node reads its counters once a second, during a tick that runs anyway. Sampling therefore adds no cost to requests,
and does not wake an idle node more often.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from typing import Any, Final, NamedTuple

from attrs import define, field

STEP_S: Final = 5
STEPS: Final = 15 * 60 // STEP_S
_RECENT_READINGS: Final = 3


class Reading(NamedTuple):
    """A node's counters at one moment. `writing_s` is how long the current write to the log has been running."""

    at: float
    requests: int
    syncs: int
    synced_s: float
    writing_s: float
    lag: int
    size_bytes: int

    def requests_per_s(self, earlier: Reading) -> int:
        """Return the rate of requests since an earlier reading."""
        return round((self.requests - earlier.requests) / (self.at - earlier.at)) if self.at > earlier.at else 0

    def sync_us(self, earlier: Reading) -> int:
        """Return the mean duration in microseconds of the log syncs since an earlier reading, or 0 if none ran.

        If a write that is still running has already taken longer than that, its duration is returned instead.
        """
        syncs = self.syncs - earlier.syncs
        took_s = max((self.synced_s - earlier.synced_s) / syncs if syncs else 0.0, self.writing_s)
        return max(round(took_s * 1e6), min(syncs, 1))


class Sample(NamedTuple):
    """One member's load during one five-second step. `age` is the number of steps that have ended since then."""

    age: int
    requests_per_s: int
    sync_us: int
    lag: int
    size_bytes: int


def step_at(now: float) -> int:
    """Return the number of the last `STEP_S`-second step that has ended by the time `now`."""
    return int(now // STEP_S) - 1


@define
class Sampler:
    """Keeps this member's load samples. There is no sample for a step during which the process was not running."""

    _recent: deque[Reading] = field(factory=lambda: deque(maxlen=_RECENT_READINGS))
    _step_began: Reading | None = None
    _step_lag: int = 0
    _last_sync_us: int = 0
    _samples: deque[tuple[int, Sample]] = field(factory=lambda: deque(maxlen=STEPS))

    def note(self, reading: Reading) -> None:
        """Record this second's reading of the counters, and add a sample if a step has just ended."""
        began = self._step_began = self._step_began or reading._replace(syncs=0, synced_s=0.0)
        if reading.syncs > (before := self._recent[-1] if self._recent else began).syncs:
            self._last_sync_us = reading._replace(writing_s=0.0).sync_us(before)
        self._recent.append(reading)
        self._step_lag = max(self._step_lag, reading.lag)
        if step_at(reading.at) > step_at(began.at):
            rate = reading.requests_per_s(began)
            sync_us = reading.sync_us(began)
            self._samples.append((step_at(reading.at), Sample(0, rate, sync_us, self._step_lag, reading.size_bytes)))
            self._step_began = reading
            self._step_lag = 0

    @property
    def last_step(self) -> int:
        """The number of the five-second step in which the newest sample was taken, or 0 if there is no sample."""
        return self._samples[-1][0] if self._samples else 0

    def load(self, reading: Reading) -> tuple[int, int]:
        """Return the requests per second and the log sync time in microseconds, over the last few seconds.

        If there was no sync in that time, the last measured sync time is returned.
        """
        earlier = self._recent[0] if self._recent else reading
        return reading.requests_per_s(earlier), reading.sync_us(earlier) or self._last_sync_us

    def samples(self) -> list[list[int]]:
        """Return the samples in wire format. Each has an age rather than a time, because members share no clock."""
        last = self.last_step
        return [[last - step, *sample[1:]] for step, sample in self._samples if last - step < STEPS]


@define
class Series:
    """Merges the load samples of all members into time series for the cluster.

    It remembers the samples that each member has reported. Otherwise the past part of a chart would change whenever a
    member dies or restarts.
    """

    _steps: dict[int, dict[int, Sample]] = field(factory=dict)
    """The samples, by step number and then by member id."""

    def add(self, member: int, samples: Iterable[Sample], last_step: int) -> None:
        """Store a member's samples. Their ages are counted back from the step `last_step`."""
        for sample in samples:
            if sample.age < STEPS:
                self._steps.setdefault(last_step - sample.age, {})[member] = sample

    def to_wire(self, last_step: int) -> list[Any]:
        """Return the series up to `last_step` as coord.cddl's `series`, and discard steps older than 15 minutes."""
        steps = range(last_step - STEPS + 1, last_step + 1)
        self._steps = {step: self._steps[step] for step in steps if step in self._steps}
        rows = [_merged(self._steps[step].values()) if step in self._steps else (None,) * 4 for step in steps]
        return [STEP_S, *map(list, zip(*rows, strict=True))]


def _merged(samples: Iterable[Sample]) -> tuple[int | None, ...]:
    _, rates, syncs_us, lags, sizes = zip(*samples, strict=True)
    return sum(rates), max(syncs_us) or None, max(lags), max(sizes)
