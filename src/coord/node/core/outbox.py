"""Sends what the other parts buffered for clients, as one frame for each connection."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from attrs import define, field

from coord.errors import ApiError
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_error


@define
class Outbox:
    """Remembers which connections have something to send."""

    on_reply: Callable[[Sink, bytes], None] | None = None
    """A hook that is called with each reply. It is set only while the audit awaits the reply to an admin request."""
    touched: dict[Sink, None] = field(factory=dict)

    @property
    def touched_count(self) -> int:
        """How many connections have buffered output for the next turn to flush."""
        return len(self.touched)

    def touch(self, sink: Sink) -> None:
        """Remember that something was buffered on `sink`."""
        self.touched[sink] = None

    def reply(self, sink: Sink, reply: bytes) -> None:
        """Buffer one reply."""
        if self.on_reply is not None:
            self.on_reply(sink, reply)
        sink.reply(reply)
        self.touched[sink] = None

    def refuse(self, sink: Sink, ids: Iterable[tuple[int, float]], error: ApiError) -> None:
        """Answer all requests of a frame with one error."""
        for request_id, _ in ids:
            sink.reply(reply_error(request_id, 0, error))
        self.touched[sink] = None

    def turn(self) -> bool:
        """Flush every connection for which something was buffered since the last turn."""
        if self.touched:
            touched = [*self.touched]
            self.touched.clear()
            for sink in touched:
                sink.flush()
        return False
