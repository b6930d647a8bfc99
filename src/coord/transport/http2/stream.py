"""The state of one call."""

from __future__ import annotations

from collections import deque

from coord.transport.http2.response_headers import OPENING


class Stream:
    """Defaults are on the class, so that most calls need only a small object."""

    # From the client.
    is_half_closed = False
    unread: bytearray | None = None
    """The start of an incomplete message."""
    needed_bytes = 0
    """The size that `unread` needs before it is worth reading again."""
    received_bytes = 0
    """How much was received since the window was last renewed."""

    # To the client.
    opening = OPENING
    """The header block to begin with. It is empty after it was sent."""
    credit = 0
    """The stream's window, relative to the initial window of all streams."""
    waiting: deque[memoryview] | None = None
    """Data that flow control holds back, without frame heads."""
    waiting_bytes = 0
    moved_at = 0
    """The tick at which waiting data was last sent, or began to wait."""
    has_turn = False
    """True if the stream is in the line of those that can send."""
    ending = b""
    """The last frames, for when nothing waits any more. The answer is complete."""
