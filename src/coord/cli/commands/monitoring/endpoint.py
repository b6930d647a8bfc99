"""`coord endpoint`: status, health, hashkv. Each endpoint is queried directly."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from attrs import evolve

from coord.cli.command import Command, Group
from coord.cli.commands.monitoring.mixed_clusters import why_mixed
from coord.cli.flags import Flag, Parsed, etcdctl_int_value, refuse_extra_arguments
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.guardian.process import ready
from coord.cli.output.printer import EndpointHash, EndpointStatus, Report
from coord.cli.output.rows import STATUS_HEADER, status_rows
from coord.cli.public_pages import public_status
from coord.cli.stdio import show, show_message
from coord.client.connection.endpoints import over_tcp, parse_endpoint
from coord.client.responses import Health
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import CommandError, describe_error
from coord.errors import ApiError, ClientError, Kind, kind_of
from coord.protocol.cluster_ids import is_related
from coord.protocol.entries import Member
from coord.transport.resolver import address_of, look_up, numeric

_NO_MEMBERS: Final = "failed to fetch endpoints from cluster member list: {}"


def _endpoints(line: Parsed, settings: Settings) -> tuple[Sequence[str], CommandError | None]:
    """Return the endpoints to query, and an error to raise after the output if that list may be incomplete.

    That happens when `--cluster` cannot list the members because there is no login.
    """
    refuse_extra_arguments(line, 0, "specify the nodes with --endpoints")
    if not line.on("cluster"):
        return [one for endpoint in settings.endpoints for one in _by_address(endpoint, settings)], None
    try:
        with settings.client() as client, cluster_errors(template=_NO_MEMBERS):
            return [
                url
                for member in _members(client, settings.command_timeout_s / 2)
                for url in over_tcp(member.client_urls) or member.client_urls
            ], None
    except CommandError as failure:
        if failure.kind is not Kind.NO_LOGIN:
            raise
        return settings.endpoints, failure


def _by_address(endpoint: str, settings: Settings) -> list[str]:
    """Expand `endpoint` into one endpoint per IP address, if its host name leads to several members.

    Otherwise return just `endpoint`. A single machine's name may also resolve to addresses on which its node does not
    listen, and those must not be reported as failures.
    """
    each = [f"{endpoint} at {address}" for address in _addresses(endpoint, settings.dial_timeout_s)]
    members = set()
    if len(each) > 1:
        with settings.client() as client:
            for one in each:
                with suppress(ApiError, ClientError):
                    members.add(client.status(one, timeout=settings.dial_timeout_s).header.member_id)
    return each if len(members) > 1 else [endpoint]


def _addresses(endpoint: str, timeout_s: float) -> list[str]:
    """Resolve an endpoint's host name to its IPv4 addresses, or to its IPv6 addresses if it has no others.

    Only one family is used, because a member with an address in both would be listed twice.
    """
    try:
        where = parse_endpoint(endpoint)
        if where.address or address_of(where.host, where.port):
            return []
        lookup = look_up(where.host, where.port, may_block=True)
    except OSError, ValueError:
        # The endpoint is malformed, or its DNS lookup could not be started. Return no addresses: the command queries
        # the endpoint anyway, and reports the error then.
        return []
    ready([lookup.fileno()], timeout_s)
    found = {numeric(row)[0] for row in lookup.result} if isinstance(lookup.result, list) else set()
    return sorted({address for address in found if ":" not in address} or found)


def _members(client: BlockingClient, timeout_s: float) -> Sequence[Member]:
    """Return the member list from a linearizable read, or, without a quorum, from the answering node's own state."""
    known = client.member_list(linearizable=False).members
    try:
        return client.member_list(timeout=timeout_s).members
    except ApiError, ClientError:
        show_message(
            "Warning: the member list could not be confirmed by a quorum, so one node's local list is used, which "
            "may be out of date"
        )
        return known


def _query_each[T](
    endpoints: Sequence[str], settings: Settings, what: str, query: Callable[[BlockingClient, str], T]
) -> tuple[list[T], dict[str, CommandError]]:
    """Query every endpoint. Return the answers, and the failures by endpoint. Each failure is printed to stderr."""
    answers = []
    failures = {}
    with settings.client() as client:
        for endpoint in endpoints:
            try:
                answers.append(query(client, endpoint))
            except (ApiError, ClientError) as error:
                text, hint = describe_error(error)
                failures[endpoint] = CommandError(text, hint=hint)
                failures[endpoint].__cause__ = error
                show_message(f"Failed to get the {what} of endpoint {endpoint} ({text})")
    return answers, failures


def _status(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("status")

    def query(client: BlockingClient, endpoint: str) -> EndpointStatus:
        return EndpointStatus(endpoint, client.status(endpoint))

    endpoints, incomplete = _endpoints(line, settings)
    answers, failures = _query_each(endpoints, settings, "status", query)
    refused = {endpoint: failure for endpoint, failure in failures.items() if failure.kind is Kind.NO_LOGIN}
    if rows := [public.row for endpoint in refused if (public := public_status(settings, endpoint))]:
        show(printer.report(Report("endpoints", STATUS_HEADER, [*status_rows(answers), *rows], {}, ())))
    else:
        show(printer.status(answers))
    if mixed := why_mixed({one.endpoint: one.status.header.cluster_id for one in answers}):
        show_message(f"Warning: {mixed}")
    if incomplete or failures:
        raise incomplete or next(iter(refused.values()), CommandError(""))


def _hash_kv(line: Parsed, settings: Settings) -> None:
    printer = settings.printer("hash_kv")
    revision = line.number("rev")

    def query(client: BlockingClient, endpoint: str) -> EndpointHash:
        return EndpointHash(endpoint, client.hash_kv(endpoint, revision=revision))

    endpoints, incomplete = _endpoints(line, settings)
    answers, failures = _query_each(endpoints, settings, "hash", query)
    show(printer.hash_kv(answers))
    if incomplete or failures:
        raise incomplete or failures.popitem()[1]


def _health_of(client: BlockingClient, settings: Settings, endpoint: str) -> Health:
    health = client.health(endpoint)
    if kind_of(health.error) is not Kind.NO_LOGIN:
        return health
    public = public_status(settings, endpoint)
    if public:
        return evolve(public.health, cluster_id=health.cluster_id)
    return evolve(health, error=f"{health.error}: log in with --user, or COORD_USER")


def _beside(health: Health, clusters: Iterable[int]) -> Health:
    """Mark `health` as unhealthy if one of the other `clusters` is its predecessor or successor (S49).

    A restore or a recovery creates a successor of a cluster. If both serve at the same time, that is a split brain.
    """
    rivals = sorted(f"{other:x}" for other in set(clusters) if is_related(health.cluster_id, other))
    if not rivals or not health.is_healthy:
        return health
    return evolve(
        health,
        is_healthy=False,
        error=f"split brain after a restore or recovery: its cluster {health.cluster_id:x} is serving at the same time "
        f"as cluster {', '.join(rivals)}",
    )


def _health(line: Parsed, settings: Settings) -> None:
    # The table replaces sentences on stderr, so a script that collects stderr must go on getting those.
    settings = evolve(settings, is_on_screen=settings.is_on_screen and sys.stderr.isatty())
    printer = settings.printer("health")
    endpoints, incomplete = _endpoints(line, settings)
    with settings.client() as client:
        healths = [_health_of(client, settings, endpoint) for endpoint in endpoints]
    clusters = {health.endpoint: health.cluster_id for health in healths}
    healths = [_beside(health, clusters.values()) for health in healths]
    if settings.format == "simple" and not settings.is_for_person:
        # Like etcdctl 3.4, print the `simple` format to stderr, and all other formats to stdout.
        sys.stderr.buffer.write(printer.health(healths))
    else:
        show(printer.health(healths))
    if mixed := why_mixed(clusters):
        raise CommandError(mixed)
    if not all(health.is_healthy for health in healths):
        raise CommandError(
            "unhealthy cluster", hint="to see the errors that the reachable nodes report, run: coord endpoint status"
        )
    if incomplete:
        raise incomplete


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

            The exit status is 1 if one does not, if it cannot write its log, if an alarm is on, or if the endpoints
            belong to different clusters. If a login is required but not given, the result comes from the node's /health
            page.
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

            The fields of a line are: endpoint, ID, version, db size, is leader, is learner, raft term, raft index, raft
            applied index, errors. No quorum is needed. If a login is required but not given, the fields come from the
            node's /metrics and /health pages, and the exit status is 1.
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
            flags=(Flag("rev", "Hash up to this revision; 0 is all.", 0, etcdctl_int_value, "REVISION"),),
        ),
    ),
)
