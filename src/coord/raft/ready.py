"""`Ready`, as in etcd's raft: the output of the core, which its caller writes, sends and applies."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from attrs import define

from coord.protocol.peer.messages import RaftMessage
from coord.raft.types import Entry, HardState

Note = tuple[str, dict[str, Any]]
"""A log event as data: `(name, fields)`."""


@define
class Ready:
    """What the caller must do now.

    Write `hard_state` (None if unchanged) and `entries` to the log in one write, and then call `persisted`. The first
    of `entries` can be below entries of an earlier `Ready`. It then replaces them, and all after them.

    Send `messages` at once. Send `durable_messages` (votes and vote requests) only when that write is durable. If there
    is no new write, they wait for the write that is under way, if any.

    Apply `committed` to the state machine in order. `reads` are confirmed ReadIndex rounds, as `(round, index)`. Their
    reads may be served once `index` is applied. Reads of `lost_reads` need a new round. Each member of
    `snapshots_wanted` needs a snapshot, because this log does not hold its next entry any more.
    """

    hard_state: HardState | None = None
    entries: Sequence[Entry] = ()
    messages: Sequence[RaftMessage] = ()
    durable_messages: Sequence[RaftMessage] = ()
    committed: Sequence[Entry] = ()
    reads: Sequence[tuple[int, int]] = ()
    lost_reads: Sequence[int] = ()
    snapshots_wanted: Sequence[int] = ()
    notes: Sequence[Note] = ()
