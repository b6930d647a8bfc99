"""Checks passwords and tokens, and slows down those who guess.

A hash takes 60 ms, so a thread makes it, and the loop goes on. A password that was right once is remembered by a keyed
digest. So a thousand clients of one user, which return together, cost one hash.
"""

from __future__ import annotations

import hmac
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import islice
from math import ceil, inf
from typing import Any, Final

from attrs import define, evolve, field

from coord import errors
from coord.codec import encode
from coord.errors import ApiError, FailedPrecondition, InvalidArgument, ResourceExhausted
from coord.helpers.redaction import HIDDEN
from coord.limits import (
    LOGIN_FAILURES_KEPT,
    LOGIN_PASSWORD_LENGTH_MAX,
    TOKENS_PROLONGED_MAX,
    TOKENS_SHARED_PER_S,
    USER_NAME_BYTES_MAX,
)
from coord.mvcc.auth.store import SYSTEM, Login, check_permission_range, invalid_token
from coord.node.clients import tokens
from coord.node.clients.connected import ConnectedClients
from coord.node.clients.issued_tokens import IssuedTokens
from coord.node.clients.login_throttle import LoginThrottle
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_ok
from coord.node.core.request import Request, Serve
from coord.node.peers.fan_out import FanOut
from coord.node.reads.reader import Reader
from coord.node.watches.watcher import Watch
from coord.protocol.id_run import Ids
from coord.protocol.ops import Method, Op, Resolved
from coord.protocol.passwords import DUMMY_HASH, SALT_BYTES, hash_password, is_password

FREE_FAILURES: Final = 5
"""So many wrong passwords in a row are answered at once."""
PAUSE_S_MIN: Final = 0.5
PAUSE_S_MAX: Final = 60.0
_CLOCK_SKEW_S: Final = 60.0
"""The member that made a token may have another time."""

UserAddress = tuple[str, str]


@define(eq=False)
class _Attempt:
    """A password that waits for the thread. All logins that give it meanwhile share one hash."""

    logins: int = 0
    generation: int | None = None
    """That of the password, or 0 if it is wrong. The thread sets it."""
    is_counted: bool = False


@define(eq=False, repr=False)
class Logins(Part):
    """Owned by the node's loop. `wall_clock` is in seconds since 1970."""

    reader: Reader
    wall_clock: Callable[[], float]
    are_members_open: Callable[[], bool]
    """Returns True if any host could impersonate a member. Then authentication keeps nobody out."""
    is_replaying: Callable[[], bool]
    """Returns True while this member's users may be those of long ago (S44)."""
    token_life_s: float
    issued: IssuedTokens
    connected: ConnectedClients = field(init=False)
    _secret: bytes = field(default=b"", repr=False)
    """The key of these digests. It is drawn when the first password comes."""
    _known: dict[str, dict[int, bytes]] = field(factory=dict)
    """For each user that has logged in, a digest of each of its passwords, by generation."""
    _failures: OrderedDict[UserAddress, tuple[int, float]] = field(factory=OrderedDict)
    """By user and address: the wrong passwords in a row, and when the next one may be tried."""
    _attempts: dict[UserAddress, dict[bytes, _Attempt]] = field(factory=dict)
    """The passwords that have no answer yet."""
    _awaiting_read_index: dict[str, tuple[int, float]] = field(factory=dict)
    """By user: how many unknown passwords wait for a ReadIndex round, and until when at most."""
    _used_at: OrderedDict[str, float] = field(factory=OrderedDict)
    """By token: when a member last accepted it. The one that was idle longest comes first."""
    _unshared: dict[str, None] = field(factory=dict)
    """Tokens past half of their time, whose last use the other members do not know."""
    hashes: int = 0
    """The passwords that were hashed, for metrics."""
    throttle: LoginThrottle = field(init=False)

    def __attrs_post_init__(self) -> None:
        self.context.on_disconnect.append(self.forget)
        self.connected = ConnectedClients(self.clock)
        self.throttle = LoginThrottle(self.env.login_worker)
        self.schedule.second.add(lambda: self.throttle.tick(self.env.clock()))
        self.schedule.second.add(lambda: self.connected.tick(self.env.clock(), self.machine.is_lease_applied))

    def admits(self, sink: Sink, ids: Ids) -> bool:
        """Return whether a client may write while authentication is enabled. If not, refuse its writes."""
        try:
            self._check_current()
            self.machine.auth.check_login(sink.login)
            if sink.login.key:
                self.check_host(sink.login)
        except ApiError as error:
            if not isinstance(error, errors.Unavailable):
                login = sink.login
                code = error.code.name.lower()
                self.log("client.write.denied", peer=login.address, user=login.name, code=code, reason=error.text)
            self.outbox.refuse(sink, ids, error)
            self.wake()
            return False
        return True

    @property
    def connection_count(self) -> int:
        """See `LoginsPort`."""
        return self.connected.count

    def admit(self, login: Login) -> None:
        """Raise `ApiError` if authentication is enabled and this login is not valid."""
        self._check_current()
        if self.machine.auth.is_enabled:
            try:
                self.machine.auth.check_login(login)
            except ApiError as error:
                self._refused(login.name, login.address, error)
                raise

    def admit_root(self, login: Login, what: str) -> None:
        """Do as `admit`, for something that needs the role `root`."""
        self.admit(login)
        if self.machine.auth.is_enabled:
            self.machine.auth.check_root(login.name, what)

    def check_host(self, login: Login) -> None:
        """Refuse a change by another member's host while this member may have missed its removal (S52)."""
        is_host = login.key and any(one.key == login.key for one in self.machine.members.values())
        if is_host and self.machine.requires_keys and (error := self.reader.readiness.why_not_ready()):
            raise error

    def _check_current(self) -> None:
        if self.is_replaying():
            raise errors.not_current("it does not know today's users yet")

    # ---- passwords

    def has_password(self, name: str) -> bool:
        """Return True if there is such a user, with a password."""
        user = self.machine.auth.users.get(name)
        return user is not None and bool(user.password)

    def log_in(self, request: Request, name: str, password: str, token: str | None = None) -> None:
        """Log a user in with a password, or with the token of an earlier login. The answer is a new token.

        The connection belongs to the user from then on.
        """
        sink = request.sink
        if len(name) > USER_NAME_BYTES_MAX or len(password) > LOGIN_PASSWORD_LENGTH_MAX:
            # Both are kept for a while, and anybody can send them.
            raise InvalidArgument("coord: the user name or the password is too long")
        if token is not None:
            login = self.verify_token(token, sink.login.address)
            if login.name != name:  # or authentication is disabled, and the token proves nothing
                raise self._refused(name, sink.login.address, invalid_token())
            sink.login = login
            # S52: a token that may be forged must not give one that outlives the key.
            self.reader.responder.answer(request, self._token(login, is_proven=self.issued.expires_at(token) > 0))
            return
        self._check_backoff((name, sink.login.address))
        digest = self._digest(password)
        authenticate: Serve = partial(self._authenticate, request, name, password, digest)
        user = self.machine.auth.users.get(name)
        is_known = user is not None and bool(self._cached_generation(name, digest, user.passwords))
        if user is not None and not is_known:
            authenticate = self._count_waiting(name, request.deadline, authenticate)
        # A crowd needs no ReadIndex. If its password has just changed, these logins end as their tokens would. But a
        # right password must not overtake the guesses before it, or they would not count.
        skips_read_index = is_known and self._awaiting_read_index.get(name, (0, 0.0))[1] < self.clock()
        # An operator who repairs a cluster without a leader must be able to log in.
        is_local = skips_read_index or not self.reader.can_read_index
        self.reader.queue(evolve(request, arguments=[]), authenticate, is_serializable=is_local)

    def _count_waiting(self, name: str, deadline: float, authenticate: Serve) -> Serve:
        """Note that a password waits for a ReadIndex round, until the returned function is called or its time is up."""
        count, until = self._awaiting_read_index.get(name, (0, 0.0))
        self._awaiting_read_index[name] = count + 1, max(until, deadline)

        def serve() -> Any:
            count, until = self._awaiting_read_index.pop(name)
            if count > 1:
                self._awaiting_read_index[name] = count - 1, until
            return authenticate()

        return serve

    def _check_backoff(self, who: UserAddress, open_attempts: int = 0) -> None:
        """Refuse a user and address that must wait after wrong passwords. Raises `ApiError`.

        Attempts without an answer count as wrong. Else thousands could be sent before the first one fails.
        """
        count, until = self._failures.get(who, (0, 0.0))
        wait_s = until - self.clock()
        if wait_s > 0 or (open_attempts and count + open_attempts >= FREE_FAILURES):
            text = f"coord: too many wrong passwords for user {who[0]!r}: try again in {max(ceil(wait_s), 1)} s"
            raise self._refused(*who, ResourceExhausted(text))

    def _authenticate(self, request: Request, name: str, password: str, digest: bytes) -> bytes | None:
        auth = self.machine.auth
        sink = request.sink
        who = (name, request.sink.login.address)
        user = auth.users.get(name)
        if user is None and not auth.is_enabled:
            return encode("")  # clients may name their user before there is one
        # The time of an answer must not reveal whether there is such a user. So a wrong password is always hashed.
        passwords = {0: DUMMY_HASH} if user is None else user.passwords
        attempts = self._attempts.get(who, {})
        key = digest + encode(list(passwords))
        self._check_backoff(who, 0 if key in attempts else len(attempts))
        if generation := self._cached_generation(name, digest, passwords):
            return self._finish_login(sink, name, generation)
        attempt = attempts.get(key) or _Attempt()

        def check() -> bytes:
            if attempt.generation is None:
                attempt.generation = self._hash_and_compare(name, password, digest, passwords)
            return b"%d" % attempt.generation

        def end() -> None:
            if attempt.generation == 0 and not attempt.is_counted:
                attempt.is_counted = True
                self.throttle.count_failure(sink.login.address)
            attempt.logins -= 1
            if not attempt.logins:
                del attempts[key]
                if attempt.generation is None:
                    self._count_unhashed(who)
            if not attempts:
                del self._attempts[who]

        try:
            self._run_in_thread(request, check, lambda found: self._finish_login(sink, name, int(found)), end)
        except ResourceExhausted:
            if key not in attempts:
                self._count_unhashed(who)
            raise
        attempt.logins += 1
        attempts[key] = attempt
        self._attempts[who] = attempts
        return None

    def _digest(self, password: str) -> bytes:
        self._secret = self._secret or self.random(32)
        return hmac.digest(self._secret, password.encode(), "sha256")

    def _cached_generation(self, name: str, digest: bytes, passwords: dict[int, str]) -> int:
        """Return the generation of a password if it was right once, or 0."""
        known = self._known.get(name, {})
        return next((one for one in passwords if hmac.compare_digest(known.get(one, b""), digest)), 0)

    def _hash_and_compare(self, name: str, password: str, digest: bytes, passwords: dict[int, str]) -> int:
        """Return the generation of a password, or 0 if it is wrong. This runs in the thread."""
        # A login of this user from another address may have been checked meanwhile.
        matching = (one for one, hashed in passwords.items() if is_password(password, hashed or DUMMY_HASH))
        found = self._cached_generation(name, digest, passwords) or next(matching, 0)
        if found:
            known = self._known.get(name, {})
            self._known[name] = {one: known[one] for one in passwords if one in known} | {found: digest}
        return found

    def _finish_login(self, sink: Sink, name: str, generation: int) -> bytes:
        """Let a user in whose password has this generation. With 0, it is wrong."""
        who = name, sink.login.address
        if not generation:
            self._count_failure(who)
            text = "etcdserver: authentication failed, invalid user ID or password"
            raise self._refused(name, sink.login.address, InvalidArgument(text))
        self._failures.pop(who, None)
        sink.login = Login(name, generation, sink.login.address)
        return encode(self._token(sink.login))

    def _count_unhashed(self, who: UserAddress) -> None:
        """Count a password that the throttle refused. A known one is never throttled, so this one counts as wrong."""
        if who[0] in self._known:
            self._count_failure(who)

    def _count_failure(self, who: UserAddress) -> None:
        count = self._failures.pop(who, (0, 0.0))[0] + 1
        pause_s = min(PAUSE_S_MIN * 2 ** min(count - FREE_FAILURES, 16), PAUSE_S_MAX)
        self._failures[who] = count, self.clock() + pause_s if count >= FREE_FAILURES else 0.0
        if len(self._failures) > LOGIN_FAILURES_KEPT:
            self._failures.popitem(last=False)

    def hash(self, request: Request, password: str) -> None:
        """Answer with the hash of a password, for etcd's clients, which send it as it is."""
        salt = self.random(SALT_BYTES)
        self._run_in_thread(request, lambda: encode(hash_password(password, salt)), lambda made: made)

    def _run_in_thread(
        self,
        request: Request,
        job: Callable[[], bytes],
        then: Callable[[bytes], bytes],
        end: Callable[[], None] = lambda: None,
    ) -> None:
        """Run `job` in the thread, and answer with what `then` makes of its result. `end` runs also if it fails."""
        made: list[bytes] = []

        def done(error: BaseException | None) -> None:
            end()
            try:
                if isinstance(error, ApiError):
                    raise error
                if error is not None:
                    raise ApiError(f"coord: the password could not be checked: {error!r}", code=errors.Code.INTERNAL)
                self.outbox.reply(request.sink, reply_ok(request.request_id, self.machine.revision, then(made[0])))
            except ApiError as refusal:
                self.reader.responder.refuse(request, refusal)
            self.wake()

        self.throttle.submit(
            request.sink.login.address, lambda: made.append(job()), done, request.deadline, request.sink
        )
        self.hashes += 1

    def forget(self, sink: Sink) -> None:
        """Hash no more passwords for a connection that has gone."""
        self.throttle.forget(sink)

    def list_clients(self, request: Request, name: str | None = None) -> None:
        """Answer with who is connected here, or was recently."""
        sink = request.sink

        def serve() -> bytes:
            users = self.machine.auth.users
            asked = None if name is None else users.get(name)
            clients = []
            for group in self.connected.groups(excluded=sink):
                login = group.login
                user = users.get(login.name)
                if name in (None, login.name):
                    is_old = user is not None and 0 < login.generation == user.old_generation
                    times = group.connections, int(group.closed_ago_s)
                    clients.append([login.name, login.address, group.program, *times, user is not None, is_old])
            return encode([asked is not None and asked.old_generation > 0, clients])

        self.reader.queue(request, serve, is_serializable=True)

    # ---- tokens

    def _token(self, login: Login, *, is_proven: bool = True) -> str:
        auth = self.machine.auth
        content = [self.machine.cluster_id, login.name, login.generation]
        if auth.is_enabled and is_proven and self.issued.is_on:
            return self.issued.issue(content, self.token_life_s, self.random)
        if not auth.is_enabled or not auth.token_key:
            return ""
        return tokens.sign(auth.token_key, [*content, int(self.wall_clock() + self.token_life_s)])

    def verify_token(self, token: str, address: str) -> Login:
        """Return whom a token belongs to, and prolong it. Raises `ApiError`."""
        self._check_current()
        auth = self.machine.auth
        if not auth.is_enabled:
            return Login(address=address)
        name = ""
        try:
            recorded = self.issued.expires_at(token)
            cluster, name, generation, expires_at = (
                tokens.content_of(token) if recorded else tokens.read(auth.token_key, token)
            )
            if cluster != self.machine.cluster_id or self._has_expired(token, recorded or expires_at):
                raise invalid_token()
            login = Login(name, generation, address)
            auth.check_login(login)
        except ApiError as error:
            self._refused(name, address, error)
            raise
        self._prolong(token)
        if recorded:
            self.issued.prolong(token, self.token_life_s)
        elif expires_at - self.wall_clock() < self.token_life_s / 2 and len(self._unshared) < TOKENS_PROLONGED_MAX:
            self._unshared[token] = None
        return login

    def share_tokens(self, fan_out: FanOut) -> None:
        """Name the old tokens that are in use here to the other members. Call it each second.

        A client that logged in long ago would else be refused just when its member fails, and could lose its lease.
        """
        if some := list(islice(self._unshared, TOKENS_SHARED_PER_S)):
            with suppress(ApiError):
                others = self.machine.members.keys() - {self.member_id, *self.machine.removed}
                fan_out.ask(SYSTEM, Method.TOKENS_USED, [some], lambda _: None, members=others)
                for token in some:
                    del self._unshared[token]

    def prolong_tokens(self, request: Request, used: list[Any], issued: list[Any] | None = None) -> None:
        """Handle `tokens-used`."""
        self.issued.record(issued or [])
        for token in used[:TOKENS_SHARED_PER_S]:
            with suppress(ApiError):
                tokens.read(self.machine.auth.token_key, str(token))
                self._prolong(token)
        self.reader.responder.answer(request, None)

    def _prolong(self, token: str) -> None:
        self._used_at[token] = self.clock()
        self._used_at.move_to_end(token)
        if len(self._used_at) > TOKENS_PROLONGED_MAX:
            self._used_at.popitem(last=False)

    def _has_expired(self, token: str, expires_at: int) -> bool:
        # Many of etcd's clients log in once, and count on each use to prolong their token.
        if self.clock() - self._used_at.get(token, -inf) <= self.token_life_s:
            return False
        return expires_at + min(_CLOCK_SKEW_S, self.token_life_s) < self.wall_clock()

    def _refused(self, name: str, address: str, error: ApiError) -> ApiError:
        """Log a refused login, and return the reason."""
        if ":" in name and name not in self.machine.auth.users:
            name = f"{name.partition(':')[0]}:{HIDDEN}"  # NAME:PASSWORD is only the command line's form
        self.log("client.login.refused", peer=address, user=name, reason=error.text)
        return error

    def why_not_watch(self, watch: Watch) -> ApiError | None:
        """Return why an open watch is not allowed any more, or None."""
        auth = self.machine.auth
        if not auth.is_enabled:
            return None
        try:
            auth.check_login(watch.sink.login)
            auth.check(watch.sink.login.name, Method.WATCH_CREATE, [watch.key, watch.range_end])
        except ApiError as error:
            return error
        return None

    # ---- changes of users

    def resolve(self, op: int, arguments: list[Any]) -> tuple[Any, ...] | None:
        """Return what the proposer resolves for a change of users (S15): a refusal, a new key for tokens, or None."""
        if op == Op.ROLE_GRANT:
            try:
                check_permission_range(*arguments[2:])
            except ApiError as error:
                return Resolved.REFUSED, error.to_wire()
        if op != Op.AUTH_ENABLE:
            return None
        if self.are_members_open() and not (arguments and arguments[0]):
            text = (
                "coord: members speak without TLS, so users would keep nobody out: give them certificates, "
                "or say 'coord auth enable --insecure'"
            )
            return Resolved.REFUSED, FailedPrecondition(text).to_wire()
        return Resolved.TOKEN_KEY, self.random(32)

    def random(self, size: int) -> bytes:
        """Return secret bytes."""
        return b"".join(self.env.new_id().to_bytes(8, "big") for _ in range(-(-size // 7)))[:size]
