"""A member's load: now, and at each step of the last 15 minutes. Pure.

The node reads its counters once a second, in a tick that it has anyway. So requests cost nothing more, and an idle node
sleeps as long as before.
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
    """A node's counters at one time. `writing_s` is the age of the write to the log that is under way."""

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
        """Return the mean time of the syncs since then, or 0 if there was none. One that hangs counts at once."""
        syncs = self.syncs - earlier.syncs
        took_s = max((self.synced_s - earlier.synced_s) / syncs if syncs else 0.0, self.writing_s)
        return max(round(took_s * 1e6), min(syncs, 1))


class Sample(NamedTuple):
    """One step of one member. `age` counts the steps that have ended since."""

    age: int
    requests_per_s: int
    sync_us: int
    lag: int
    size_bytes: int


def step_at(now: float) -> int:
    """Return the number of the last step that has ended."""
    return int(now // STEP_S) - 1


@define
class Sampler:
    """Keeps the samples of this member. A step in which it did not run has none."""

    _recent: deque[Reading] = field(factory=lambda: deque(maxlen=_RECENT_READINGS))
    _step_began: Reading | None = None
    _step_lag: int = 0
    _last_sync_us: int = 0
    _samples: deque[tuple[int, Sample]] = field(factory=lambda: deque(maxlen=STEPS))

    def note(self, reading: Reading) -> None:
        """Take the reading of this second."""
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
        """The step of the newest sample."""
        return self._samples[-1][0] if self._samples else 0

    def load(self, reading: Reading) -> tuple[int, int]:
        """Return the requests a second and the sync time of the last few seconds. An idle disk keeps its last time."""
        earlier = self._recent[0] if self._recent else reading
        return reading.requests_per_s(earlier), reading.sync_us(earlier) or self._last_sync_us

    def samples(self) -> list[list[int]]:
        """Return the samples for the wire. Members share no clock, so each names its age."""
        last = self.last_step
        return [[last - step, *sample[1:]] for step, sample in self._samples if last - step < STEPS]


@define
class Series:
    """Merges the samples of all members.

    It keeps what each has said. Otherwise the past of a chart would change when a member dies, or starts again.
    """

    _steps: dict[int, dict[int, Sample]] = field(factory=dict)
    """By step and by member."""

    def add(self, member: int, samples: Iterable[Sample], last_step: int) -> None:
        """Take a member's samples. The one of age 0 belongs to `last_step`."""
        for sample in samples:
            if sample.age < STEPS:
                self._steps.setdefault(last_step - sample.age, {})[member] = sample

    def to_wire(self, last_step: int) -> list[Any]:
        """Return coord.cddl's `series`, and forget what is older."""
        steps = range(last_step - STEPS + 1, last_step + 1)
        self._steps = {step: self._steps[step] for step in steps if step in self._steps}
        rows = [_merged(self._steps[step].values()) if step in self._steps else (None,) * 4 for step in steps]
        return [STEP_S, *map(list, zip(*rows, strict=True))]


def _merged(samples: Iterable[Sample]) -> tuple[int | None, ...]:
    _, rates, syncs_us, lags, sizes = zip(*samples, strict=True)
    return sum(rates), max(syncs_us) or None, max(lags), max(sizes)
