"""The `@elected` decorator, which runs a function only in the process that leads an election. For both clients."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Concatenate, ParamSpec, TypeVar

from coord.client.recipes.lock.decorator import refuse_generator
from coord.client.recipes.outages import PAUSE_S, raise_unless_transient
from coord.client.txn import Key
from coord.limits import SESSION_TTL_S_DEFAULT

Client = TypeVar("Client")
Leadership = TypeVar("Leadership")
Rest = ParamSpec("Rest")
Result = TypeVar("Result")


def elected(
    name: Key, value: bytes = b"", *, ttl: int = SESSION_TTL_S_DEFAULT, margin: int = 0
) -> Callable[[Callable[Concatenate[Client, Leadership, Rest], Result]], Callable[Concatenate[Client, Rest], Result]]:
    """Run a function on one process of many.

        @coord.elected("reports/cleaner")
        async def clean(client: coord.Client, leadership: coord.Leadership) -> None:
            while True:
                await client.delete("reports/old/", prefix=True)
                await trio.sleep(60)

        await clean(client)     # in every process

    A call waits until this process is elected, and then runs the function with the leadership as second argument. When
    the function ends, the call returns its result, and the next process runs the function.

    After a loss of the leadership or an outage of the cluster, the function ends, and begins again in the process
    that is elected then. A full store counts as an outage. Other errors of the function propagate.

    `value` is what others see through `Client.observe`. `ttl` and `margin` are those of the session. If renewals fail,
    the function has `margin` seconds to stop before another process is elected.

    With the blocking client, decorate a plain function. A thread cannot be cancelled, so the function has to end when
    `leadership.lost` is set. A generator raises `TypeError`, because its body would run after the leadership.
    """

    def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
        refuse_generator(function, "leadership")
        wrap = _wrap_async if iscoroutinefunction(function) else _wrap_blocking
        return wrap(function, name, value, ttl, margin)

    return decorate


def _wrap_async(function: Callable[..., Any], name: Key, value: bytes, ttl: int, margin: int) -> Callable[..., Any]:
    @wraps(function)
    async def run(client: Any, /, *rest: Any, **options: Any) -> Any:
        outage = None
        while True:
            try:
                async with client.session(ttl, margin=margin) as session, session.lead(name, value) as leadership:
                    outage = None
                    return await function(client, leadership, *rest, **options)
            except (Exception, BaseExceptionGroup) as error:
                outage = raise_unless_transient(run.__qualname__, error, outage)
            await client._driver.loop.sleep(PAUSE_S)

    return run


def _wrap_blocking(function: Callable[..., Any], name: Key, value: bytes, ttl: int, margin: int) -> Callable[..., Any]:
    @wraps(function)
    def run(client: Any, /, *rest: Any, **options: Any) -> Any:
        outage = None
        while True:
            try:
                with client.session(ttl, margin=margin) as session, session.lead(name, value) as leadership:
                    outage = None
                    return function(client, leadership, *rest, **options)
            except (Exception, BaseExceptionGroup) as error:
                outage = raise_unless_transient(run.__qualname__, error, outage)
            time.sleep(PAUSE_S)

    return run
