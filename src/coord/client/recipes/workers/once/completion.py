"""Notes whether the work of a run has done all that it would have done with its lock. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count
from typing import Protocol, cast

from attrs import define, field

from coord.client.header import Header
from coord.client.recipes.locks.lock.state import Held


@define(eq=False)
class Completion:
    """What is known of the work of one run."""

    began: Header | None = None
    """Of the write that began the run."""
    is_doubtful: bool = False
    watches_loss: bool = False
    is_complete: bool | None = None
    """None until the work has returned."""
    # The work may write from several threads, and `+=` could lose a count.
    _sent: Iterator[int] = field(factory=count)
    _acknowledged: Iterator[int] = field(factory=count)

    def note_write(self) -> None:
        """Count a write with the run's fence."""
        next(self._sent)

    def note_acknowledged(self) -> None:
        """Count the success of such a write."""
        next(self._acknowledged)

    def note_return(self, *, is_lost: bool) -> None:
        """Judge work that has returned without an error or a cancellation. The first call counts."""
        if self.is_complete is None:
            is_told = self.is_doubtful or (self.watches_loss and is_lost)
            self.is_complete = not is_told and next(self._sent) == next(self._acknowledged)


class _Caller(Protocol):
    completion: Completion


class HeldRun(Held):
    """A run that notes what its work learns of a loss. Work that knows of it may return half done."""

    @property
    def id(self) -> str:
        """The id, or the start of the period."""
        return self._contender.value.decode()

    @property
    def _completion(self) -> Completion:
        return cast("_Caller", self._contender).completion

    @property
    def is_lost(self) -> bool:
        """True once it is lost, or may be lost; also after its block has ended."""
        if is_lost := super().is_lost:
            self._completion.is_doubtful = True
        return is_lost

    def export(self) -> str:
        """Return its fence as text for another process, which passes that to its writes as `fence=`.

        The cluster accepts those writes until this process releases or loses it.
        """
        self._completion.is_doubtful = True  # nobody here sees the answers to those writes
        return super().export()

    def _note_return(self) -> None:
        self._completion.note_return(is_lost=self._is_over)
