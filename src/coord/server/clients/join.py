"""The HTTP endpoint for `coord join`.

Anybody can fetch the CA's certificate from it. The first host that presents a valid join token gets the CA's key. If
the cluster version supports registered keys, this endpoint also adds that host as a learner.
"""

from __future__ import annotations

import hmac
import json
import time
from collections import OrderedDict
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import trio
from attrs import define, field

from coord.config import ServeConfig, Url
from coord.config.addresses import parse_url
from coord.errors import Code
from coord.limits import FINGERPRINT_BYTES, JOIN_FAILURE_PAUSE_S, JOIN_FAILURES_FREE, LOGIN_FAILURES_KEPT
from coord.node.node import Node
from coord.observe.metrics import Metrics
from coord.protocol.access.invites import Token, join_secret_hash, parse_token
from coord.protocol.features import REGISTERED_KEYS
from coord.protocol.ops import Method, Op
from coord.server.off_loop import off_loop
from coord.server.own_requests import ask_own_node, reply_of_own_node
from coord.server.tls.ca_files import read_ca_state
from coord.text.shell import for_shell
from coord.transport.http import HttpRequest, HttpResponse, RefusedError
from coord.transport.tls.context import certificates_in, read_pem
from coord.types import host_of

_TIMEOUT_S: Final = 20.0
_DIAL_S: Final = 5.0
_ANOTHER: Final = "run 'coord invite' on a member to get a new one"


@define
class AttemptLimit:
    """Rate-limits join attempts, with one leaky bucket for each address.

    An attempt is counted before its token is checked, so sending many attempts in parallel does not get around the
    limit.
    """

    _empty_at: OrderedDict[str, float] = field(factory=OrderedDict)

    def admit(self, address: str, now: float) -> bool:
        """Count an attempt, or return False if the address has to wait."""
        empty_at = max(self._empty_at.get(address, now), now) + JOIN_FAILURE_PAUSE_S
        if empty_at - now > JOIN_FAILURES_FREE * JOIN_FAILURE_PAUSE_S:
            return False
        self._empty_at[address] = empty_at
        self._empty_at.move_to_end(address)
        if len(self._empty_at) > LOGIN_FAILURES_KEPT:
            self._empty_at.popitem(last=False)
        return True

    def refund(self, address: str) -> None:
        """Stop counting an attempt against the limit, because its token was valid or could not be checked."""
        if address in self._empty_at:
            self._empty_at[address] -= JOIN_FAILURE_PAUSE_S


@define(eq=False)
class JoinService:
    """Serves the requests of `coord join` at `JOIN_PATH`.

    The router logs the text of each refusal, so no error message here may include a token.
    """

    config: ServeConfig
    node: Node
    metrics: Metrics
    _attempts: AttemptLimit = field(factory=AttemptLimit)

    async def answer(self, request: HttpRequest, peer: str) -> HttpResponse:
        """Answer a request that came by TLS. Raises `RefusedError`."""
        if request.method == "GET":
            peer_url = str(self.config.initial_advertise_peer_urls[0])
            ca = certificates_in(await _read(self.config.ca_files[0]))
            earlier = ""
            with suppress(OSError, ValueError):
                if (state := await off_loop(partial(read_ca_state, self.config))).step:
                    ca, earlier = state.for_clients, "".join(state.certificates[1:])
            return _json(ca=ca, earlier_ca=earlier, time=time.time(), peer_url=peer_url, timers_ms=self._timers_ms())
        if request.method != "POST":
            raise RefusedError(
                405, "this path is only for 'coord join', and accepts only GET and POST", ("Allow", "GET, POST")
            )
        if not self._attempts.admit(host_of(peer), trio.current_time()):
            pause = "Retry-After", f"{JOIN_FAILURE_PAUSE_S:.0f}"
            raise RefusedError(429, "too many invalid join tokens were sent from this address: try again later", pause)
        with trio.move_on_after(_TIMEOUT_S):
            return await self._redeem(request.headers, peer)
        raise RefusedError(503, "the cluster did not respond to the join request in time")

    def _timers_ms(self) -> dict[str, int]:
        """Return the Raft timing settings that the operator set explicitly, so that the new host can adopt them."""
        timers_ms = {
            "heartbeat-interval": self.config.heartbeat_interval_ms,
            "election-timeout": self.config.election_timeout_ms,
            "suspicion-timeout": self.config.suspicion_timeout_ms,
        }
        return {name: ms for name, ms in timers_ms.items() if name in self.config.sources}

    async def _redeem(self, headers: dict[str, str], peer: str) -> HttpResponse:
        node = self.node
        try:
            token = parse_token(headers["authorization"].removeprefix("Bearer "))
            join_secret, name = headers["coord-claim"], unquote(headers["coord-name"])
            url = parse_url(headers["coord-peer-url"]).plain
            host_key = bytes.fromhex(headers.get("coord-key", ""))
        except KeyError, ValueError:
            token = None
        if token is None or len(host_key) not in (0, FINGERPRINT_BYTES):
            raise RefusedError(400, "this is not a valid request from 'coord join'")
        # Do a linearizable read first, so that this member knows about every token that has been created, used or
        # revoked so far.
        if error := await ask_own_node(node.service, self.metrics, Method.MEMBER_LIST, True):
            self._attempts.refund(host_of(peer))
            raise RefusedError(503, error.text)
        peer_url = str(url) if REGISTERED_KEYS.is_on(node.machine.version) else ""
        hashed = join_secret_hash(join_secret, peer_url, token.replaces)
        self._is_used_by(token, hashed)
        self._attempts.refund(host_of(peer))
        self._check_free(token, name, url)
        await self._dial(url)
        # Check that the CA's key is readable before using the token, so that the token is not used up in vain.
        await _read(self.config.ca_files[1])
        # Use the token by adding a user that is named after it. A user can be added only once, so the Raft log
        # decides between racing hosts. The user's password hash is `hashed`, which distinguishes a retry by the
        # winner from another host.
        error = await ask_own_node(node.service, self.metrics, Op.USER_ADD, token.record(node.cluster_id), hashed)
        if not self._is_used_by(token, hashed):
            raise RefusedError(
                503, "the cluster could not record that the join token was used" if error is None else error.text
            )
        if host_key and REGISTERED_KEYS.is_on(node.machine.version):
            await self._add_learner(token, url, host_key)
        node.log("cluster.token.used", name=name, url=str(url), peer=peer)
        # Read the CA's key only after the learner was added. From then on a CA rotation waits for the new host, so the
        # key cannot become outdated.
        ca_key = await _read(self.config.ca_files[1])
        keys = node.keyring.newest
        return _json(ca_key=ca_key, member_keys="" if keys.keys is None else keys.to_text())

    async def _add_learner(self, token: Token, url: Url, host_key: bytes) -> None:
        """Add the joining host as a learner and register its key, which is what gives it any access (S52).

        Every step is safe to repeat, in case the host retries.
        """
        members = self.node.machine.members
        found = next((one.id for one in members.values() if str(url) in one.peer_urls and one.id != token.replaces), 0)
        if token.replaces in members:
            await self._change(Method.MEMBER_REMOVE, [token.replaces])
        if not found:
            (found, *_), _ = await self._change(Method.MEMBER_ADD, [f"https://{url.authority}"], True)
        await self._change(Method.MEMBER_KEY, found, host_key)
        # A used join token is stored as a role and a user of the same name. Grant that role to that user, to record
        # that the join added this learner. The leader removes such a learner if it abandons the join, but leaves alone
        # a learner that an operator has added after a failed join.
        record = token.record(self.node.cluster_id)
        await self._change(Op.USER_GRANT, record, record)

    async def _change(self, method: int, *arguments: Any) -> Any:
        _, result, error = await reply_of_own_node(self.node.service, self.metrics, method, *arguments)
        if error is not None:
            raise RefusedError(409 if error.code is Code.FAILED_PRECONDITION else 503, error.text)
        return result

    def _is_used_by(self, token: Token, hashed: str) -> bool:
        """Return True if the joining host has already redeemed this join token, and False if the token is unused.

        `hashed` identifies the host's join attempt, so that it can retry. Raises `RefusedError` if the
        token is invalid or expired, or if another host has used it.
        """
        auth = self.node.machine.auth
        record = token.record(self.node.cluster_id)
        # A join token is stored as a role, and without authentication any client could have created that role.
        if not auth.is_enabled:
            raise RefusedError(
                403, "join tokens require authentication to be enabled: run 'coord auth enable' on a member"
            )
        if token.expires_at <= time.time():
            raise RefusedError(403, f"the join token has expired: {_ANOTHER}")
        user = auth.users.get(record)
        removed = self.node.machine.removed
        if record not in auth.roles and token.maker in removed:
            text = (
                f"the join token was already used, or was revoked when the member that created it, {token.maker:x}, "
                "was removed"
            )
            raise RefusedError(403, f"{text}: {_ANOTHER}")
        if record not in auth.roles or (user is not None and not hmac.compare_digest(user.password, hashed)):
            more = ". A token that was created without a member's profile is also revoked when any member is removed"
            text = f"the join token was already used, was revoked, or was not issued by this cluster: {_ANOTHER}"
            raise RefusedError(403, text + (more if removed and not token.maker else ""))
        return user is not None

    def _check_free(self, token: Token, name: str, url: Url) -> None:
        node = self.node
        for member in node.machine.members.values():
            if member.id == token.replaces and (member.id == node.member_id or node.peers.is_reachable(member.id)):
                remedy = "stop it first, but only if the other members form a majority without it"
                raise RefusedError(
                    409, f"{member.name} is still running, and only a member that is down can be replaced: {remedy}"
                )
            is_in_the_way = member.incarnation if str(url) in member.peer_urls else member.name == name
            if is_in_the_way and member.id != token.replaces:
                remedy = (
                    "choose another, or, to take that member's place, join with a token from 'coord invite --replace "
                    f"{for_shell(member.name)}'"
                )
                raise RefusedError(409, f"the member {member.name} already has this address or name: {remedy}")

    async def _dial(self, url: Url) -> None:
        """Check that the joining host is reachable at its peer URL, before its token is used up.

        This detects a firewall or a wrong address. `coord join` listens at that URL while it waits for the response.
        """
        try:
            with trio.fail_after(_DIAL_S):
                await (await trio.open_tcp_stream(url.host, url.port)).aclose()
        except OSError, trio.TooSlowError:
            remedy = "check --address, and open that port in the firewall"
            raise RefusedError(409, f"{self.node.name} cannot reach {url.authority}: {remedy}") from None


async def _read(file: Path) -> str:
    try:
        return (await off_loop(partial(read_pem, file))).decode("ascii", "ignore")
    except OSError as error:
        raise RefusedError(503, f"the node cannot read {file}: {error.strerror}") from None


def _json(**items: object) -> HttpResponse:
    return HttpResponse(200, json.dumps(items).encode(), "application/json", (("Cache-Control", "no-store"),))
