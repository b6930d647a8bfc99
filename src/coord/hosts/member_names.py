"""Resolves a command-line argument to a cluster member, by its id or else by its name."""

from __future__ import annotations

from collections.abc import Sequence

from coord.command_base.errors import CommandError
from coord.protocol.entries import Member


def members_called(members: Sequence[Member], word: str) -> list[Member]:
    """Return the members whose hex id or name is `word`. An id match wins, so a name can never shadow a member's id."""
    by_id = [one for one in members if f"{one.id:x}" == word.lower().lstrip("0")]
    return by_id or [one for one in members if word and one.name == word]


def find_member(members: Sequence[Member], word: str) -> Member:
    """Return the one member with this id or name. Raises `CommandError`."""
    found = members_called(members, word)
    if len(found) != 1:
        hint = f"specify one of them by its id: {_listed(found)}" if found else names_hint(members)
        raise CommandError(f"{len(found) or 'no'} members are called {word}", hint=hint)
    return found[0]


def names_hint(members: Sequence[Member]) -> str:
    """Return a hint that lists all members, for an argument that matches none of them."""
    return f"specify one of these members: {_listed(members)}"


def word_for(members: Sequence[Member], member: Member) -> str:
    """Return how to refer to `member` in a suggested command: by name if that is unique and shell-safe, or by id."""
    is_plain = member.name[:1].isalnum() and all(one.isalnum() or one in "-._" for one in member.name)
    return member.name if is_plain and members_called(members, member.name) == [member] else f"{member.id:x}"


def _listed(members: Sequence[Member]) -> str:
    return ", ".join(sorted(f"{one.name} ({one.id:x})".lstrip() for one in members))
