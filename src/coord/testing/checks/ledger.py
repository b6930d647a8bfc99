"""The ledger: the entries that members have committed. Two different entries at one index fail the simulation."""

from __future__ import annotations

from attrs import define, field

from coord.errors import LogDivergence
from coord.protocol.features import NEWEST


@define
class Ledger:
    """The committed entries by index, each as `(term, data)`."""

    entries: dict[int, tuple[int, bytes]] = field(factory=dict)
    committed_at: dict[int, float] = field(factory=dict)
    """For each log index, the time at which the first member learned that the entry was committed."""
    knows: dict[int, int] = field(factory=dict)
    """For each log index, the newest cluster version that all members which committed the entry support. It is lower if
    one of them ran an older release."""
    first_index: int = 1
    """The index of the cluster's first log entry. It is above 1 in a cluster that was restored from a backup."""

    def commit(self, member: str, index: int, term: int, data: bytes, now: float, knows: int = NEWEST) -> None:
        """Note that a member committed an entry. Raises `LogDivergence`."""
        self.knows[index] = min(knows, self.knows.get(index, knows))
        known = self.entries.get(index)
        if known is None:
            self.entries[index] = (term, data)
            self.committed_at[index] = now
        elif known != (term, data):
            raise LogDivergence(
                f"the logs have diverged: {member} committed entry {index} of term {term}, but another member "
                f"committed a different entry of term {known[0]} at that index"
            )
