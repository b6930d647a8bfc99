"""Fetches recent log events from the given endpoints, and from all members that they list. This needs no quorum.

Only users with the root role may read events. For any other user, a node analyzes the events itself and returns that
user's own incidents.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any, Final

import trio
from attrs import define, evolve, field

from coord.cli.commands.monitoring.mixed_clusters import why_mixed
from coord.client.admin.incidents import IncidentsResponse
from coord.client.admin.overview import MemberOverview, OverviewResponse
from coord.client.client import Client
from coord.client.connection.endpoints import parse_endpoint, parse_endpoints
from coord.command_base.errors import CommandError, describe_error
from coord.errors import ApiError, ClientError, DeadlineExceeded, FailedPrecondition
from coord.explain.event import listed, show_second, show_time
from coord.explain.facts import Facts
from coord.explain.incident import Incident
from coord.explain.present import Present, problem_of
from coord.observe.event_spec import parse_time
from coord.protocol.entries import Member

_PAGES_MAX: Final = 64
"""The most pages of events to fetch from one node, which is more than a node keeps. Without a limit, fetching would
never end if the node logged faster than this command reads."""
_READ_LOGS: Final = "read the logs instead: journalctl -u coord | coord explain -"

type Connect = Callable[[Sequence[str]], AbstractAsyncContextManager[Client]]


@define
class Asked:
    """What the nodes have reported to `coord explain`.

    `unseen` has a sentence for each node whose events are missing or incomplete. `present` is the current state of each
    cluster, and `now` describes that state in sentences.
    """

    unseen: list[str]
    present: dict[str, Present] = field(factory=dict)
    now: list[str] = field(factory=list)
    own: list[Incident] | None = None
    """The problems (incidents) concerning the logged-in user, which a node has derived from its log events. Only set
    for non-root users, who may not read the raw events."""
    lines: list[str] = field(factory=list)
    serving: list[str] = field(factory=list)
    """The URLs of the nodes that answered and have a quorum."""


@define
class _Asking:
    connect: Connect
    timeout_s: float
    nursery: trio.Nursery
    is_tls: bool
    given: set[str]
    asked: dict[str, Any]
    own: list[tuple[IncidentsResponse, OverviewResponse]] = field(factory=list)
    heard: set[tuple[int, int]] = field(factory=set)
    """The nodes whose events have been fetched, as (cluster id, member id). `members` uses the same keys."""
    members: dict[tuple[int, int], tuple[str, list[str]]] = field(factory=dict)
    overviews: list[OverviewResponse] = field(factory=list)
    clusters: dict[str, int] = field(factory=dict)
    """The cluster id of each endpoint that the user gave, by URL."""
    lines: list[str] = field(factory=list)
    serving: dict[str, int] = field(factory=dict)
    """Maps the URL of each node that has a quorum to its cluster id."""
    now_s: float = 0.0
    forgotten: list[str] = field(factory=list)
    failures: dict[tuple[str, ...], ApiError | ClientError] = field(factory=dict)

    async def ask(self, urls: Sequence[str], cluster: int = 0) -> None:
        try:
            async with self.connect(urls) as client:
                # A node that is still waiting for its cluster (cluster id 0) has no members to list, but its events can
                # be fetched.
                if not cluster and (await client.status(timeout=self.timeout_s)).header.cluster_id:
                    if await self._fetch_own(client, urls[0]):
                        return
                    await self._find_members(client, urls[0])
                await self._fetch(client, urls[0], cluster)
        except (ApiError, ClientError) as error:
            self.failures[tuple(urls)] = error

    async def _fetch_own(self, client: Client, url: str) -> bool:
        """If the user is not root, fetch the incidents that concern that user and return True. Otherwise return False.

        An incident is a problem that a node has derived from its log events, which only root may read directly. Root is
        recognized by a field of the cluster overview that other users do not get, because a denied request for events
        would be logged as a warning.
        """
        view = None
        with suppress(ApiError):
            view = await client.overview(timeout=self.timeout_s)
        if view is None or view.requests_per_s is not None:
            return False
        self._note_quorum(url, view)
        answer = await client.incidents(evidence=True, timeout=self.timeout_s, **self.asked)
        if answer.silent:
            members = (await client.member_list(linearizable=False, timeout=self.timeout_s)).members
            at = {one.name or f"{one.id:x}": f" (its peer URL is {listed(one.peer_urls)})" for one in members}
            answer = evolve(answer, silent={name: why + at.get(name, "") for name, why in answer.silent.items()})
        self.own.append((answer, view))
        return True

    async def _find_members(self, client: Client, url: str) -> None:
        answer = await client.member_list(linearizable=False, timeout=self.timeout_s)
        cluster = self.clusters[url] = answer.header.cluster_id
        for member in answer.members:
            if (cluster, member.id) not in self.members:
                urls = self._urls_of(member)
                self.members[cluster, member.id] = (member.name or f"{member.id:x}", urls)
                if urls and member.id != answer.header.member_id and not self.given.issuperset(urls):
                    self.nursery.start_soon(self.ask, urls, cluster)

    def _urls_of(self, member: Member | MemberOverview) -> list[str]:
        urls = []
        for url in member.client_urls:
            with suppress(ValueError):
                urls.append(_url(url, self.is_tls))
        return urls

    async def _fetch(self, client: Client, url: str, cluster: int) -> None:
        page = await client.events(boot=1, timeout=self.timeout_s)
        node = (page.header.cluster_id, page.header.member_id)
        if cluster and node[0] not in (0, cluster):
            # A member's client URL, such as localhost, may lead to a different node from here than it does on the
            # member's own host.
            raise FailedPrecondition("a node of a different cluster responds at its client URL")
        if node in self.heard and node[1]:
            return
        self.heard.add(node)
        if page.dropped:
            self.forgotten.append(
                f"{page.name} keeps only recent events, and has dropped {page.dropped} older ones. To include them, "
                "pass its log to 'coord explain'."
            )
        elif page.boot > 1:
            since = show_second(parse_time(json.loads(page.lines[0])["ts"]) or 0) if page.lines else "its last start"
            self.forgotten.append(
                f"{page.name} no longer has the events from before {since}. To include them, pass its log to "
                "'coord explain'."
            )
        for _ in range(_PAGES_MAX):
            self.lines += [line.decode("utf-8", "replace") for line in page.lines]
            if not page.more:
                break
            page = await client.events(after_seq=page.last_seq, boot=page.boot, timeout=self.timeout_s)
        self.now_s = max(self.now_s, page.now_ms / 1000)
        try:
            self.overviews.append(view := await client.overview(timeout=self.timeout_s))
            self._note_quorum(url, view)
        except (ApiError, ClientError) as error:
            self.forgotten.append(f"{page.name} did not report its current status: {describe_error(error)[0]}.")

    def _note_quorum(self, url: str, view: OverviewResponse) -> None:
        if _has_quorum(view):
            self.serving[url] = view.header.cluster_id

    def serving_urls(self) -> list[str]:
        """Return the URLs of the nodes with a quorum, the user's endpoints first.

        Empty if they span several clusters.
        """
        is_one_cluster = len(set(self.serving.values())) == 1
        return sorted(self.serving, key=lambda url: (url not in self.given, url)) if is_one_cluster else []

    def result(self) -> Asked:
        """Combine the nodes' responses into the result.

        For each cluster, the healthiest overview is used, because a member that is cut off sees the least.
        """
        asked = Asked(self.notes(), lines=self.lines)
        if mixed := why_mixed(self.clusters):
            asked.now.append(f"Now: {mixed}.")
        ranked = sorted(self.overviews, key=lambda one: (one.may_fail, one.node))
        best = {one.header.cluster_id: one for one in ranked}
        for cluster, view in best.items():
            if cluster or len(best) == 1:
                members = [one for one in view.members if one.role != "learner" or one.client_urls]
                asked.present[f"{cluster:x}" if cluster else ""] = Present(
                    self.now_s,
                    view.summary,
                    _has_quorum(view),
                    {one.name: problem_of(one.problem, one.detail) for one in members},
                    frozenset(view.alarms),
                    frozenset([*(one.node for one in ranked), *(one.name for one in members if one.is_reachable)]),
                )
            asked.now.append(f"Now: {view.summary}.")
            asked.now.extend(
                f"Now: {one.name}: {one.detail}." for one in view.members if one.is_reachable and one.detail
            )
            asked.now.extend(f"Now: {name}: {text}." for name, text in view.warnings)
        return asked

    def unreached(self) -> list[str]:
        """Return a sentence for each member that answers another one, but not this command."""
        silent = (urls for urls, error in self.failures.items() if isinstance(error, ClientError | DeadlineExceeded))
        failed = {url for urls in silent for url in urls}
        return sorted({
            f"Now: {one.name} answers its peers, but this command could not reach it at {listed(urls)}."
            for view in (*self.overviews, *(view for _, view in self.own))
            for one in view.members
            if one.is_reachable and one.name != view.node and (urls := sorted(failed.intersection(self._urls_of(one))))
        })  # fmt: skip

    def notes(self) -> list[str]:
        """Return a sentence for each member or endpoint whose events are missing or incomplete."""
        notes = sorted(self.forgotten)
        failures = dict(self.failures)
        for node, (name, urls) in sorted(self.members.items(), key=lambda item: item[1]):
            errors = [failures.pop(asked) for asked in list(failures) if set(urls).issuperset(asked)]
            if node not in self.heard:
                where = "a different node responds at its client URL" if urls else "it has no client URL"
                notes.append(
                    f"Could not fetch the events of {name}: {describe_error(errors[0])[0] if errors else where}."
                )
        return notes + [
            f"Could not fetch events from {urls[0]}: {describe_error(failures[urls])[0]}." for urls in sorted(failures)
        ]


def _has_quorum(view: OverviewResponse) -> bool:
    return view.may_fail >= 0 and any(one.role == "leader" for one in view.members)


def _own(answer: IncidentsResponse, view: OverviewResponse) -> Asked:
    unseen = [*answer.unseen, *(f"Could not fetch the events of {name}: {why}." for name, why in answer.silent.items())]
    if answer.more:
        unseen.append(f"Only the newest {len(answer.incidents)} incidents were read.")
    return Asked(unseen, now=[f"Now: {view.summary}."], own=incidents_of(answer))


def incidents_of(answer: IncidentsResponse) -> list[Incident]:
    """Convert the incidents in a node's response into the `Incident` objects that local log analysis produces."""
    incidents = []
    for one in answer.incidents:
        times = one.began_ms / 1000, one.ended_ms and one.ended_ms / 1000
        evidence = tuple(
            {"node": line.node, "event": line.event, "at": show_time(line.time_ms / 1000), "says": line.text}
            | ({"revision": line.revision} if line.revision else {})
            | ({"lease": line.lease} if line.lease else {})
            for line in one.evidence
        )
        cluster = f"{answer.header.cluster_id:x}"
        facts = Facts.imported(one.facts) if one.facts else None
        node = one.node or None
        incident = Incident(one.kind, node, *times, one.summary, one.advice, evidence, cluster, (times,))
        incidents.append(incident.with_facts(facts) if facts else incident)
    return incidents


def _url(text: str, is_tls: bool) -> str:
    endpoint = parse_endpoint(text)
    return f"{'https' if is_tls or endpoint.is_tls else 'http'}://{endpoint.description}"


async def ask_nodes(
    endpoints: Sequence[str],
    connect: Connect,
    timeout_s: float,
    asked: dict[str, str] | None = None,
) -> Asked:
    """Fetch the log events and the current state of all nodes.

    `asked` has keyword arguments for `Client.incidents`, which filter the incidents of a non-root user. Raises
    `CommandError` if no node returned anything, and `ValueError` for a malformed endpoint.
    """
    parsed = parse_endpoints(endpoints)
    given = [_url(endpoint.description, endpoint.is_tls) for endpoint in parsed]
    # If any given endpoint uses TLS, use TLS for all members. The password must not be sent in the clear just because a
    # member advertises an http URL.
    is_tls = any(endpoint.is_tls for endpoint in parsed)
    async with trio.open_nursery() as nursery:
        asking = _Asking(connect, timeout_s, nursery, is_tls, set(given), asked or {})
        for url in given:
            nursery.start_soon(asking.ask, [url])
    if asking.own or asking.heard:
        # For a non-root user, use the response of the node that reached the most members, since a node that is cut off
        # has the fewest events.
        result = _own(*min(asking.own, key=lambda pair: len(pair[0].silent))) if asking.own else asking.result()
        result.now += asking.unreached()
        result.serving = asking.serving_urls()
        return result
    errors = [asking.failures[urls] for urls in sorted(asking.failures)]
    # Prefer an error that a node returned, because it is more informative than another node's failure to respond.
    error = next((error for error in errors if isinstance(error, ApiError)), errors[0])
    text, hint = describe_error(error)
    if isinstance(error, ClientError) and len(errors) > 1:
        text = "no node responded: " + "; ".join(describe_error(error)[0] for error in errors)
    raise CommandError(text, hint=_READ_LOGS if isinstance(error, ClientError) else hint)
