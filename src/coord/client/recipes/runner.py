"""Runs the steps of a recipe on an event loop, by carrying out the requests, watches and pauses that they yield.

A time limit shortens the waiting of a recipe, and never its asking. A limit that cut off the question itself would make
up an answer: a full queue would look empty. So when a wait for an item or a barrier is over, the recipe tries once, as
with `wait=0`, and gives that answer or that error. `try_once` runs such a try.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

from coord.client.core.calls import Call, LockWait, Subscription
from coord.client.core.client_core import ClientCore
from coord.client.core.retry import is_at_limit, unreachable
from coord.client.core.watch_state import WatchState
from coord.client.driver import Driver
from coord.client.recipes.outages import PAUSE_S, LimitWait
from coord.client.requests import Request
from coord.client.steps import RETRY_S, AwaitChange, AwaitWake, CallAll, CallCluster, Pause, Reply, Steps, StepsTimeout
from coord.client.steps import call as call_step
from coord.errors import ApiError, ConnectionFailed, CoordError, ResourceExhausted
from coord.loops.loop import Event

REFUSED_S: Final = 1.2
"""A single try fails after this many seconds if connecting has failed for every endpoint. The delay gives a restarting
node time to come back."""


async def run[Outcome](
    driver: Driver,
    steps: Steps[Outcome],
    shielded_s: float = math.inf,
    when_sent: Callable[[], object] | None = None,
    when_answered: Callable[[], object] | None = None,
) -> Outcome:
    """Run a recipe's generator to its end, and return its result. Raises what the recipe raises.

    With `shielded_s`, its requests continue even if the caller is cancelled, for at most this many seconds in total,
    after which `StepsTimeout` is raised. This is cheaper than a shielded cancel scope, but only works for recipes that
    never wait on a watch. `when_sent` is called after the first request is sent, before its response is awaited, or
    before the first wait. `when_answered` is called after each successful response, and when a node queues a request
    for a lock.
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
                    sending = _send(driver, request, timeout, when_sent, is_shielded=is_shielded)
                    if when_answered is not None and request.lock_wait is not None:
                        sending = _telling_if_queued(sending, request.lock_wait, when_answered)
                    call = await sending
                    result = Reply(request.parse(call.header(), call.reply[2]), call.sends == 1)
                    if request.lock_wait is None:
                        driver.core.note_round_trip(driver.now() - began)
                    if when_answered is not None:
                        when_answered()
                elif isinstance(step, CallAll):
                    result = await _call_all(driver, step)
                else:
                    await _wait(driver, step, queued_s, when_sent)
            except CoordError as error:
                if is_shielded and driver.now() >= deadline:
                    raise StepsTimeout from error
                # S53: a request that a rate limit rejected has already waited in the node's queue. Subtract that time
                # from the next pause, because a further full pause would let later writes overtake this one.
                queued_s = driver.now() - began if is_at_limit(error) else 0.0
                # Retry a request that a per-user limit rejected, but only if it uses the default timeout. A recipe that
                # sets its own timeout handles outages and limits itself.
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


async def _telling_if_queued(sending: Awaitable[Call], wait: LockWait, tell: Callable[[], object]) -> Call:
    wait.on_queued = tell
    try:
        return await sending
    finally:
        wait.on_queued = None  # the contender keeps `wait`, so `tell` would close a reference cycle


async def _wait(
    driver: Driver, step: AwaitChange | AwaitWake | Pause, paused_s: float, before: Callable[[], object] | None = None
) -> None:
    if before is not None:
        before()
    if isinstance(step, Pause):
        await driver.loop.sleep(max(step.seconds - paused_s, 0.0))
    elif isinstance(step, AwaitWake):
        woken = driver.loop.event()
        step.wake = woken.set
        await woken.wait()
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
    if step.or_else is None:
        await _watch_once(driver, step)
        return
    errors: list[CoordError] = []

    async def wait(one: AwaitChange) -> None:
        try:
            await _watch_once(driver, one)
        except CoordError as error:
            errors.append(error)  # the nursery would wrap the error in a group
        either.cancel()

    with driver.loop.scope() as either:
        async with driver.loop.nursery() as nursery:
            for one in step.changes():
                nursery.start_soon(wait, one)
    if errors:
        raise errors[0]


async def _watch_once(driver: Driver, step: AwaitChange) -> None:
    state = WatchState(0, step.key, step.range_end, step.since, no_put=step.only_deletes)
    subscription = Subscription(state)
    # If the watch cannot be created, or its start revision is compacted, just return. The recipe reads again after
    # every wait, and that read waits out an outage and raises any permanent error.
    with suppress(ApiError, ConnectionFailed):
        try:
            await driver.subscribe(subscription, None)
        except ResourceExhausted:
            # The user has reached the limit on watches. The recipe's next read would succeed at once and lead back
            # here, so pause to avoid a busy loop.
            await driver.loop.sleep(PAUSE_S)
            return
        try:
            # Wait for the first event, unless one has already arrived. The wait also ends if the watch loses its
            # connection or fails, so that the recipe reads the current state again.
            if not subscription.batches and subscription.error is None:
                await driver.wait_update(subscription)
        finally:
            driver.unsubscribe(subscription)


def all_refuse(core: ClientCore) -> bool:
    """Return whether the client has no connection, and connecting has failed for every endpoint."""
    return core.active is None and all(map(core.rotation.has_failed, core.rotation.targets))


async def is_refused_before(driver: Driver, has_tried: Event) -> bool:
    """Watch over a single try that begins now, and return True as soon as it should give up for lack of a connection.

    Return False once `has_tried` is set.
    """
    pause_s = REFUSED_S
    while True:
        with driver.loop.within(pause_s):
            await has_tried.wait()
            return False
        if all_refuse(driver.core):
            return True
        pause_s = RETRY_S


async def try_once[Outcome](driver: Driver, steps: Steps[Outcome]) -> Outcome:
    """Run a recipe with the client's normal timeout, but give up early if no endpoint accepts a connection."""
    began_at = driver.now()
    has_tried = driver.loop.event()
    outcomes: list[Outcome] = []
    errors: list[Exception] = []

    async def ask() -> None:
        try:
            outcomes.append(await run(driver, steps))
        except Exception as error:
            errors.append(error)  # the nursery would wrap the error in a group
        has_tried.set()

    async with driver.loop.nursery() as nursery:
        nursery.start_soon(ask)
        if await is_refused_before(driver, has_tried):
            nursery.cancel_scope.cancel()
    if outcomes:
        return outcomes[0]
    raise errors.pop() if errors else no_endpoint_reached(driver, began_at)


def no_endpoint_reached(driver: Driver, began_at: float) -> CoordError:
    """Return the error for a wait that began at `began_at`, and ends without a connection."""
    # Cap the duration in the error message at the client's timeout. A longer wait may have been connected at first, so
    # it would be wrong to say that no endpoint was reachable for all of it.
    return unreachable(min(round(driver.now() - began_at, 2), driver.timeout), driver.core.rotation)
