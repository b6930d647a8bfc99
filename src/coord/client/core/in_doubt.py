"""The error for a write whose retry was refused, while its earlier attempt may have been applied (S19)."""

from __future__ import annotations

from coord import errors
from coord.errors import RefusedInDoubt as RefusedInDoubt  # pickles of 1.0 look for it here


def refused_in_doubt(refusal: Exception) -> RefusedInDoubt:
    """Wrap a refusal in an `OutcomeUnknown` that keeps its code and kind, and has it as the cause."""
    # The refusal's message must come first, because an error's `kind` is derived from the start of its text.
    error = RefusedInDoubt(f"{refusal}: an earlier attempt had already sent the change, so it may still be applied")
    if isinstance(refusal, errors.ApiError):
        error.code = refusal.code
        error.details = refusal.details
    error.__cause__ = refusal
    return error
