"""Asks the cluster for its current endpoints and CAs, so that a profile (a client's config file) can be updated."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException

from attrs import evolve

from coord.cli.global_flags import Settings
from coord.cli.public_pages import get_page
from coord.cli.stdio import show_message
from coord.client.connection.endpoints import Endpoint, over_tcp, parse_endpoint, parse_endpoints
from coord.client.connection.profile import Profile, pem_of
from coord.client.sync import for_commands
from coord.command_base.errors import CommandError, file_errors
from coord.protocol.access.invites import JOIN_PATH
from coord.transport.tls.context import certificates_in


def settings_for(profile: Profile, settings: Settings) -> Settings:
    """Return a copy of `settings` that connects with the endpoints, TLS settings and login of `profile`."""
    login = {"user": profile.user, "password": profile.password or None}
    return evolve(settings, endpoints=profile.endpoints, tls=profile.tls(), profile=profile, **login)  # type: ignore[arg-type]


def cas_of(profile: Profile) -> list[str]:
    """Return each certificate in the `cacert` of a profile. Raises `OSError`."""
    return re.findall(r"(?s).*?-----END [^\n]*\n", certificates_in(pem_of(profile.cacert)))


def current_profile(settings: Settings, known: Sequence[str] = ()) -> Profile:
    """Ask the cluster for its members and its CAs, and return a profile with those endpoints and CAs.

    `known` holds the endpoints of an existing profile. Those that are not members, such as a load balancer, are kept if
    they still lead to this cluster. If they answer and no member is directly reachable, the members' URLs are left out,
    because unreachable endpoints in the profile would delay every failover. With `--follow-members=false`, the `known`
    endpoints are kept as they are.
    """
    with settings.client() as client:
        listed = client.member_list()
        active = for_commands.active_endpoint(client)
    asked = [active] if active else parse_endpoints(settings.endpoints)[:1]
    urls = sorted(url for member in listed.members for url in over_tcp(member.client_urls))
    members = list(map(parse_endpoint, urls))
    others = [one for one in map(parse_endpoint, known) if str(one) not in map(str, members)]
    cluster_id = listed.header.cluster_id
    kept = _answering(settings, list(dict.fromkeys(others)), cluster_id)
    if not settings.follows_members and known:
        endpoints = list(known)
    else:
        for endpoint in others:
            if endpoint not in kept:
                show_message(
                    f"leaving {endpoint} out of the profile: it is not a member, and this cluster does not answer there"
                )
        endpoints = [evolve(one, is_tls=one.is_tls or settings.tls is not None).text for one in kept]
        endpoints += urls if not kept or _answering(settings, members, cluster_id) else []
    return Profile(tuple(endpoints), "".join(_current_cas(settings, [*asked, *kept], members, cluster_id)))


def changes(saved: Profile, current: Profile) -> dict[str, str | Sequence[str]]:
    """Return the settings to write into the `saved` profile to bring it up to date with `current`.

    `cacert` is left unchanged if it already yields the right CAs, so a path to a CA file stays a path. The exception is
    the profile on a member's host, where it is rewritten anyway.
    """
    is_same = not current.cacert
    with suppress(OSError):
        # Leave the profile's `cacert` alone if it already has the right CAs. That cannot be judged for a profile on a
        # member's host (one with `members_file`): its loaded CAs may come from the node's files, while the profile's
        # own text is out of date. So there it is always rewritten.
        is_same |= set(cas_of(saved)) == set(cas_of(current)) and not saved.members_file
    values = {"endpoints": current.endpoints} | ({} if is_same else {"cacert": current.cacert})
    # For a profile on a member's host (one with `members_file`), root's certificate and key may have been loaded from
    # the node's files, which a CA rotation replaces. Write them into the profile too, so that copies of it work on
    # other machines.
    return values | ({"cert": saved.cert, "key": saved.key} if saved.members_file and "\n" in saved.key else {})


def _current_cas(settings: Settings, endpoints: list[Endpoint], members: list[Endpoint], cluster_id: int) -> list[str]:
    """Return the CAs that the profile should trust from now on.

    The nodes of a cluster made by `coord init` publish their CAs on an HTTP page. That list is accepted only from a
    server whose certificate was verified against the CA that is trusted at present.
    """
    with file_errors():
        own = cas_of(settings.profile)
    if not own or settings.tls is None or not settings.tls.verify:
        return own
    offered = Profile((), _offered_cas(settings, endpoints[0]))
    new = cas_of(offered)
    if set(new) == set(own) or not new:
        return own
    # S52: a removed host still has the old CA's key, and may answer at its old address with CAs of its own choice. So
    # accept the new CAs only if no other reachable endpoint of the cluster reports different ones.
    for other in _answering(settings, [one for one in {*endpoints, *members} if one != endpoints[0]], cluster_id):
        if set(cas_of(Profile((), _offered_cas(settings, other))) or new) != set(new):
            hint = (
                "try again; if they still differ, one of the two is not a member of this cluster: specify a member "
                "with --endpoints, and add --cacert"
            )
            raise CommandError(
                f"{endpoints[0]} and {other} report different CA certificates for the cluster", hint=hint
            )
    trusting = evolve(settings, tls=evolve(settings.profile, cacert=offered.cacert).tls())
    # Drop the old CAs only if every endpoint still works without them. A load balancer may have a certificate from a CA
    # that the cluster does not list.
    return new if _answering(trusting, endpoints, cluster_id) == endpoints else list(dict.fromkeys(own + new))


def _offered_cas(settings: Settings, endpoint: Endpoint) -> str:
    try:
        status, text = get_page(settings, endpoint.text, JOIN_PATH)
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR:
            raise HTTPException(f"status {status}")
        return certificates_in(json.loads(text)["ca"])
    except (OSError, HTTPException) as error:
        raise CommandError(
            f"cannot get the cluster's CA certificates from {endpoint}: {error}", hint="try again"
        ) from None
    except ValueError, TypeError, KeyError:
        return ""


def _answering(settings: Settings, endpoints: list[Endpoint], cluster_id: int) -> list[Endpoint]:
    """Return the endpoints at which the cluster `cluster_id` answers. All endpoints are queried in parallel.

    The query is a linearizable read, so a removed member that is still running does not count.
    """

    def answers(endpoint: Endpoint) -> bool:
        with suppress(CommandError), evolve(settings, endpoints=(endpoint.text,)).client() as client:
            return client.member_list().header.cluster_id == cluster_id
        return False

    with ThreadPoolExecutor(len(endpoints) or 1) as threads:
        return [one for one, has in zip(endpoints, threads.map(answers, endpoints), strict=True) if has]
