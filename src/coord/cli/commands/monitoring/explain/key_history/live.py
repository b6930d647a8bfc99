"""Searches the history of a key, lock or service in a running cluster."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from attrs import define, field

from coord.cli.commands.monitoring.explain.key_history.answer import leases_of
from coord.cli.commands.monitoring.explain.key_history.search import Found, Search, Subject
from coord.cli.commands.monitoring.explain.log_sources.nodes import incidents_of
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import describe_error
from coord.errors import ApiError, ClientError
from coord.explain.incident import Incident

_SEARCH_S: Final = 15.0
"""The time budget of the search. Once it is used up, the search goes no further back in the history."""


@define
class Live:
    """The result of searching the store's history. If the search failed, `found` is None and `why_not` says why."""

    subject: Subject
    found: Found | None = None
    why_not: str = ""
    cluster: str = ""
    of_leases: list[Incident] = field(factory=list)
    """Logged incidents about the ended leases. They are fetched here for non-root users, who may not read the raw log
    events."""


def ask_store(
    urls: Sequence[str], connect: Callable[[Sequence[str]], BlockingClient], subject: Subject, *, is_root: bool
) -> Live:
    """Search the history on the first of `urls`. The caller passes only nodes that have a quorum.

    A failure is returned in `Live.why_not` instead of raised, because the logs may still provide an answer.
    """
    if not urls:
        return Live(subject, why_not="the cluster has no quorum")
    try:
        with connect(urls[:1]) as client:
            cluster = f"{client.status().header.cluster_id:x}"
            deadline = time.monotonic() + _SEARCH_S
            user = for_commands.user_of(client)
            search = Search(subject, lambda: time.monotonic() > deadline, user, is_root, time.time() * 1000)
            found = for_commands.run_steps(client, search.steps())
            live = Live(search.subject, found, cluster=cluster)
            for lease in () if is_root else sorted(leases_of(found)):
                with suppress(ApiError):
                    live.of_leases += incidents_of(client.incidents(lock=lease, evidence=True))
            return live
    except (ApiError, ClientError) as error:
        return Live(subject, why_not=describe_error(error)[0])
