"""A program that takes locks in every way that a client offers. The simulators of recipes and of event loops run it."""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any, Final

from attrs import define, field

import coord
from coord.client.client import Client
from coord.client.recipes.lock.contender import Asker
from coord.client.recipes.session import Session
from coord.errors import CoordError, LockTimeout, LockUnreachable, OwnershipLost
from coord.loops.current import current_loop
from coord.loops.loop import Loop, Nursery
from simulators.checks.lock_uses import PERMITS, SANE_WAIT_S, LockUses, Use, tokens_of

CALLS: Final = (
    "LockTaken",
    "LockUnreachable",
    "blocks entered again",
    "blocks of a closing client",
    "decorated calls",
    "lost locks taken anew",
    "own names refused",
)
"""What must happen in a set of seeds."""
_NAMES: Final = {
    "lock": ("use/x", "use/x/y", "use/xy"),
    "read": ("use/x/rw",),
    "write": ("use/x/rw",),
    "semaphore": ("use/permits",),
    "lead": ("use/lead",),
}
"""Some begin with others, which `holder` must tell apart."""
_STOPS_IN_S: Final = 0.25
"""How long a block needs to stop after its loss. The margin of a lease is longer."""

type Body = Callable[[Any], Awaitable[None]]


@define(eq=False)
class LockCaller:
    """One client with a session and two tasks. It is closed whatever these hold or await."""

    checks: LockUses
    randomness: Random
    name: str
    ttl_s: int
    asks_for_holders: bool
    _loop: Loop = field(factory=current_loop)
    _is_closing: bool = False
    _client: Client = field(init=False)
    _session: Session = field(init=False)
    _tasks: Nursery = field(init=False)

    async def run(self, connecting: AbstractAsyncContextManager[Client]) -> None:
        """Open the client, use it for a while, and close it."""
        witness = self.checks.witness
        async with self._loop.nursery() as self._tasks:
            try:
                async with connecting as self._client:
                    self._session = await self._client.session(self.ttl_s).__aenter__()  # the client has to end it
                    for index in range(2):
                        self._tasks.start_soon(self._work, f"{self.name}.{index}", index == 0)
                    for _ in range(self.randomness.choice((2, 6, 30))):
                        if not witness.is_over:
                            await self._loop.sleep(0.5)
                            await self._ask_for_holder()
                    self._is_closing = True
                    was_quiet = witness.is_quiet
                    uses = [use for use in self.checks.uses if use.client is self._client]
                    held = {use: use.lock for use in uses if use.lock and not use.lock.is_lost}
            except CoordError:
                await self._loop.sleep(0.2)
                return
            for use, lock in held.items():
                witness.happened["blocks of a closing client"] += 1
                self.checks.require(lock.is_lost, "a holder does not know that its client is closed", use)
                is_kept = was_quiet and True in self.checks.keys_kept(lock)
                self.checks.require(not is_kept, "a closed client keeps the next one waiting", use)
        self.checks.check_counters(self._client)

    async def _ask_for_holder(self) -> None:
        if self.asks_for_holders:
            with suppress(CoordError):
                await self.checks.check_holder(self._client, self.randomness.choice(sum(_NAMES.values(), ())))

    async def _work(self, task: str, is_first: bool) -> None:
        draw = self.randomness
        while not self._is_closing:
            # S25: the tasks of a session share only exclusive locks.
            in_session = draw.random() < 0.4 and not self._session.is_lost
            kinds = [kind for kind in _NAMES if in_session or kind != "lead"]
            kind = draw.choice(["lock", *(["write"] if in_session and not is_first else kinds)])
            names = draw.sample(_NAMES[kind], 1 if in_session else draw.randint(1, len(_NAMES[kind])))
            if draw.random() < 0.3:
                # Nobody else asks for this name, so it is never taken, not even in an outage.
                names = [f"use/{task}/{kind}-{in_session}"]
            use = partial(self._use, task, in_session, kind, names, is_acquire=kind != "lead" and draw.random() < 0.25)
            with self._loop.within(draw.choice((0.004, 0.05, *[math.inf] * 8))):
                while await use():
                    self.checks.witness.happened["lost locks taken anew"] += 1
                    await self._loop.checkpoint()  # the call of a thread comes after the tasks that are ready
            await self._loop.sleep(draw.choice((0.01, 0.3, 1.5)))

    async def _use(self, task: str, in_session: bool, kind: str, names: list[str], *, is_acquire: bool) -> bool:
        """Take a lock, and work with it. Return whether it was acquired and lost, and is to be taken anew."""
        wait = self.randomness.choice((None, 0.0, 0.0, 0.02, SANE_WAIT_S, 2.0))
        is_quiet = self.checks.witness.is_quiet
        sessions_lost = self._client.counters.sessions_lost
        use = Use(self._client, task, in_session, kind, names, wait, is_acquire, is_quiet, sessions_lost)
        self.checks.uses.append(use)
        if wait is not None:
            self._tasks.start_soon(self.checks.check_bound, use)
        try:
            if is_acquire:
                await self._acquire(use)
            else:
                await self._enter(use, kind, names, partial(self._hold, use), wait=wait)
        except (LockTimeout, LockUnreachable) as error:
            self.checks.check_timeout(use, error)
        except OwnershipLost:
            use.is_lost = use.lock is not None  # a refused fence shows the loss only at the end of the block
        except CoordError:
            pass
        finally:
            use.note_answer()
            use.ended_at = self._loop.now()
        return is_acquire and use.is_lost and not self._is_closing

    def _context(self, use: Use, kind: str, names: list[str], **options: Any) -> Any:
        holder: Any = self._session if use.in_session else self._client
        if not use.in_session:
            options["ttl"] = self.ttl_s
        if kind == "semaphore":
            options["permits"] = PERMITS
        return getattr(holder, f"{kind}_lock" if kind in ("read", "write") else kind)(*names, **options)

    async def _enter(self, use: Use, kind: str, names: list[str], body: Body, **options: Any) -> None:
        """Run `body` in a block, or in a decorated function."""
        if kind == "lead" or self.randomness.random() < 0.6:
            async with self._context(use, kind, names, **options) as lock:
                await body(lock)
            return

        async def function(tails: list[str]) -> None:
            self.checks.witness.happened["decorated calls"] += 1
            lock = coord.current_lock()
            await body(lock)
            self.checks.require(coord.current_lock() is lock, "current_lock() has changed", use)

        decorator = self._context(use, kind, [f"use/{{tails[{index}]}}" for index in range(len(names))], **options)
        await decorator(function)([name.removeprefix("use/") for name in names])

    async def _acquire(self, use: Use) -> None:
        """Do what the bridge does for `acquire` and `release`, whose threads cannot run in virtual time."""
        context = self._context(use, use.kind, use.names, wait=use.wait)
        acquisition = context._begin(context._terms, Asker(use.task, is_acquire=True))
        lock = context._kind(await acquisition.__aenter__())
        try:
            with lock._held.as_block(self._client._driver):
                await self._hold(use, lock)
        finally:
            # A thread need not release a lock that it has lost.
            if not use.is_lost:
                await acquisition.__aexit__()

    async def _hold(self, use: Use, lock: Any) -> None:
        draw = self.randomness
        self.checks.enter(use, lock)
        ended = self._loop.event()
        lock._held.add_end_callback(ended.set)
        lock._held.add_end_callback(use.note_told)
        try:
            if not use.is_acquire:
                await draw.choice((self._enter_again, self._ask_for_own_name))(use, lock)
            if use.kind in ("lock", "write", "lead"):
                name = draw.choice(use.names)
                token = tokens_of(lock)[name]
                # Half of the blocks rely on the default fence.
                fence = lock if token % 2 else None
                await self._client.put("effect/" + name, b"%d" % token, fence=fence)
            if use.is_acquire and draw.random() < 0.3:
                use.is_broken = True
                await self._client.delete(lock._held.contender.key, fence=lock)
            with self._loop.within(draw.choice((0.0, 0.1, 0.6 if self.checks.witness.is_quiet else self.ttl_s))):
                await ended.wait()
        finally:
            if lock.is_lost and draw.random() < 0.7:
                with self._loop.scope(shield=True):
                    await self._loop.sleep(_STOPS_IN_S)
            use.is_lost = lock.is_lost
            use.held_s = self._loop.now() - use.answered_at
            if not self._is_closing:
                self.checks.check_keys_stay(use, lock)

    async def _enter_again(self, use: Use, outer: Any) -> None:
        async def compare(inner: Any) -> None:
            self.checks.witness.happened["blocks entered again"] += 1
            expected = {name: tokens_of(outer)[name] for name in names}
            self.checks.require(inner.fences == expected, f"the inner block has {inner.fences}", use)

        names = self.randomness.sample(use.names, self.randomness.randint(1, len(use.names)))
        if use.kind != "lead":
            kind = self.randomness.choice(("read", "write")) if use.kind == "write" else use.kind
            await self._enter(use, kind, names, compare, wait=0, reentrant=True)

    async def _ask_for_own_name(self, use: Use, outer: Any) -> None:
        kind = self.randomness.choice(("read", "write")) if use.kind in ("read", "write") else use.kind
        if outer.is_lost:
            return
        try:
            with self._loop.within(0.001):
                async with self._context(use, kind, [self.randomness.choice(use.names)]):
                    pass
        except ValueError:
            self.checks.witness.happened["own names refused"] += 1
        else:
            self.checks.require(False, "a task that asks for its own name is not refused at once", use)


async def call_locks(
    checks: LockUses,
    randomness: Random,
    name: str,
    connect: Callable[[], AbstractAsyncContextManager[Client]],
    ttl_s: int,
    *,
    asks_for_holders: bool,
) -> None:
    """Open clients, one after the other, until the end."""
    for number in count():
        if checks.witness.is_over:
            return
        await LockCaller(checks, randomness, f"{name}.{number}", ttl_s, asks_for_holders).run(connect())
