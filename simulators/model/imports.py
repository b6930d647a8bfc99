"""A naive model of imports: parts wait under a lease, a commit closes them, and the log applies them in order."""

from __future__ import annotations

from typing import Any

from attrs import define, field

from simulators.model.auth import require
from simulators.model.store import State

Part = tuple[list[Any], list[Any]]
"""The puts of a part, and its other writes."""


@define
class _Import:
    authorized_by: object
    parts: dict[int, Part] = field(factory=dict)
    is_committed: bool = False
    spared: int | None = None


@define
class Imports:
    """All imports that have parts left, by lease. `authorized_by` is the user and the state of all permissions."""

    by_lease: dict[int, _Import] = field(factory=dict)

    def add(self, authorized_by: object, lease: int, number: int, puts: list[Any], others: list[Any]) -> None:
        """Store a part. Raises `Refused`."""
        found = self.by_lease.get(lease, _Import(authorized_by))
        require(not found.is_committed and number not in found.parts, "a new part of an open import")
        require(found.authorized_by == authorized_by, "unchanged permissions")
        found.parts[number] = puts, others
        self.by_lease[lease] = found

    def spare(self, authorized_by: object, lease: int, *, is_alive: bool) -> int:
        """Let an open import spare leased keys. Return how many it has spared. Raises `Refused`."""
        found = self.by_lease.get(lease)
        if found is not None and found.spared is not None:
            return found.spared
        require(is_alive, "a lease")
        if found is not None and not found.is_committed:
            require(found.authorized_by == authorized_by, "unchanged permissions")
            found.spared = 0
        return 0

    def commit(self, authorized_by: object, lease: int, count: int) -> int:
        """Commit an import, or with 0 only ask. Return how many parts wait. Raises `Refused`."""
        found = self.by_lease.get(lease, _Import(authorized_by))
        if not count:
            return len(found.parts) if found.is_committed else 0
        require(not found.is_committed and sorted(found.parts) == list(range(count)), "all parts of an open import")
        require(found.authorized_by == authorized_by, "unchanged permissions")
        found.is_committed = True
        return count

    def puts_with(self, lease: int) -> list[Any]:
        """Return the puts that wait in an import, and in all that are committed."""
        imports = [found for own, found in self.by_lease.items() if own == lease or found.is_committed]
        return [put for found in imports for puts, _ in found.parts.values() for put in puts]

    def take(self, lease: int, number: int) -> Part | None:
        """Remove and return a part if it is the next one of a committed import."""
        found = self.by_lease.get(lease)
        if found is None or not found.is_committed or number != min(found.parts):
            return None
        return found.parts.pop(number)

    def end_step(self, lease: int, puts: list[Any], state: State, *, is_alive: bool) -> list[Any]:
        """Return those puts of the taken part that are made. The count of the others stays while the lease does."""
        found = self.by_lease[lease]
        spared = []
        if found.spared is not None:
            spared = [put for put in puts if put[0] in state and state[put[0]][4] not in (0, put[2])]
            found.spared += len(spared)
        found.is_committed = bool(found.parts)
        if not found.parts and not (found.spared and is_alive):
            del self.by_lease[lease]
        return [put for put in puts if put not in spared]

    def drop(self, lease: int) -> None:
        """End the import of a lease that has ended, unless it is committed."""
        if lease in self.by_lease and not self.by_lease[lease].is_committed:
            del self.by_lease[lease]

    def restore(self, *, is_point_in_time: bool) -> None:
        """Keep what a restored cluster finishes: imports that were begun, and none in a point-in-time restore."""
        self.by_lease = {
            lease: found
            for lease, found in self.by_lease.items()
            if found.is_committed and 0 not in found.parts and not is_point_in_time
        }
