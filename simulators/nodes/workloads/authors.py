"""Checks each author that a member reports against the client that really wrote.

Each connection of a client has a name of its own, so the attempts of a retried write can be told apart. The clients
note what they send, and the ledger says which write made each revision, and which member took that write.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

import trio
from attrs import define, field

from coord.mvcc.machine import read_entry
from coord.protocol.ops import EntryKind, Op
from coord.testing.checks.ledger import Ledger
from coord.testing.cluster import Cluster, Member
from coord.testing.sim.connection import Connection
from simulators.model.replay import Replay, ReplayedWrite

CHECKED: Final = "authors that were compared with the sender"
_KINDS: Final = {EntryKind.EXPIRY: "expiry", EntryKind.IMPORT_STEP: "import"}


@define(eq=False)
class NamedConnection(Connection):
    """A connection whose client has given a name."""

    program: str = ""


@define(eq=False)
class Authorship:
    """Who has sent what, and what the members have said of that."""

    member_ids: dict[str, int] = field(factory=dict)
    """The member that each connection has sent writes to, by the connection's name."""
    senders: dict[str, set[str]] = field(factory=lambda: defaultdict(set))
    """The connections that have sent each write, by `_identity`."""
    reported: list[tuple[int, Sequence[str]]] = field(factory=list)

    def note_sent(self, name: str, member: Member, client: int, write: list[Any]) -> None:
        """Note that a connection is about to send a write."""
        number, op, _, arguments = write
        self.member_ids[name] = member.member_id
        self.senders[_identity(client, number, op, arguments)].add(name)

    async def collect(self, cluster: Cluster) -> None:
        """Add all that each member has recorded, also of compacted revisions. No time helps to reject a record."""
        for member in cluster.members.values():
            if member.node is not None and member.node.recorder is not None:
                await self._collect(member, member.node.revision)

    async def _collect(self, member: Member, newest: int) -> None:
        assert member.node is not None
        assert member.node.recorder is not None
        is_done = trio.Event()

        def done(found: dict[int, Any], error: BaseException | None) -> None:
            assert error is None, error
            self.reported += found.items()
            is_done.set()

        # A restore makes the revision jump, so the oldest revisions and the newest are far apart.
        revisions = {*range(2, min(newest, 10_000)), *range(max(2, newest - 10_000), newest + 1)}
        member.node.recorder.search(dict.fromkeys(revisions, 0), done)
        await is_done.wait()

    def check(self, clusters: Sequence[tuple[Ledger, Replay]], happened: dict[str, int]) -> Iterator[str]:
        """Yield each wrong author. A restore makes a second cluster."""
        truths = {revision: truth for one in clusters for revision, truth in _truths(*one)}
        for revision, (kind, name, user, _) in self.reported:
            true_kind, origin, write = truths.get(revision, ("no write", 0, None))
            senders = set[str]()
            if write is not None:
                sent = self.senders.get(_identity(write.client, write.number, write.op, write.arguments), ())
                senders = {one for one in sent if self.member_ids[one] == origin}
            # Some clients note nothing, such as real ones. They may send the same delete or revoke as another client.
            is_compared = bool(senders) and (name in self.member_ids or (write is not None and write.op == Op.PUT))
            happened[CHECKED] += is_compared
            if kind != true_kind or (write is not None and user != write.user) or (is_compared and name not in senders):
                yield f"revision {revision} has a wrong author: {kind} {name!r} {user!r}, for {write} from {senders}"


def _truths(ledger: Ledger, played: Replay) -> Iterator[tuple[int, tuple[str, int, ReplayedWrite | None]]]:
    """Yield the kind of each revision, and for a client's write the member that took it, and that write."""
    writes: dict[tuple[int, int], ReplayedWrite] = {}
    for write in played.writes:
        # Later writes with the same revision have changed nothing.
        writes.setdefault((write.index, write.answer.revision), write)
    for revision, index in played.made_by.items():
        kind, header, _ = read_entry(index, ledger.entries[index][1])
        if kind != EntryKind.WRITES:
            yield revision, (_KINDS[EntryKind(kind)], 0, None)
        else:
            write = writes[index, revision]
            yield revision, ("revoke" if write.op == Op.LEASE_REVOKE else "write", header.origin, write)


def _identity(client: int, number: int, op: int, arguments: list[Any]) -> str:
    return f"{client} {number}" if client else f"{int(op)} {_trimmed(arguments)}"


def _trimmed(item: Any) -> Any:
    """Drop default values from the ends of lists, because the gateway of etcd's API fills them in."""
    if not isinstance(item, list | tuple):
        return int(item) if isinstance(item, int) else item
    items = [_trimmed(one) for one in item]
    while items and not items[-1]:
        items.pop()
    return items
