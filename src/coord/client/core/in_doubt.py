"""Errors for a write whose retry was refused, while its earlier attempt may have been applied (S19).

Each is an `OutcomeUnknown`. The specific ones also inherit from the refusal's own class, so that a handler for
that class catches them. They are defined statically, because another process could not unpickle a class that was
created at run time.
"""

from __future__ import annotations

from typing import Final

from coord import errors


class RefusedInDoubt(errors.OutcomeUnknown):
    """A write may have been applied, but its retry was refused, so the client cannot find out whether it was."""


class InvalidArgumentInDoubt(errors.InvalidArgument, RefusedInDoubt):
    """A write of unknown outcome cannot be retried, because the retry was rejected as invalid.

    Either the client's password is now wrong, or the write is too large for the next node.
    """


class UnauthenticatedInDoubt(errors.Unauthenticated, RefusedInDoubt):
    """A write of unknown outcome cannot be retried, because the client's login is no longer valid."""


class ResourceExhaustedInDoubt(errors.ResourceExhausted, RefusedInDoubt):
    """A write of unknown outcome cannot be retried, because a limit has blocked the client's login."""


_BY_REFUSAL: Final[dict[type, type[RefusedInDoubt]]] = {
    errors.InvalidArgument: InvalidArgumentInDoubt,
    errors.Unauthenticated: UnauthenticatedInDoubt,
    errors.ResourceExhausted: ResourceExhaustedInDoubt,
}


def refused_in_doubt(refusal: Exception) -> RefusedInDoubt:
    """Wrap a refusal in an `OutcomeUnknown` that keeps the refusal's code and kind, and its class where possible."""
    # The refusal's message must come first, because an error's `kind` is derived from the start of its text.
    text = f"{refusal}: an earlier attempt had already sent the change, so it may still be applied"
    error = _BY_REFUSAL.get(type(refusal), RefusedInDoubt)(text)
    if isinstance(refusal, errors.ApiError):
        error.code = refusal.code
        error.details = refusal.details
    error.__cause__ = refusal
    return error
