"""The rule for the name of a member, which a node and `coord member add` share."""

from __future__ import annotations


def member_name(text: str) -> str:
    """Read the name of a member. The text of the `ValueError` says what is allowed."""
    if not text or not text.isprintable() or "," in text or "=" in text:
        raise ValueError("a non-empty name without commas, equals signs or control characters")
    return text
