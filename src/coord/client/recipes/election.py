"""Leader election, for both clients: a lock whose owner publishes a value that others can observe.

Candidates queue and wait with the code in `lock/`. A leadership adds `proclaim` and `resign` to a held lock, and the
`@elected` decorator campaigns again after each loss.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, Concatenate

from coord.client.recipes.bridge import run_steps
from coord.client.recipes.lock.decorator import refuse_generator
from coord.client.recipes.lock.held import Held
from coord.client.recipes.lock.lock import BlockingOwnership, Ownership
from coord.client.recipes.outages import PAUSE_S, raise_unless_transient
from coord.client.recipes.runner import run
from coord.client.txn import Key
from coord.errors import FenceLost
from coord.limits import SESSION_TTL_S_DEFAULT
from coord.types import Revision


class Leadership(Ownership):
    """A won election; made by `Session.lead`.

    It fences the writes in its block, like a lock. Pass it to other writes as `fence=leadership`.
    Others see its value through `Client.observe`.
    """

    @property
    def value(self) -> bytes:
        """The value that observers see: the last one proclaimed, or else the one that was passed to `lead`."""
        return self._held.contender.value

    async def proclaim(self, value: bytes) -> Revision:
        """Change the value that others see, and return the revision of the write. The fence stays the same.

        Raises `LeadershipLost`. Others never see a value that was proclaimed after the loss.
        """
        with _as_leader(self._held):
            return await run(self._held.session.driver, self._held.contender.proclaim(value))

    async def resign(self) -> None:
        """Give up the leadership before the end of its block. The block is cancelled, and ends without an error.

        The next candidate is elected only after that, so two leaders never work at the same time. Called from another
        task, this returns when the block has ended. Called inside the block, it does not return.

        Raises `LeadershipLost` if the leadership is lost already.
        """
        self._held.session.driver.require_own_run()
        self.check()
        await self._held.resign("this leader has resigned")


class BlockingLeadership(BlockingOwnership):
    """A won election; made by `BlockingSession.lead`.

    It fences the writes in its block, like a lock. Pass it to other writes as `fence=leadership`.
    Others see its value through `BlockingClient.observe`.
    """

    @property
    def value(self) -> bytes:
        """The value that observers see: the last one proclaimed, or else the one that was passed to `lead`."""
        return self._held.contender.value

    def proclaim(self, value: bytes) -> Revision:
        """Change the value that others see, and return the revision of the write. The fence stays the same.

        Raises `LeadershipLost`. Others never see a value that was proclaimed after the loss.
        """
        with _as_leader(self._held):
            return run_steps(self._held.driver, self._held.contender.proclaim(value))

    def resign(self) -> None:
        """Give up the leadership before the end of its block, and let the next candidate lead.

        The rest of the block must not act as the leader: calls that depend on the leadership raise. The block ends
        without an error.

        Raises `LeadershipLost` if the leadership is lost already.
        """
        self.check()
        self._held.resign("this leader has resigned")


@contextmanager
def _as_leader(held: Held) -> Iterator[None]:
    """Guard a write with the leader's fence: raise `LeadershipLost` before it, or in place of its `FenceLost`."""
    held.check()
    try:
        yield
    except FenceLost:
        held.end("its key was deleted")
        # S24: if the lease had been lost before, the error gives that reason instead of the deleted key.
        held.check()
        raise


def elected[Client, LeadershipT, **Rest, Result](
    name: Key, value: bytes = b"", *, ttl: int = SESSION_TTL_S_DEFAULT, margin: int = 0
) -> Callable[[Callable[Concatenate[Client, LeadershipT, Rest], Result]], Callable[Concatenate[Client, Rest], Result]]:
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
