"""Decides what happens when a task asks for a lock that it already holds: it re-enters, waits, or gets an error.

The decision uses a table of which task holds which lock. Each session that the program opens has its own table, and the
locks of `client.lock(...)` share another. A task that uses two sessions therefore counts as two holders.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from coord.client.recipes.lease.holder import Holders, LeaseHolder
from coord.client.recipes.lease.keys import reentry_error
from coord.client.recipes.lock.contender import Asker, Contender, Terms
from coord.client.recipes.lock.held import HeldOnLoop
from coord.protocol.locks import name_of


class Holding(NamedTuple):
    """A held lock, together with the task or thread that acquired it."""

    asker: Asker
    held: HeldOnLoop

    @property
    def is_held(self) -> bool:
        """False once the lock is lost or released."""
        return not self.held.is_over


def _name_of(contender: Contender) -> bytes:
    return name_of(contender.prefix, contender.kind)


def _waits_for(asked: Contender, held: Contender) -> bool:
    # Different names can conflict too: a plain lock named `x/write` puts its keys under the same prefix as the write
    # lock `x`.
    return _name_of(asked) == _name_of(held) or held.prefix in asked.rivals


def holdings_of(holders: Holders, asker: Asker, terms: Terms) -> list[Holding]:
    """Return the locks that the requesting task or thread (`asker`) already holds, and that block those in `terms`.

    Waiting for such a lock could deadlock, because the task cannot release it while it waits.
    """
    return [
        Holding(other, held)
        for template in terms.templates
        for held, other in holders.get((asker.task, template.root), {}).items()
        if any(_waits_for(template, one) for one in held.contenders)
    ]


def block_to_reenter(holdings: Sequence[Holding], asker: Asker, terms: Terms) -> HeldOnLoop | None:
    """Return the held lock that the asker re-enters, or None if the asker should wait for the lock normally.

    Raises `ValueError` if re-entry is not allowed, and waiting would deadlock.
    """
    for other, held in holdings:
        # Only a `with` block of the same task and the same thread can be re-entered. Two async tasks on one thread are
        # different owners, even if both use a plain `with`.
        is_own_block = not (other.is_acquire or asker.is_acquire) and asker.runs_where(other)
        # If Ctrl-C interrupts a release, the lock stays in the table of holders until its key is deleted. It must not
        # be re-entered in that time.
        is_own_block &= not held.is_released
        if terms.is_reentrant and is_own_block and all(_covers(held, one) for one in terms.templates):
            return held
    for other, held in (one for one in holdings if one.is_held):
        if not other.is_acquire:
            advice = (
                "; reentrant=True only allows a nested `with` block for the same names and the same kind of lock"
                if terms.is_reentrant
                else ""
            )
            raise reentry_error(held.name, advice)
        if terms.wait is None:
            raise ValueError(
                f"this thread already holds {held.name} through acquire(), so it would wait forever: release it first, "
                "or pass wait= if another thread will release it"
            )
    return None


def _covers(held: HeldOnLoop, template: Contender) -> bool:
    return any(
        (one.prefix, one.kind, one.permits) == (template.prefix, template.kind, template.permits)
        or (one.is_exclusive and _name_of(one) == _name_of(template))
        for one in held.contenders
    )


def reenter(
    outer: HeldOnLoop, make_held: Callable[[LeaseHolder, Sequence[Contender]], HeldOnLoop], terms: Terms
) -> HeldOnLoop:
    """Return the lock object for a nested, reentrant block, which shares the keys of the lock `outer`.

    Raises `LockLost` if `outer` is already lost.
    """
    outer.check()
    names = set(map(_name_of, terms.templates))
    inner = make_held(outer.session, [one for one in outer.contenders if _name_of(one) in names])
    inner.mark_reentered(outer)
    return inner
