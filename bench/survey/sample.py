"""What the survey measures, and the names of its sides."""

from __future__ import annotations

from attrs import frozen

COORD = "coord"
EARLIER = "earlier"
"""The two sides that are no peers."""


@frozen
class Sample:
    """What one line of a row has cost one side, at one size."""

    row: str
    line: str
    size: int
    side: str
    client_s: float
    server_s: float
    requests: float
    sent_mb: float
    wall_s: float

    @property
    def cpu_s(self) -> float:
        return self.client_s + self.server_s
