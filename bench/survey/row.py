"""A row of the survey, and the decorator that makes one."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from attrs import field, frozen

from survey.stage import Stage

Work = Callable[[Stage, int], Coroutine[Any, Any, None] | None]


@frozen
class Row:
    """A function that times some lines on coord, and functions that time lines of the same names on peers."""

    work: Work
    sizes: tuple[int, int]
    needs: tuple[str, ...]
    peers: dict[str, Work] = field(factory=dict)

    @property
    def name(self) -> str:
        return self.work.__name__.replace("_", "-")

    @property
    def about(self) -> str:
        return " ".join((self.work.__doc__ or "").split())

    def peer(self, name: str) -> Callable[[Work], Work]:
        """Return a decorator that adds the work of a peer."""
        return lambda work: self.peers.setdefault(name, work)

    def run(self, side: str, stage: Stage, size: int) -> None:
        if coroutine := self.peers.get(side, self.work)(stage, size):
            asyncio.run(coroutine)


def row(small: int, large: int, *, needs: tuple[str, ...] = ()) -> Callable[[Work], Row]:
    """Return a decorator that makes a row of a function. Its docstring says what the size n counts."""
    return lambda work: Row(work, (small, large), needs)
