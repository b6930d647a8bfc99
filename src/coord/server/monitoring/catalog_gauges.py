"""Computes the metrics about queues and jobs.

The node reads their state with the client's own code in `client/work_keys/`, by sending requests to itself. It sends
only a few at a time, so that other requests are served in between (S47). The results are cached, and the key index
shows which queues and jobs have changed since. The metrics need no login, so they name only the queues and jobs that
the setting `metrics-prefixes` selects.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from contextlib import suppress
from heapq import nsmallest
from typing import Any, Final

import trio
from attrs import define, field

from coord.client.batched_reads import together
from coord.client.requests import Request
from coord.client.responses import Header
from coord.client.steps import CallAll, CallCluster, Reply, Steps
from coord.client.work_keys import catalog, records
from coord.client.work_keys.catalog import Entry
from coord.client.work_keys.job_status import JobStatus, status_or_error
from coord.client.work_keys.queue_counts import QueueCounts, counts_at
from coord.errors import ApiError
from coord.limits import NAMED_IN_METRICS_MAX
from coord.node.node import Node
from coord.observe.metrics import Metrics
from coord.protocol.intervals import prefix_interval
from coord.protocol.queues.layout import DELAY_S_MAX, delayed_id
from coord.server.own_requests import reply_of_own_node
from coord.text.printable import printable
from coord.types import Revision

_TIMEOUT_S: Final = 10.0
_AT_ONCE: Final = 50
"""At most this many queues or jobs are examined before other tasks get to run. Their reads are sent together, so that
they share one ReadIndex round."""


@define
class _Reading:
    """The cached state of one queue or job, which is known to be unchanged up to `revision`."""

    found: QueueCounts | JobStatus | ValueError
    read_at_s: float
    revision: int

    def oldest_age_s(self, now_s: float) -> int:
        """Return how long the oldest item of a queue has waited by `now_s`, or 0 if there is none."""
        if not isinstance(self.found, QueueCounts) or self.found.oldest_age_s is None:
            return 0
        return max(round(self.found.oldest_age_s + now_s - self.read_at_s), 0)


@define(eq=False)
class CatalogCounter:
    """Keeps the metrics about queues and jobs up to date."""

    metrics: Metrics
    node: Node
    prefixes: tuple[str, ...] = ()
    """The queues and jobs whose names begin with one of these get series of their own. `*` matches every name."""
    _readings: dict[Entry, _Reading] = field(factory=dict)
    _uncounted: Metrics = field(factory=Metrics)
    """A throwaway `Metrics` object for the node's requests to itself, so that they are not counted as client
    requests."""

    async def update(self) -> bool:
        """Set the gauges. Return False, and leave them as they are, if the cluster does not answer."""
        with suppress(ApiError, trio.TooSlowError):
            entries = dict.fromkeys((await self._run(catalog.read())).markers.values())
            await trio.lowlevel.checkpoint()
            self._readings = {entry: one for entry, one in self._readings.items() if entry in entries}
            await self._read(await self._changed(entries))
            self._publish()
            return True
        return False

    async def _changed(self, entries: Iterable[Entry]) -> list[Entry]:
        changed = []
        for place, entry in enumerate(entries):
            if not place % _AT_ONCE:
                await trio.lowlevel.checkpoint()
            if (reading := self._readings.get(entry)) and self._still_holds(entry, reading):
                reading.revision = self._revision
            else:
                changed.append(entry)
        return changed

    def _still_holds(self, entry: Entry, reading: _Reading) -> bool:
        index = self.node.machine.index
        prefix = entry.prefix
        found = reading.found
        revision = reading.revision
        # A compaction removes deleted keys from the index, so the index can no longer show whether anything changed
        # since `revision`.
        if self.node.machine.compact_revision > revision:
            return False
        if not isinstance(found, QueueCounts):
            is_written = any(index.is_written_after(prefix + key, revision) for key in (records.RUNS, records.SCHEDULE))
            return not (is_written or index.may_have_other_keys(*prefix_interval(prefix + records.LOCK), revision))
        if found.delayed:
            now_s = time.time()
            later = prefix + delayed_id(now_s), prefix + delayed_id(now_s + DELAY_S_MAX + 1)
            if index.keys.count(*later) != found.delayed:
                return False
        # Every state change of a queue item creates or deletes a key, so the counts are unchanged if the set of keys
        # is.
        return not index.may_have_other_keys(*prefix_interval(prefix), revision)

    async def _read(self, entries: list[Entry]) -> None:
        for start in range(0, len(entries), _AT_ONCE):
            revision = self._revision
            now_s = time.time()
            counts: dict[Entry, Steps[QueueCounts | JobStatus | ValueError]] = {
                entry: counts_at(entry.prefix, now_s) if entry.kind == catalog.QUEUE else status_or_error(entry.name)
                for entry in entries[start : start + _AT_ONCE]
            }
            for entry, found in (await self._run(together(counts))).items():
                self._readings[entry] = _Reading(found, now_s, revision)

    @property
    def _revision(self) -> int:
        """The last revision whose changes are all in the key index. The newest may be incomplete during an apply."""
        return self.node.machine.revision - self.node.machine.is_applying

    def _publish(self) -> None:
        metrics = self.metrics
        now_s = time.time()
        readings = self._readings.values()
        queues = [one.found for one in readings if isinstance(one.found, QueueCounts)]
        jobs = [one.found for one in readings if isinstance(one.found, JobStatus)]
        metrics.queues = len(queues)
        metrics.queue_items = {state: sum(getattr(one, state) for one in queues) for state in metrics.queue_items}
        metrics.queue_oldest_item_age_seconds = max((one.oldest_age_s(now_s) for one in readings), default=0)
        metrics.jobs = len(readings) - len(queues)
        # A job whose records cannot be parsed counts as failing, because the programs that run it get the same parse
        # error.
        metrics.jobs_failing = metrics.jobs - sum(not job.is_failing for job in jobs)
        metrics.jobs_overdue = sum(job.is_overdue(now_s * 1000) for job in jobs)
        metrics.queues_and_jobs_counted_at_seconds = int(now_s)
        self._publish_named(now_s)

    def _publish_named(self, now_s: float) -> None:
        metrics = self.metrics
        prefixes = tuple(b"" if one == "*" else os.fsencode(one) for one in self.prefixes)
        # The keys of a queue `shop` lie below `shop/`, so that prefix selects the queue too.
        selected = [entry for entry in self._readings if (entry.name + b"/").startswith(prefixes)]
        metrics.names_left_out = max(len(selected) - NAMED_IN_METRICS_MAX, 0)
        metrics.named_queue_items = {}
        metrics.named_queue_oldest_item_age_seconds = {}
        metrics.named_job_failing = {}
        metrics.named_job_overdue = {}
        # Choose by name, so that all members name the same queues and jobs.
        for entry in nsmallest(NAMED_IN_METRICS_MAX, selected):
            reading = self._readings[entry]
            found = reading.found
            # A label must be UTF-8. Backslashes are doubled, so that an escaped byte is never another name.
            name = printable(entry.name.replace(b"\\", b"\\\\").decode(errors="surrogateescape"))
            if isinstance(found, QueueCounts):
                metrics.named_queue_items |= {(name, state): getattr(found, state) for state in metrics.queue_items}
                metrics.named_queue_oldest_item_age_seconds[name] = reading.oldest_age_s(now_s)
            else:
                metrics.named_job_failing[name] = int(isinstance(found, ValueError) or found.is_failing)
                metrics.named_job_overdue[name] = int(isinstance(found, JobStatus) and found.is_overdue(now_s * 1000))

    async def _run[Outcome](self, steps: Steps[Outcome]) -> Outcome:
        try:
            step = next(steps)
            while True:
                if isinstance(step, CallAll):
                    step = steps.send(await self._ask(list(step.requests)))
                else:
                    assert isinstance(step, CallCluster)
                    (result,) = await self._ask([step.request])
                    step = steps.throw(result) if isinstance(result, ApiError) else steps.send(result)
        except StopIteration as end:
            outcome: Outcome = end.value
            return outcome

    async def _ask(self, requests: list[Request[Any]]) -> list[Reply[Any] | ApiError]:
        results: dict[int, Reply[Any] | ApiError] = {}

        async def ask(place: int, request: Request[Any]) -> None:
            reply = await reply_of_own_node(self.node.service, self._uncounted, request.code, *request.arguments)
            revision, result, error = reply
            header = Header(0, 0, Revision(revision), 0)
            results[place] = error or Reply(request.parse(header, result), was_sent_once=True)

        for start in range(0, len(requests), _AT_ONCE):
            with trio.fail_after(_TIMEOUT_S):
                async with trio.open_nursery() as nursery:
                    for place, request in enumerate(requests[start : start + _AT_ONCE], start):
                        nursery.start_soon(ask, place, request)
        return [results[place] for place in range(len(requests))]
