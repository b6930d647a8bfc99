"""Answers `events`: a page of this node's recent log events."""

from __future__ import annotations

from coord.limits import RECENT_EVENTS_PAGE_BYTES
from coord.node.clients.replies import reply_value
from coord.node.context import Part
from coord.node.request import Request
from coord.observe.log import Log


class EventPages(Part):
    """Serves the events of this process."""

    def handle(self, request: Request, after_seq: int = 0, boot: int = 0) -> None:
        """Answer a request, whose arguments and permissions have been checked."""
        assert isinstance(self.log, Log)  # to all other parts it is only a function
        recent = self.log.recent
        lines, has_more = recent.page(after_seq if boot == self.options.boot else 0, RECENT_EVENTS_PAGE_BYTES)
        result = [self.options.boot, self.options.name, self.log.now_ms, lines, has_more, recent.dropped]
        self.outbox.reply(request.sink, reply_value(request.request_id, 0, result))
