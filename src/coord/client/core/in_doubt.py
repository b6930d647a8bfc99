"""The refusals of a write whose earlier attempt may be applied (S19). Programs for 0.7 catch the refusal's own class.

The classes are written out, because another process could not unpickle one that was made at run time with both bases.
"""

from __future__ import annotations

from typing import Final

from coord import errors


class RefusedInDoubt(errors.OutcomeUnknown):
    """The client cannot send a write again, so it cannot learn whether the write was applied."""


class InvalidArgumentInDoubt(errors.InvalidArgument, RefusedInDoubt):
    """The password is wrong by now, or the write is too large for the next node."""


class UnauthenticatedInDoubt(errors.Unauthenticated, RefusedInDoubt):
    """The login is no longer valid."""


class ResourceExhaustedInDoubt(errors.ResourceExhausted, RefusedInDoubt):
    """A limit has refused the login."""


_BY_REFUSAL: Final[dict[type, type[RefusedInDoubt]]] = {
    errors.InvalidArgument: InvalidArgumentInDoubt,
    errors.Unauthenticated: UnauthenticatedInDoubt,
    errors.ResourceExhausted: ResourceExhaustedInDoubt,
}


def refused_in_doubt(refusal: Exception) -> RefusedInDoubt:
    """Return an `OutcomeUnknown` with the class, the code and the kind of a refusal."""
    # The refusal comes first, because the start of a text decides its kind.
    text = f"{refusal}: the change was sent before, and may still be applied"
    error = _BY_REFUSAL.get(type(refusal), RefusedInDoubt)(text)
    if isinstance(refusal, errors.ApiError):
        error.code = refusal.code
        error.details = refusal.details
    error.__cause__ = refusal
    return error
