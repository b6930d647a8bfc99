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
    """Serves pages of this node's recent log events.

    A request that names an earlier `boot` (process start) first gets the saved events from that boot onwards, and then
    those of the current process.
    """

    def handle(self, request: Request, after_seq: int = 0, boot: int = 0) -> None:
        """Answer a request, whose arguments and permissions have been checked."""
        # Narrow the type. `self.log` is declared as a mere callable, but this handler also needs the real logger's
        # buffer of recent events.
        assert isinstance(self.log, Log)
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
        """Return the saved events of earlier processes, without those from before the cluster id last changed.

        After `coord recover`, the old cluster's events would make it look as if its quorum were still lost.
        """
        ours = ("", show_id(self.machine.cluster_id))
        # Filter nothing while the cluster id is unknown. A member that had not yet flushed its store may not know its
        # cluster id until it hears from a leader.
        others = [one.boot for one in earlier if one.cluster not in ours and self.machine.cluster_id]
        return [one for one in earlier if one.boot > max(others, default=0)]
