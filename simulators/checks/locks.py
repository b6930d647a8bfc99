"""Checks locks and elections, by whatever client they were taken.

From the answer on, a holder's key must be the oldest of its name, until the holder begins to release it or its lease
ends. So no two hold a name at once (S25, S37). Fencing tokens must rise from holder to holder, also over a restore
(S27, S38).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import combinations

from attrs import define

from coord.protocol.features import KEPT_LEASES
from coord.testing.checks.ledger import Ledger
from simulators.model.replay import Replay
from simulators.model.store import State


@define
class Holding:
    """A client has acquired a name. `fence` is 0 if the answer had none."""

    client: str
    key: bytes
    called_at: float
    answered_at: float
    fence: int = 0
    released_at: float = float("inf")
    """When the client stopped to believe it."""

    @property
    def prefix(self) -> bytes:
        """What the keys of all contenders begin with."""
        return self.key.rpartition(b"/")[0] + b"/"

    @property
    def lease(self) -> int:
        """The lease of the key."""
        return int(self.key.rpartition(b"/")[2], 16)

    def __str__(self) -> str:
        return f"{self.client} held {self.key!r} from {self.answered_at:.3f} to {self.released_at:.3f}"


@define
class Fenced:
    """A client was given a fence. Those of one name may pass together only if they have the same `shared`."""

    name: str
    shared: str
    key: bytes
    fence: int
    answered_at: float


def check_exclusion(given: Sequence[Fenced], played: Replay, ledger: Ledger) -> Iterator[str]:
    """S56: yield fences of one name that pass together, if the cluster version has protected both keys all along."""
    for first, later in combinations(sorted(given, key=lambda one: one.answered_at), 2):
        if first.name != later.name or (first.shared and first.shared == later.shared) or first.key == later.key:
            continue
        # A fence that has failed once fails for ever. So only the moment of the later answer matters.
        made = [one for one, index in played.made_by.items() if ledger.committed_at[index] <= later.answered_at]
        state = played.model.past[max(made)] if made else {}
        if not all(one.key in state and state[one.key][1] == one.fence for one in (first, later)):
            continue
        since = played.made_by.get(min(first.fence, later.fence), 0)
        entries = [
            index for index in played.versions if since <= index and ledger.committed_at[index] <= later.answered_at
        ]
        if since and all(KEPT_LEASES.is_on(played.versions[index]) for index in entries):
            yield f"two fences of one name pass: {first} and {later} (S56)"


def check_locks(holdings: Sequence[Holding], played: Replay, ledger: Ledger) -> list[str]:
    """Return every holder that was not the owner. All were answered by the cluster of this ledger."""
    return [f"{holding}, but {what}" for holding in holdings for what in _check(holding, played, ledger)]


def _check(holding: Holding, played: Replay, ledger: Ledger) -> Iterator[str]:
    made_at = {revision: ledger.committed_at[index] for revision, index in played.made_by.items()}

    def revision_at(time: float) -> int:
        return max((revision for revision, at in made_at.items() if at <= time), default=min(made_at, default=2) - 1)

    past = played.model.past
    answered = revision_at(holding.answered_at)
    during_call = range(revision_at(holding.called_at), answered + 1)
    if all(_owner(past[revision], holding.prefix) != holding.key for revision in during_call):
        yield "it never was the owner during its call"
        return
    end = next((end.index for end in played.lease_ends if end.lease == holding.lease), float("inf"))
    for revision in range(answered, revision_at(holding.released_at) + 1):
        owner = _owner(past[revision], holding.prefix)
        if owner != holding.key and played.made_by.get(revision, 0) < end:
            yield f"its lease lived, and the owner at revision {revision} was {owner!r}"
            return


def _owner(state: State, prefix: bytes) -> bytes | None:
    """S25: the keys of a name that is nested in this one do not count."""
    contenders = (key for key in state if key.startswith(prefix) and b"/" not in key[len(prefix) :])
    return min(contenders, key=lambda key: state[key][1], default=None)


def check_fences(holdings: Sequence[Holding]) -> list[str]:
    """Return every holder whose token is not above that of one which was answered before it called."""
    fenced = [holding for holding in holdings if holding.fence]
    return [
        f"{later} with the fence {later.fence}, after {earlier} with {earlier.fence}"
        for later in fenced
        for earlier in fenced
        if earlier.prefix == later.prefix and earlier.answered_at < later.called_at and earlier.fence >= later.fence
    ]
