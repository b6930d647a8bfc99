"""Counts the queues and jobs for the metrics.

The node runs the client's steps against itself, one request at a time, so other requests go on in between. The gauges
are sums without names. So their number is fixed, and a stranger who reads the metrics learns no name.
"""

from __future__ import annotations

import time
from contextlib import suppress
from typing import Final

import trio

from coord.client.recipes import catalog
from coord.client.recipes.once.status import status_of
from coord.client.recipes.queue.inspect import counts_at
from coord.client.recipes.runner.steps import CallCluster, Reply, Steps
from coord.client.responses import Header
from coord.errors import ApiError
from coord.node.ports import NodePort
from coord.observe.metrics import Metrics
from coord.server.own_requests import reply_of_own_node
from coord.types import Revision

_TIMEOUT_S: Final = 10.0


async def update(metrics: Metrics, node: NodePort) -> bool:
    """Set the gauges. Return False, and leave them as they are, if the cluster does not answer."""
    with suppress(ApiError, trio.TooSlowError):
        await _run(_count(metrics), node)
        return True
    return False


def _count(metrics: Metrics) -> Steps[None]:
    known = yield from catalog.read()
    queues, jobs = known.names(catalog.QUEUE), known.names(catalog.JOB)
    items, oldest_s, failing, overdue = dict.fromkeys(metrics.queue_items, 0), 0.0, 0, 0
    for name in queues:
        found = yield from counts_at(name + b"/", time.time())
        items = {state: count + getattr(found, state) for state, count in items.items()}
        oldest_s = max(oldest_s, found.oldest_age_s or 0.0)
    for name in jobs:
        try:
            job = yield from status_of(name)
        except ValueError:
            failing += 1  # its callers get the same error
        else:
            failing += job.is_failing
            overdue += job.is_overdue(time.time() * 1000)
    metrics.queues, metrics.queue_items, metrics.queue_oldest_item_age_seconds = len(queues), items, round(oldest_s)
    metrics.jobs, metrics.jobs_failing, metrics.jobs_overdue = len(jobs), failing, overdue
    metrics.queues_and_jobs_counted_at_seconds = int(time.time())


async def _run(steps: Steps[None], node: NodePort) -> None:
    # These requests are no client's, so they are counted apart.
    uncounted = Metrics()
    with suppress(StopIteration):
        step = next(steps)
        while isinstance(step, CallCluster):
            request = step.request
            with trio.fail_after(_TIMEOUT_S):
                revision, result, error = await reply_of_own_node(node, uncounted, request.code, *request.arguments)
            header = Header(0, 0, Revision(revision), 0)
            step = steps.throw(error) if error else steps.send(Reply(request.parse(header, result), was_sent_once=True))
