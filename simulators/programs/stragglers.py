"""Work that a lock's block starts and does not wait for. It writes after the block, and judges the answer (S27)."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager, nullcontext
from contextvars import Context, copy_context
from random import Random
from typing import Final

import trio
from attrs import define, field

import coord
from coord.client.client import Client
from coord.errors import CoordError, FenceLost, OwnershipLost
from simulators.programs.beliefs import Observer, Owned

OUTCOMES: Final = ("stragglers freed", "stragglers refused", "stragglers unfenced", "blocks that raised")
"""What must happen in a set of seeds."""
_KINDS: Final = ("a task", "a later task of a task", "a callback", "an unfenced task")
_DELAYS_S: Final = (0.0, 0.3, 4.0)


class WorkFailed(Exception):
    """An ordinary error of a program, which has nothing to do with its lock."""


@define(eq=False)
class _Work:
    kind: str
    delay_s: float
    end: str = "an exception"
    """How its block has ended."""
    has_block_ended: trio.Event = field(factory=trio.Event)


@define(eq=False)
class Stragglers:
    """The work that the blocks of one client leave behind. Create it outside these blocks."""

    client: Client
    nursery: trio.Nursery
    observer: Observer
    randomness: Random
    key: str
    _outside: Context = field(factory=copy_context)

    @contextmanager
    def left_by(self, owned: Owned) -> Generator[None]:
        """Surround the body of a block. Sometimes start work at its beginning, and then sometimes raise at its end."""
        if self.randomness.random() < 0.6:
            yield
            return
        work = _Work(self.randomness.choice(_KINDS), self.randomness.choice(_DELAYS_S))
        if work.kind == "a callback":
            # Like a timer, or a job of AnyIO's threads, it is only a context until something older runs it.
            self._outside.run(self.nursery.start_soon, self._start_later, work, copy_context())
        elif work.kind == "a later task of a task":
            self.nursery.start_soon(self._start_later, work, None)
        else:
            with coord.unfenced() if work.kind == "an unfenced task" else nullcontext():
                self.nursery.start_soon(self._write_later, work)
        try:
            yield
            if self.randomness.random() < 0.4:
                self.observer.happened["blocks that raised"] += 1
                raise WorkFailed
            work.end = "a loss" if owned.is_lost else "a normal end"
        except trio.Cancelled, CoordError:
            work.end = "a loss or a cancellation"
            raise
        finally:
            work.has_block_ended.set()

    async def _wait(self, work: _Work) -> None:
        await work.has_block_ended.wait()
        await trio.sleep(work.delay_s)

    async def _start_later(self, work: _Work, context: Context | None) -> None:
        await self._wait(work)
        (copy_context() if context is None else context).run(self.nursery.start_soon, self._write, work)

    async def _write_later(self, work: _Work) -> None:
        await self._wait(work)
        await self._write(work)

    async def _write(self, work: _Work) -> None:
        expected = (
            "unfenced" if work.kind == "an unfenced task" else "freed" if work.end == "a normal end" else "refused"
        )
        try:
            await self.client.put(self.key, b"0")
            is_refused = False
        except OwnershipLost, FenceLost:
            is_refused = True
        except CoordError:
            if expected != "refused":
                return
            is_refused = False  # the refusal needs no cluster, and this write may have been applied
        self.observer.happened[f"stragglers {expected}"] += 1
        if is_refused != (expected == "refused"):
            verdict = "is refused" if is_refused else "can write"
            self.observer.report_violation(f"{work.kind} {verdict} after {work.end}, {work.delay_s:g} s later")
