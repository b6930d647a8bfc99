"""Lets a supervisor outlast a profile that does not work. Whoever has replaced the file can replace it again."""

from __future__ import annotations

import math
from typing import Final

from attrs import define

from coord.client.core.in_doubt import RefusedInDoubt
from coord.client.driver import Driver
from coord.client.program.log import LOG
from coord.errors import ApiError, ConnectionFailed, Kind, PermissionDenied, Unauthenticated

_REMINDER_S: Final = 60.0


@define(eq=False)
class Refusals:
    """Wrong logins, missing permissions and other clusters. With the profile of the start, they end a supervisor."""

    _logged_at: float = -math.inf

    def without(self, driver: Driver, error: Exception) -> Exception | None:
        """Log the refusals in an error that a replaced profile may have caused. Return the rest of the error."""
        if not driver.core.is_profile_replaced:
            return error
        if isinstance(error, ExceptionGroup):
            rest = [left for one in error.exceptions if (left := self.without(driver, one)) is not None]
            return error.derive(rest) if rest else None
        refusal = error.__cause__ if isinstance(error, RefusedInDoubt) else error
        if not (_is_refusal(error) or refusal is driver.core.refusal):
            return error
        if driver.now() >= self._logged_at + _REMINDER_S:
            self._logged_at = driver.now()
            LOG.error("the supervisor is refused since its profile was replaced, and waits for a good one: %s", error)
        return None


def _is_refusal(error: Exception) -> bool:
    if isinstance(error, ConnectionFailed):
        return not error.may_pass
    is_of_login = isinstance(error, ApiError) and error.kind in (Kind.NO_LOGIN, Kind.WRONG_PASSWORD)
    return is_of_login or isinstance(error, PermissionDenied | Unauthenticated)
