"""Builds the rows about members, endpoints and service instances that the `simple` and `table` formats print."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from coord.cli.output.printer import EndpointHash, EndpointStatus
from coord.client import responses as r
from coord.text.durations import go_duration
from coord.text.sizes import human_bytes

if TYPE_CHECKING:
    from coord.client.recipes.registration.instances import Instance

MEMBER_HEADER: Final = ("ID", "Status", "Name", "Peer Addrs", "Client Addrs", "Is Learner")
HEALTH_HEADER: Final = ("endpoint", "health", "took", "error")
HASH_HEADER: Final = ("endpoint", "hash")
STATUS_HEADER: Final = (
    "endpoint",
    "ID",
    "version",
    "db size",
    "is leader",
    "is learner",
    "raft term",
    "raft index",
    "raft applied index",
    "errors",
)
INSTANCE_HEADER: Final = ("address", "metadata", "lease")

Row = Sequence[str]


def member_rows(response: r.MemberListResponse) -> list[Row]:
    """Return a row for each member; one that never started has no name."""
    return [
        (
            f"{member.id:x}",
            "started" if member.name else "unstarted",
            member.name,
            ",".join(member.peer_urls),
            ",".join(member.client_urls),
            go_bool(member.is_learner),
        )
        for member in response.members
    ]


def health_rows(healths: Sequence[r.Health]) -> list[Row]:
    """Return a row for each endpoint that was asked for its health."""
    return [(health.endpoint, go_bool(health.is_healthy), took(health), health.error) for health in healths]


def status_rows(statuses: Sequence[EndpointStatus]) -> list[Row]:
    """Return a row for each endpoint that reported its status."""
    return [
        (
            each.endpoint,
            f"{each.status.header.member_id:x}",
            each.status.version,
            human_bytes(each.status.db_size),
            go_bool(each.status.leader_id == each.status.header.member_id),
            go_bool(each.status.is_learner),
            str(each.status.raft_term),
            str(each.status.raft_index),
            str(each.status.raft_applied_index),
            ", ".join(_errors_and_state(each)),
        )
        for each in statuses
    ]


def _errors_and_state(endpoint: EndpointStatus) -> list[str]:
    """Return the texts for the `errors` column: the node's errors, plus its state if that is not "serving".

    The state has no column of its own, because scripts rely on etcdctl's columns. It is added only if there are errors
    anyway, because scripts treat any text in this column as a fault.
    """
    status = endpoint.status
    if status.errors and status.state not in ("", "serving"):
        return [*status.errors, f"state is {status.state}"]
    return status.errors


def hash_rows(hashes: Sequence[EndpointHash]) -> list[Row]:
    """Return a row for each endpoint that reported the hash of its history."""
    return [(each.endpoint, str(each.answer.hash)) for each in hashes]


def go_bool(value: bool) -> str:
    """Return `true` or `false`."""
    return "true" if value else "false"


def took(health: r.Health) -> str:
    """Return the duration of a health check as text, or an empty string if the duration is 0."""
    return go_duration(health.took_s) if health.took_s else ""


def instance_rows(instances: Sequence[Instance]) -> list[Row]:
    """Return a row for each instance of a service."""
    return [(one.address, metadata_text(one), f"{one.lease:016x}") for one in instances]


def metadata_text(instance: Instance) -> str:
    """Return an instance's metadata as JSON, or nothing if it has none."""
    return json.dumps(dict(instance.metadata), ensure_ascii=False) if instance.metadata else ""
