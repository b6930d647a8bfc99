"""The HTTPS requests with which a joining host obtains the cluster's CA. `server/clients/join.py` serves them."""

from __future__ import annotations

import json
import ssl
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPException, HTTPSConnection
from typing import Final
from urllib.parse import quote

from attrs import frozen

from coord.command_base.errors import CommandError, NotYetError
from coord.config import Url
from coord.config.addresses import parse_url
from coord.limits import MIB
from coord.protocol.access.invites import JOIN_PATH, Token, ca_pin
from coord.transport.tls.context import Tls, client_context

TIMERS: Final = frozenset(("heartbeat-interval", "election-timeout", "suspicion-timeout"))
_DIAL_S: Final = 10.0
_ANSWER_S: Final = 30.0


@frozen
class Contact:
    """The public information that a member gives to a joining host, without authentication.

    `ahead_s` is how far this host's clock is ahead of the member's.
    """

    url: Url
    peer_url: Url
    ca: str
    ahead_s: float
    timers_ms: Mapping[str, int]
    """The member's Raft timing settings that the operator has set explicitly, by name."""

    def context(self) -> ssl.SSLContext:
        """Return a TLS context that verifies the server against the cluster's CA.

        Only that proves that the server is a member, because anybody can hand out the CA's certificate.
        """
        context = client_context()
        context.load_verify_locations(cadata=self.ca)
        return context


def request(url: Url, context: ssl.SSLContext, path: str, headers: Mapping[str, str] | None = None) -> bytes:
    """Return the body of a GET, or of a POST if there are headers. Raises `CommandError`."""
    try:
        with closing(HTTPSConnection(url.host, url.port, timeout=_DIAL_S, context=context)) as connection:
            connection.connect()
            connection.sock.settimeout(_ANSWER_S if headers else _DIAL_S)
            connection.request("POST" if headers else "GET", path, headers=headers or {})
            with connection.getresponse() as response:
                status = response.status
                body = response.read(MIB)
    except ssl.SSLCertVerificationError as error:
        raise CommandError(
            f"cannot verify the certificate of {url.authority} against the cluster's CA: {error.verify_message}"
        ) from None
    except (OSError, HTTPException) as error:
        raise NotYetError(f"cannot reach {url.authority}: {getattr(error, 'strerror', None) or error}") from None
    if status == HTTPStatus.OK:
        return body
    lines = [line for line in body.decode(errors="replace").splitlines() if not line.startswith("[+]")]
    may_pass = status in (HTTPStatus.TOO_MANY_REQUESTS, HTTPStatus.SERVICE_UNAVAILABLE)
    raise (NotYetError if may_pass else CommandError)(f"{url.authority} answered: {'; '.join(lines)[:500]}")


def contact(url: Url, context: ssl.SSLContext, pin: bytes = b"") -> Contact:
    """Fetch a member's CA, clock and timing settings. Raises `CommandError`.

    During a CA rotation, the old CA is returned if its fingerprint is `pin`.
    """
    try:
        page = json.loads(request(url, context, JOIN_PATH))
        earlier = page.get("earlier_ca", "")
        ca = (earlier if earlier and ca_pin(earlier) == pin else page["ca"]).encode("ascii").decode()
        timers_ms = {name: int(ms) for name, ms in page.get("timers_ms", {}).items() if name in TIMERS}
        return Contact(url, parse_url(page["peer_url"]), ca, time.time() - page["time"], timers_ms)
    except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
        raise CommandError(f"{url.authority} is not a coord node: its answer has an unexpected format") from None


def members_in(token: Token) -> list[Url]:
    """Return the client URLs in a token."""
    return [parse_url(f"https://{endpoint}") for endpoint in token.endpoints]


def find_members(token: Token, say: Callable[[str], None]) -> list[Contact]:
    """Return the members that answer and have the CA that the join token names. The token itself is not sent.

    Raises `CommandError` if there are none.
    """
    found = []
    problems = []
    for url in members_in(token):
        try:
            member = contact(url, Tls(verify=False).context(), token.ca_pin)
            if ca_pin(member.ca) != token.ca_pin:
                raise CommandError(
                    f"{url.authority} has a different CA than the one in the join token, so the token was not sent to "
                    "it"
                )
            found.append(member)
        except CommandError as error:
            problems.append(error.text)
    if not found:
        hint = (
            "check that the cluster is running and that its ports are open, or get a new token with 'coord invite' on "
            "a running member"
        )
        raise CommandError("; ".join(problems), hint=hint)
    for problem in problems:
        say(f"Warning: {problem}")
    return found


def redeem(
    token: Token, members: Sequence[Contact], join_secret: str, name: str, peer_url: Url, key: bytes = b""
) -> tuple[str, str]:
    """Use up the join token to register this host's `key` with the cluster. Raises `CommandError`.

    `join_secret` is a random secret of this host. A token works only once, but the request can be repeated with the
    same `join_secret`. Returns the CA's private key, and the content for the file `HostFiles.member_keys`, which is
    empty unless the cluster requires registered keys.
    """
    headers = {
        "Authorization": f"Bearer {token.text()}",
        "Coord-Claim": join_secret,
        "Coord-Name": quote(name),
        "Coord-Peer-URL": str(peer_url),
        "Coord-Key": key.hex(),
    }
    problems = []
    for member in members:
        try:
            answer = json.loads(request(member.url, member.context(), JOIN_PATH, headers))
            return str(answer["ca_key"]), str(answer.get("member_keys", ""))
        except NotYetError as error:
            problems.append(error.text)
    raise NotYetError("; ".join(problems))
