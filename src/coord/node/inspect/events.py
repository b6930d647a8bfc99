"""Answers `events`: a page of this node's recent log events."""

from __future__ import annotations

from coord.limits import RECENT_EVENTS_PAGE_BYTES
from coord.node.core.context import Part
from coord.node.core.replies import reply_value
from coord.node.core.request import Request
from coord.observe.event_spec import show_id
from coord.observe.log import Log
from coord.observe.recent import ProcessLines, page


class EventPages(Part):
    """Serves the events of this process. Who names an earlier `boot` first gets those that were saved since then."""

    def handle(self, request: Request, after_seq: int = 0, boot: int = 0) -> None:
        """Answer a request, whose arguments and permissions have been checked."""
        assert isinstance(self.log, Log)  # to all other parts it is only a function
        recent = self.log.recent
        own = ProcessLines(self.options.boot, "", recent.lines)
        for process in (*(one for one in self._of_this_cluster(recent.earlier) if 0 < boot <= one.boot), own):
            lines, has_more = page(process.lines, after_seq if boot == process.boot else 0, RECENT_EVENTS_PAGE_BYTES)
            if lines:
                break
        has_more |= process is not own
        result = [process.boot, self.options.name, self.log.now_ms, lines, has_more, recent.dropped]
        self.outbox.reply(request.sink, reply_value(request.request_id, 0, result))

    def _of_this_cluster(self, earlier: list[ProcessLines]) -> list[ProcessLines]:
        """Leave out the time before `coord recover`. The old cluster's quorum would seem to be lost for ever."""
        ours = ("", show_id(self.machine.cluster_id))
        # A member that had not flushed its store yet may not know its cluster until it has a leader.
        others = [one.boot for one in earlier if one.cluster not in ours and self.machine.cluster_id]
        return [one for one in earlier if one.boot > max(others, default=0)]
