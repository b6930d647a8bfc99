"""The facts that members exchange in their handshake, to detect that a member's disk was rolled back (S1).

They are an item at the end of a hello and of its answer.
"""

from __future__ import annotations

from typing import Any, Final

from attrs import frozen

from coord.errors import DecodeError
from coord.protocol.fields import BOOL, LIST, UINT, Field, name_of, read_fields

EntryId = tuple[int, int]
"""`(term, index)` of an entry. Of two logs, the one whose last entry is greater is newer (thesis §3.6.1)."""

_FIELDS: Final = (
    Field("committed term", UINT),
    Field("committed index", UINT),
    Field("last term", UINT),
    Field("last index", UINT),
    Field("is away", BOOL),
    Field("former incarnations", LIST),
    Field("acknowledged", LIST),
    Field("term", UINT),
    Field("is voter", BOOL),
    Field("held term", UINT),
    Field("held index", UINT),
)
_ITEMS_OF_0_2: Final = 7
"""Evidence of this length is skipped, so that the handshake decodes and its sender is refused for its release."""
_ROW: Final = (Field("member", UINT), Field("incarnation", UINT), Field("index", UINT), Field("term", UINT))
_ROWS_MAX: Final = 1_000


@frozen
class RollbackEvidence:
    """What the sender knows about its own log and the others' logs, for detecting a disk that was rolled back.

    `committed` is the last entry that the sender knows to be committed, and `last` is the last entry in its log.
    `former` are the incarnations (data directory ids) that it had before its own disk was rolled back. `is_rejoining`
    is True until the cluster has published its new incarnation. `acknowledged` holds `(member, incarnation, entry id)`
    for the last committed entry that each member is known to have acknowledged. The term in that id is 0 if only the
    index is known.

    `term` is the sender's current term, and `is_voter` says whether it is a voter, even while it is rejoining. `held`
    is the last committed entry in its own log, whereas `committed` may be an entry that it has only heard of.
    """

    committed: EntryId = (0, 0)
    last: EntryId = (0, 0)
    is_rejoining: bool = False
    former: tuple[int, ...] = ()
    acknowledged: tuple[tuple[int, int, EntryId], ...] = ()
    term: int = 0
    is_voter: bool = False
    held: EntryId = (0, 0)

    def to_wire(self) -> list[Any]:
        """Return the evidence as a list for encoding, in the format `knowledge` of peer.cddl."""
        rows = [[member, incarnation, index, term] for member, incarnation, (term, index) in self.acknowledged]
        later = [self.term, self.is_voter, *self.held]
        return [*self.committed, *self.last, self.is_rejoining, list(self.former), rows, *later]


def read_evidence(what: str, items: list[Any], position: int) -> RollbackEvidence | None:
    """Parse the rollback evidence at index `position` of a decoded handshake message.

    Return None if the sender did not include any. Raises `DecodeError`.
    """
    sent = items[position] if len(items) > position else None
    if sent is None or (type(sent) is list and len(sent) == _ITEMS_OF_0_2):
        return None
    name = f"the data for detecting disk rollbacks in {what}"
    *ids, is_rejoining, former, rows, term, is_voter, held_term, held_index = read_fields(name, sent, _FIELDS)
    if len(former) > _ROWS_MAX or len(rows) > _ROWS_MAX:
        raise DecodeError(f"malformed peer message: {name} has more than {_ROWS_MAX} rows")
    for incarnation in former:
        if type(incarnation) is not int or incarnation < 1:
            raise DecodeError(
                f"malformed peer message: the id of a former data directory (incarnation) in {what} must be a positive "
                f"integer, not {name_of(incarnation)}"
            )
    committed_term, committed_index, last_term, last_index = ids
    committed = (committed_term, committed_index)
    last = (last_term, last_index)
    held = (held_term, held_index)
    acknowledged = tuple(_read_row(f"a row of {name}", row) for row in rows)
    return RollbackEvidence(committed, last, is_rejoining, tuple(former), acknowledged, term, is_voter, held)


def _read_row(what: str, row: Any) -> tuple[int, int, EntryId]:
    member, incarnation, index, term = read_fields(what, row, _ROW)
    return member, incarnation, (term, index)
