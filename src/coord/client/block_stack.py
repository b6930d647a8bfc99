"""The blocks of locks that a context is in, arranged so that a write costs the same under one lock or 10 000. Pure."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import ClassVar, Final, Protocol, Self

ALL_KEYS_MAX: Final = 8
"""The cluster checks all keys of a write's blocks if there are at most this many. More would slow down each write."""
_TOP: Final = ALL_KEYS_MAX + 1
"""A write looks at each of this many innermost blocks. Those further out are *buried*."""


class Stacked(Protocol):
    """What a stack needs to know of a block."""

    is_buried: bool
    """Set once some stack has buried the block. From then on, the block must call `note_trouble` if it is not held."""

    @property
    def counts(self) -> bool:
        """False once the block will never fence a write again."""

    @property
    def session(self) -> Hashable:
        """Equal for blocks whose locks expire together."""

    @property
    def needs_own_check(self) -> bool:
        """True if no other block of its session can stand for this one."""


class BlockStack[Block: Stacked]:
    """Blocks, outermost first. Many contexts and threads share a stack, so a change makes a new one.

    The locks of a session expire together, so one buried block of each session stands for the others. Only after
    trouble with a buried block must all be visited again.
    """

    __slots__ = ("_known", "_sweep_at", "hidden")
    _trouble: ClassVar[object] = object()

    def __init__(self, hidden: Self | None = None) -> None:
        self.hidden = hidden
        """Inside `unfenced`: the stack that was in force before."""
        self._known: tuple[tuple[Block, ...], tuple[Block, ...], object] = (), (), BlockStack._trouble
        """All blocks, the buried ones that writes must check, and the `_trouble` as of which those were picked. Other
        threads read these, so they are replaced together."""
        self._sweep_at = 0
        """All blocks are visited again once there are this many. Buried ones that other threads end would otherwise
        pile up unnoticed."""

    @staticmethod
    def note_trouble() -> None:
        """Make each stack pick its buried blocks again."""
        BlockStack._trouble = object()

    def __bool__(self) -> bool:
        return bool(self._known[0])

    def to_check(self) -> Sequence[Block]:
        """Return the blocks that together decide whether a write may pass, outermost first."""
        blocks, picked, trouble = self._known
        if len(blocks) <= _TOP:
            return [block for block in blocks if block.counts]
        found = picked + blocks[-_TOP:]
        if trouble is BlockStack._trouble and len(blocks) < self._sweep_at and all(block.counts for block in found):
            return found
        trouble = BlockStack._trouble
        blocks = tuple(block for block in blocks if block.counts)
        picked = _pick(blocks[:-_TOP], picked)
        self._known = blocks, picked, trouble
        self._sweep_at = 2 * len(blocks)
        return picked + blocks[-_TOP:]

    def plus(self, new: Block) -> Self:
        """Return a stack that has a new innermost block."""
        checked = self.to_check()
        blocks, picked, trouble = self._known
        if len(blocks) <= _TOP:
            blocks, picked, trouble = tuple(checked), (), BlockStack._trouble
        if len(blocks) >= _TOP:
            buried = blocks[-_TOP]
            buried.is_buried = True
            if buried.needs_own_check or all(block.session != buried.session for block in picked):
                picked += (buried,)
        return self._with((*blocks, new), picked, trouble, self.hidden)

    def minus(self, old: Block) -> Self:
        """Return a stack that lacks a block, also among the hidden ones."""
        blocks, picked, trouble = self._known
        hidden = None if self.hidden is None else self.hidden.minus(old)
        if blocks and blocks[-1] is old:
            blocks = blocks[:-1]
        elif old in blocks:
            at = blocks.index(old)
            blocks = blocks[:at] + blocks[at + 1 :]
        is_pick_stale = old in picked or (len(blocks) >= _TOP and blocks[-_TOP] in picked)
        return self._with(blocks, picked, None if is_pick_stale else trouble, hidden)

    def without(self, is_dropped: Callable[[Block], bool]) -> Self:
        """Return a stack that lacks some of the blocks that writes must check."""
        stack = self
        for block in filter(is_dropped, self.to_check()):
            stack = stack.minus(block)
        return stack

    def unhidden(self, hidden: Self) -> Self:
        """Return the stack for after `unfenced`: the hidden blocks, and those that began since and still run."""
        for block in self._known[0]:
            hidden = hidden.plus(block) if block.counts else hidden
        return hidden

    def _with(self, blocks: tuple[Block, ...], picked: tuple[Block, ...], trouble: object, hidden: Self | None) -> Self:
        stack = type(self)(hidden)
        stack._known = blocks, picked, trouble
        stack._sweep_at = self._sweep_at
        return stack


def _pick[Block: Stacked](buried: Sequence[Block], before: Sequence[Block]) -> tuple[Block, ...]:
    """Return those of the buried blocks that a write must check."""
    sessions: dict[Hashable, list[Block]] = {}
    for block in buried:
        block.is_buried = True
        sessions.setdefault(block.session, []).append(block)
    # The first block of a session stays, because it may be work whose time limit passes without a call of
    # `note_trouble`. A new one comes from the middle, where it lasts long, whichever end the program releases first.
    kept = set(before)
    picked = {blocks[0] if blocks[0] in kept else blocks[len(blocks) // 2] for blocks in sessions.values()}
    return tuple(block for block in buried if block in picked or block.needs_own_check)
