"""The request for a member's recent log events, and its response."""

from __future__ import annotations

import json

from attrs import frozen

from coord.client.requests import Request
from coord.client.responses import Header
from coord.client.txn import integer
from coord.protocol.fields import from_items
from coord.protocol.ops import Method


@frozen
class EventsResponse:
    """Lines of the log of the member `name`, each a JSON object, the oldest first.

    `boot` counts the member's starts, and `now_ms` is the Unix time of its clock. If `more` is True, ask again with
    `last_seq` and `boot`. `dropped` is the number of lines that no longer fit into the member's memory. To get the
    lines that earlier processes have saved too, begin with `boot=1`. Each page then has the `boot` of its lines.
    """

    header: Header
    boot: int
    name: str
    now_ms: int
    lines: list[bytes]
    more: bool
    dropped: int

    @property
    def last_seq(self) -> int:
        """The sequence number of this page's last log line, after which the next page begins; 0 if it is empty."""
        return int(json.loads(self.lines[-1])["seq"]) if self.lines else 0

    def __bool__(self) -> bool:
        return bool(self.lines)


def request(after_seq: int, boot: int) -> Request[EventsResponse]:
    """Build the request for a page of one node's log lines, those after the sequence number `after_seq`.

    `boot` says which start of the node that number belongs to.
    """
    arguments = [integer(after_seq), integer(boot)]
    return Request(Method.EVENTS, arguments, lambda header, wire: from_items(EventsResponse, header, *wire))
