"""Runs many read-only recipes (generators of requests) concurrently, so that they share round trips. Pure."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Any, Final, cast

from coord.client.core.retry import is_outage
from coord.client.requests import Request
from coord.client.steps import CallAll, CallCluster, Reply, Steps
from coord.errors import CoordError, PermissionDenied

_READS_MAX: Final = 500


def together[Name, Outcome](
    recipes: Mapping[Name, Steps[Outcome]], reads_max: int = _READS_MAX
) -> Steps[dict[Name, Outcome]]:
    """Run read-only recipes concurrently, and return their results by name, in the given order.

    Recipes that fail with `PermissionDenied` are left out.
    """
    outcomes: dict[Name, Outcome] = {}
    unbegun = deque(recipes)
    reads: deque[tuple[Name, Request[Any]]] = deque()

    def resume(name: Name, result: Reply[Any] | CoordError | None) -> None:
        try:
            step = recipes[name].throw(result) if isinstance(result, CoordError) else recipes[name].send(result)
            reads.append((name, cast("CallCluster", step).request))
        except StopIteration as end:
            outcomes[name] = end.value
        except PermissionDenied:
            pass

    width = reads_max
    while unbegun or reads:
        while unbegun and len(reads) < width:
            resume(unbegun.popleft(), None)
        sent = [reads.popleft() for _ in range(min(width, len(reads)))]
        results = yield CallAll([request for _, request in sent])
        are_late = [isinstance(result, CoordError) and is_outage(result) for result in results]
        answered = are_late.count(False)
        # A user's rate limit may let only some of the reads through before the timeout. Shrink the next batch to the
        # number that succeeded and retry the others, so that the limit slows the listing down instead of failing it.
        width = answered if 0 < answered < len(sent) else min(width + width // 4 + 1, reads_max)
        for (name, request), result, is_late in zip(sent, results, are_late, strict=True):
            if is_late and answered:
                reads.append((name, request))
            else:
                resume(name, result)
    return {name: outcomes[name] for name in recipes if name in outcomes}
