"""Answers requests about what fills the store, and lists keys as a tree. Users see only keys that they may read.

All these requests are reads that run in slices. Like other reads, they wait for a ReadIndex round unless they are
serializable, and are aborted at their deadline or when their connection closes.
"""

from __future__ import annotations

from attrs import define

from coord.codec import encode
from coord.errors import Unavailable
from coord.limits import LISTED_DEFAULT, LISTED_MAX, RANGE_PAGE_BYTES
from coord.mvcc.machine import StateMachine
from coord.mvcc.reads.key_list import KeyPage
from coord.mvcc.reads.usage import NAME_BYTES_MAX, Usages, sum_usage
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.core.request import Request
from coord.node.reads.reader import Reader
from coord.protocol.intervals import prefix_interval


@define
class Space:
    """The handlers of `disk-usage`, `key-list` and `quota-list`."""

    machine: StateMachine
    reader: Reader

    def disk_usage(
        self, request: Request, prefix: bytes = b"", depth: int = 0, limit: int = 0, is_serializable: bool = False
    ) -> None:
        """Answer with the number of keys and bytes stored under each sub-prefix of `prefix`."""
        # Limit the number of rows by their size too, because each row repeats the prefix, which can be as long as a
        # key.
        limit = min(limit or LISTED_DEFAULT, LISTED_MAX, 1 + RANGE_PAGE_BYTES // (len(prefix) + NAME_BYTES_MAX))
        sink = request.sink

        def serve() -> Steps[bytes | None]:
            return self._sum(sink.login.name, Usages(prefix, depth or 1, limit))

        self.reader.queue(request, serve, is_serializable=is_serializable)

    def key_list(
        self,
        request: Request,
        prefix: bytes = b"",
        start: bytes = b"",
        limit: int = 0,
        text: bytes = b"",
        is_serializable: bool = False,
    ) -> None:
        """Answer with one page of the entries directly under `prefix`, or of the keys that match a search `text`."""
        sink = request.sink

        def serve() -> Steps[bytes | None]:
            machine = self.machine
            readable = yield from machine.auth.readable(sink.login.name)
            page = KeyPage(machine.index, machine.backend, readable, prefix, min(limit or LISTED_DEFAULT, LISTED_MAX))
            yield from page.search(start, text) if text else page.list_level(start)
            return encode([page.items, page.next])

        self.reader.queue(request, serve, is_serializable=is_serializable)

    def quota_list(self, request: Request, is_serializable: bool = False) -> None:
        """Answer with the prefix quotas that the user may see.

        These are the quotas that can refuse the user's writes, and those whose whole prefix the user may read.
        """
        sink = request.sink

        def serve() -> Steps[bytes | None]:
            auth = self.machine.auth
            user = sink.login.name
            readable = yield from auth.readable(user)
            writable = auth.permissions_of(user).writes if auth.is_enabled else readable
            rows = [one.to_wire() for one in self.machine.quotas.by_prefix.values()]
            own = []
            budget = SliceBudget()
            for row in sorted(rows):
                keys = prefix_interval(row[0])
                if readable.covers(*keys) or next(writable.within(*keys), None):
                    own.append(row)
                if budget.should_yield(1):
                    yield
            return encode(own)

        self.reader.queue(request, serve, is_serializable=is_serializable)

    def _sum(self, user: str, rows: Usages) -> Steps[bytes | None]:
        machine = self.machine
        compacted = machine.compact_revision
        revision = machine.revision
        view = self.reader.views.open(revision, ())
        # S7: old versions are counted too, so the view must hold back the removals of any later compaction until the
        # count is done.
        view.oldest = compacted
        try:
            intervals = (yield from machine.auth.readable(user)).within(*prefix_interval(rows.prefix))
            steps = sum_usage(machine.index, machine.backend, intervals, compacted, revision, rows)
            while view.error is None:
                if next(steps, self) is self:
                    largest = [row.to_wire() for row in rows.largest]
                    return encode([rows.total.to_wire(), largest, rows.count - len(largest)])
                yield
            raise Unavailable(
                "coord: counting the space usage was aborted because it was delaying a compaction: try again"
            )
        finally:
            view.close()
