"""Runs the steps of recipes on an event loop."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

from coord.client.core.calls import Call, Subscription
from coord.client.core.retry import is_at_limit
from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.recipes.outages import PAUSE_S, LimitWait
from coord.client.requests import Request
from coord.client.steps import AwaitChange, CallAll, CallCluster, Outcome, Pause, Reply, Steps, StepsTimeout
from coord.client.steps import call as call_step
from coord.errors import ApiError, ConnectionFailed, CoordError, ResourceExhausted


async def run(
    driver: Driver,
    steps: Steps[Outcome],
    shielded_s: float = math.inf,
    when_sent: Callable[[], object] | None = None,
) -> Outcome:
    """Run a recipe to its end, and return its outcome. Raises what the recipe raises.

    With `shielded_s`, its calls go on even if the caller is cancelled, for this many seconds in all. Then
    `StepsTimeout` is raised. This costs less than a cancel scope, and is only for steps that wait for no change.
    `when_sent` is called after the first call was sent, before the wait for its answer.
    """
    is_shielded = shielded_s != math.inf
    deadline = driver.now() + shielded_s if is_shielded else math.inf
    try:
        step = next(steps)
        at_limit = None
        queued_s = 0.0
        while True:
            try:
                result: object = None
                if isinstance(step, CallCluster):
                    request = step.request
                    timeout = step.timeout
                    began = driver.now()
                    if is_shielded and (timeout := deadline - began) <= 0:
                        raise StepsTimeout
                    call = await _send(driver, request, timeout, when_sent, is_shielded=is_shielded)
                    result = Reply(request.parse(call.header(), call.reply[2]), call.sends == 1)
                    if request.lock_wait is None:
                        driver.core.note_round_trip(driver.now() - began)
                elif isinstance(step, CallAll):
                    result = await _call_all(driver, step)
                else:
                    await _wait(driver, step, queued_s)
            except CoordError as error:
                if is_shielded and driver.now() >= deadline:
                    raise StepsTimeout from error
                # S53: the wait in the queue of a limit counts as a pause. During another one, later writes would pass.
                queued_s = driver.now() - began if is_at_limit(error) else 0.0
                # Steps that choose a timeout have their own way through an outage.
                if isinstance(step, CallCluster) and timeout is None:
                    at_limit = at_limit or LimitWait(began + driver.timeout)
                    if at_limit.goes_on(error, driver.now()):
                        when_sent = None
                        await _wait(driver, Pause(PAUSE_S), queued_s)
                        continue
                step = steps.throw(error)
            else:
                step = steps.send(result)
                queued_s = 0.0
            when_sent = at_limit = None
    except StopIteration as end:
        outcome: Outcome = end.value
        return outcome
    finally:
        steps.close()


def _send(
    driver: Driver,
    request: Request[Any],
    timeout: float | None,
    when_sent: Callable[[], object] | None,
    *,
    is_shielded: bool,
) -> Awaitable[Call]:
    return driver.call(
        request.is_write,
        request.code,
        request.arguments,
        timeout,
        request.fence,
        request.attempt_timeout_s,
        is_shielded=is_shielded,
        when_sent=when_sent,
        lock_wait=request.lock_wait,
    )


async def _wait(driver: Driver, step: AwaitChange | Pause, paused_s: float) -> None:
    if isinstance(step, Pause):
        await driver.loop.sleep(max(step.seconds - paused_s, 0.0))
    elif step.timeout_s == math.inf:
        await _await_change(driver, step)
    else:
        with driver.loop.within(step.timeout_s):
            await _await_change(driver, step)


async def _call_all(driver: Driver, step: CallAll) -> list[Reply[Any] | CoordError]:
    results: dict[int, Reply[Any] | CoordError] = {}

    async def ask(place: int) -> None:
        try:
            results[place] = await run(driver, call_step(step.requests[place]))
        except CoordError as error:
            results[place] = error

    async with driver.loop.nursery() as nursery:
        for place in range(len(step.requests)):
            nursery.start_soon(ask, place)
    return [results[place] for place in range(len(step.requests))]


async def _await_change(driver: Driver, step: AwaitChange) -> None:
    state = WatchState(0, step.key, step.range_end, step.since, no_put=step.only_deletes)
    subscription = Subscription(state)
    # If the watch cannot be created, or its start is compacted, the recipe goes on with a read. That read waits for the
    # cluster, and raises any permanent error.
    with suppress(ApiError, ConnectionFailed):
        try:
            await driver.subscribe(subscription, None)
        except ResourceExhausted:
            # The user is at its limit of watches, and the read would succeed. So this would be a busy loop.
            await driver.loop.sleep(PAUSE_S)
            return
        try:
            # A watch that is created again ends the wait too, because the connection broke in between.
            if not subscription.batches and subscription.error is None:
                await driver.wait_update(subscription)
        finally:
            driver.unsubscribe(subscription)
