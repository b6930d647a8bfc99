"""Describes a stall of a member's event loop, for the log."""

from __future__ import annotations

from coord.node.node import Node


def why_stalled(node: Node, stall_s: float) -> dict[str, object]:
    """Return the fields for the log event about a stall of the event loop that has just ended: duration and cause."""
    cause = node.env.explain_stall(stall_s)
    return {"ms": round(stall_s * 1000, 1), **cause}
