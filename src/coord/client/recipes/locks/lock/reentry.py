"""What happens if a task asks for a name that it holds: it enters again, waits, or is refused.

A session has its own table of holders, and so have the locks of the client itself. Separate sessions stay separate
holders.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from coord.client.recipes.locks.lease.aio import Holders, LeaseHolder
from coord.client.recipes.locks.lease.claims import reentry_error
from coord.client.recipes.locks.lock.ownership import Owned, Ownership
from coord.client.recipes.locks.lock.state import Asker, Terms
from coord.client.recipes.locks.lock.steps import Contender
from coord.errors import LockTaken
from coord.protocol.locks import SIDES, name_of, prefix_of


class TakenByCaller(LockTaken, ValueError):
    """The caller has acquired the lock itself. Programs for 0.6 expect a `ValueError` then."""


class Holding(NamedTuple):
    """A lock with the one who has asked for it."""

    asker: Asker
    held: Ownership

    @property
    def is_held(self) -> bool:
        """False once it is lost."""
        return not self.held._is_over


def _name_of(contender: Contender) -> bytes:
    return name_of(contender.prefix, contender.kind)


def _root_of(contender: Contender) -> bytes:
    """Return what all contenders have in common that can wait for each other."""
    root = contender.prefix
    while root.endswith(SIDES):
        root = prefix_of(root[:-1])
    return root


def _waits_for(asked: Contender, held: Contender) -> bool:
    # The lock `x/write` has its keys among those of the writers of `x`.
    return _name_of(asked) == _name_of(held) or held.prefix in asked.rivals


def _keys_of(asker: Asker, held: Ownership) -> list[tuple[object, bytes]]:
    # A session may hold many claims of one queue. They, and the runs of jobs, are of subclasses.
    roots = [_root_of(one) for one in held._contenders if type(one) is Contender]
    return [(task, root) for task in (asker.task, asker.beside) if task is not None for root in roots]


def add_holder(holders: Holders, asker: Asker, held: Ownership) -> None:
    """Note that a task has got a lock."""
    for key in _keys_of(asker, held):
        holders.setdefault(key, {})[held] = asker


def remove_holder(holders: Holders, asker: Asker, held: Ownership) -> None:
    """Note that a task no longer has a lock. It can be repeated."""
    for key in _keys_of(asker, held):
        if holders.get(key, {}).pop(held, None) and not holders[key]:
            del holders[key]


def holdings_of(holders: Holders, asker: Asker, terms: Terms) -> list[Holding]:
    """Return the locks with one of these names that cannot be released while the asker waits."""
    return [
        Holding(other, held)
        for template in terms.templates
        for held, other in holders.get((asker.task, _root_of(template)), {}).items()
        if any(_waits_for(template, one) for one in held._contenders)
    ]


def block_to_reenter(holdings: Sequence[Holding], asker: Asker, terms: Terms) -> Ownership | None:
    """Return the lock that the asker enters again, or None if it has to wait. Raises `ValueError` if it must not."""
    for other, held in holdings:
        # Two tasks in one thread are two owners, also if both write a plain `with`.
        is_own_block = not (other.is_acquire or asker.is_acquire) and {*other[:2]} == {*asker[:2]}
        # After Ctrl-C during its release, a block stays here until its key is gone.
        is_own_block &= not held._is_released
        if terms.is_reentrant and is_own_block and all(_covers(held, one) for one in terms.templates):
            return held
    for other, held in (one for one in holdings if one.is_held):
        if not other.is_acquire:
            advice = "; reentrant=True enters only the same names and kind of lock, by a block" * terms.is_reentrant
            raise reentry_error(held.name, advice)
        if terms.wait is None:
            raise ValueError(
                f"this thread already holds {held.name} by acquire(): release it first, "
                "or give wait= if another thread will"
            )
    return None


def _covers(held: Ownership, template: Contender) -> bool:
    return any(
        (one.prefix, one.kind, one.permits) == (template.prefix, template.kind, template.permits)
        or (one.is_exclusive and _name_of(one) == _name_of(template))
        for one in held._contenders
    )


def reenter(outer: Ownership, kind: Callable[[LeaseHolder, Sequence[Contender]], Owned], terms: Terms) -> Owned:
    """Return the lock of an inner block, which has the keys of the outer block. Raises `LockLost`."""
    outer.check()
    names = set(map(_name_of, terms.templates))
    inner = kind(outer._session, [one for one in outer._contenders if _name_of(one) in names])
    inner._mark_reentered(outer)
    return inner
