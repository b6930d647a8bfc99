"""`coord endpoint`: status, health, hashkv. Each endpoint is queried directly."""

from __future__ import annotations

import sys
from collections.abc import Callable, Sequence
from typing import TypeVar

from coord.cli.command import Command, Group
from coord.cli.flags import Flag, Parsed, int_value, refuse_extra_arguments
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.printer import EndpointHash, EndpointStatus
from coord.cli.stdio import show
from coord.client.sync.client import BlockingClient
from coord.errors import ApiError, ClientError
from coord.tools.errors import EXIT_ERROR, CommandError, describe_error

T = TypeVar("T")


def _endpoints(line: Parsed, settings: Settings) -> Sequence[str]:
    refuse_extra_arguments(line, 0, "name the nodes with --endpoints")
    if not line.on("cluster"):
        return settings.endpoints
    with settings.client() as client, cluster_errors(template="failed to fetch endpoints from cluster member list: {}"):
        members = client.member_list().members
    return [url for member in members for url in member.client_urls]


def _query_each(
    endpoints: Sequence[str], settings: Settings, what: str, query: Callable[[BlockingClient, str], T]
) -> tuple[list[T], str]:
    """Query every endpoint. Return the answers and the last failure. Each failure is printed to stderr."""
    answers, last_failure = [], ""
    with settings.client() as client:
        for endpoint in endpoints:
            try:
                answers.append(query(client, endpoint))
            except (ApiError, ClientError) as error:
                last_failure = describe_error(error)[0]
                print(f"Failed to get the {what} of endpoint {endpoint} ({last_failure})", file=sys.stderr)
    return answers, last_failure


def _status(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("status")

    def query(client: BlockingClient, endpoint: str) -> EndpointStatus:
        return EndpointStatus(endpoint, client.status(endpoint))

    answers, failure = _query_each(_endpoints(line, settings), settings, "status", query)
    show(printer.status(answers))
    if failure:
        raise CommandError("", status=EXIT_ERROR)


def _hash_kv(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("hash_kv")
    revision = line.number("rev")

    def query(client: BlockingClient, endpoint: str) -> EndpointHash:
        return EndpointHash(endpoint, client.hash_kv(endpoint, revision=revision))

    answers, failure = _query_each(_endpoints(line, settings), settings, "hash", query)
    show(printer.hash_kv(answers))
    if failure:
        raise CommandError(failure)


def _health(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("health")
    endpoints = _endpoints(line, settings)
    with settings.client() as client:
        healths = [client.health(endpoint) for endpoint in endpoints]
    if settings.format == "simple":
        # etcdctl 3.4 prints this format, and only this, to stderr.
        sys.stderr.buffer.write(printer.health(healths))
    else:
        show(printer.health(healths))
    if not all(health.is_healthy for health in healths):
        raise CommandError("unhealthy cluster", hint="see what a node that is up says: coord endpoint status")


endpoint = Group(
    "endpoint",
    text="Show the status and health of nodes: those of --endpoints, or all members with --cluster.",
    flags=(Flag("cluster", "Ask all members of the cluster, at their client URLs."),),
    commands=(
        Command(
            "health",
            _health,
            usage="[flags]",
            text="""
            Check that every endpoint answers a linearizable read.

            The exit status is 1 if one does not, or if an alarm is on.
            """,
            examples="""
            coord endpoint health
            coord endpoint health --cluster -w table
            """,
        ),
        Command(
            "status",
            _status,
            usage="[flags]",
            text="""
            Show the status of every endpoint.

            The fields of a line are: endpoint, ID, version, db size, is leader, is learner, raft term, raft index,
            raft applied index, errors.
            """,
            examples="""
            coord endpoint status -w table
            coord endpoint status --cluster -w jsonl
            """,
        ),
        Command(
            "hashkv",
            _hash_kv,
            usage="[flags]",
            text="""
            Show a hash of the keys and their history on every endpoint.

            Members with the same data have the same hash at the same revision.
            """,
            examples="coord endpoint hashkv --cluster --rev=1234",
            flags=(Flag("rev", "Hash up to this revision; 0 is all.", 0, int_value, "REVISION"),),
        ),
    ),
)
