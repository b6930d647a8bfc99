"""Runs the search on the first node that can serve it."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from attrs import define, field

from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.errors import ApiError, ClientError, Unimplemented
from coord.observe.explain.incident import Incident
from coord.tools.blame.answer import leases_of
from coord.tools.blame.search import Found, Search, Subject
from coord.tools.errors import describe_error
from coord.tools.logs.nodes import incidents_of

_SEARCH_S: Final = 15.0
"""After this time, no older writes are read."""


@define
class Live:
    """`found` is None if the store gave no answer, and `why_not` then has the reason."""

    found: Found | None = None
    why_not: str = ""
    cluster: str = ""
    of_leases: list[Incident] = field(factory=list)
    """What the logs say of the leases that have ended, for a user who may read no events."""


def ask_store(
    urls: Sequence[str], connect: Callable[[Sequence[str]], BlockingClient], subject: Subject, *, is_root: bool
) -> Live:
    """Ask one of the nodes at `urls`, which have a quorum. A failure is no error, because the logs may still answer."""
    live = Live(why_not="the cluster has no quorum")
    for url in urls:
        try:
            with connect([url]) as client:
                return _ask(client, subject, is_root=is_root)
        except Unimplemented:
            live.why_not = "the nodes that were asked run a release before 0.9"
        except (ApiError, ClientError) as error:
            return Live(why_not=describe_error(error)[0])
    return live


def _ask(client: BlockingClient, subject: Subject, *, is_root: bool) -> Live:
    header = client.status().header
    deadline = time.monotonic() + _SEARCH_S
    search = Search(subject, lambda: time.monotonic() > deadline, "" if is_root else for_commands.user_of(client))
    found = for_commands.run_steps(client, search.steps())
    live = Live(found, cluster=f"{header.cluster_id:x}")
    for lease in () if is_root else sorted(leases_of(found)):
        with suppress(ApiError):
            live.of_leases += incidents_of(client.incidents(lock=lease, evidence=True))
    return live
