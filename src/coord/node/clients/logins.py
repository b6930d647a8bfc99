"""Checks passwords and auth tokens, and slows down clients that guess passwords.

Hashing a password takes 60 ms, so it is done on a worker thread while the event loop continues. Once a password has
been verified, a cheap keyed digest of it is cached. A thousand clients of one user that reconnect together therefore
cost only one hash.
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
from coord.protocol.access.passwords import DUMMY_HASH, SALT_BYTES, hash_password, is_password
from coord.protocol.id_run import Ids
from coord.protocol.ops import Method, Op, Resolved
from coord.text.redaction import HIDDEN

FREE_FAILURES: Final = 5
"""After this many wrong passwords in a row for one user from one address, further attempts are subject to a backoff."""
PAUSE_S_MIN: Final = 0.5
PAUSE_S_MAX: Final = 60.0
_CLOCK_SKEW_S: Final = 60.0
"""The tolerance when checking a token's expiry, because the clock of the member that issued it may differ from ours."""

UserAddress = tuple[str, str]


@define(eq=False)
class _Attempt:
    """A password that is waiting to be hashed. Concurrent logins with the same password share this one hash."""

    logins: int = 0
    generation: int | None = None
    """The generation of the user's password that matched, or 0 if none did. It is None until the worker thread sets
    it."""
    is_counted: bool = False


@define(eq=False, repr=False)
class Logins(Part):
    """Authenticates clients by password or token. It is used only from the node's event loop.

    `wall_clock` returns seconds since 1970.
    """

    reader: Reader
    wall_clock: Callable[[], float]
    are_members_open: Callable[[], bool]
    """Returns True if any host could impersonate a member, in which case client authentication would keep nobody
    out."""
    is_replaying: Callable[[], bool]
    """Returns True while this member is replaying the log, so that its users and passwords may be long outdated
    (S44)."""
    token_life_s: float
    issued: IssuedTokens
    connected: ConnectedClients = field(init=False)
    _secret: bytes = field(default=b"", repr=False)
    """The HMAC key for the cached password digests. It is generated when the first password arrives."""
    _known: dict[str, dict[int, bytes]] = field(factory=dict)
    """The cache of verified passwords: by user and by password generation, a keyed digest of the password. A user can
    have an old and a new password at the same time."""
    _failures: OrderedDict[UserAddress, tuple[int, float]] = field(factory=OrderedDict)
    """By user and address: the number of consecutive wrong passwords, and the time at which the next attempt is
    allowed."""
    _attempts: dict[UserAddress, dict[bytes, _Attempt]] = field(factory=dict)
    """By user and address: the passwords that are still waiting to be hashed or answered."""
    _awaiting_read_index: dict[str, tuple[int, float]] = field(factory=dict)
    """By user: how many logins with an uncached password are waiting for a ReadIndex round, and their latest
    deadline."""
    _used_at: OrderedDict[str, float] = field(factory=OrderedDict)
    """By token: the time at which a member last accepted it. The least recently used token comes first."""
    _unshared: dict[str, None] = field(factory=dict)
    """The auth tokens that were used at this member in the second half of their lifetime or later, and whose use is not
    yet reported to the other members. That report makes them extend the token too."""
    hashes: int = 0
    """The number of password hashing jobs that were submitted, for metrics."""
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
        """The number of open client connections."""
        return self.connected.count

    def admit(self, login: Login) -> None:
        """Raise `ApiError` if authentication is enabled and this login is not valid.

        It also raises while this member is replaying the log, because its users may be outdated then.
        """
        self._check_current()
        if self.machine.auth.is_enabled:
            try:
                self.machine.auth.check_login(login)
            except ApiError as error:
                self._refused(login.name, login.address, error)
                raise

    def admit_root(self, login: Login, what: str) -> None:
        """Check the login as `admit` does, and also raise `ApiError` if authentication is enabled and it is not root.

        `what` names the action that requires the role `root`.
        """
        self.admit(login)
        if self.machine.auth.is_enabled:
            self.machine.auth.check_root(login.name, what)

    def check_host(self, login: Login) -> None:
        """Refuse a change from a client that logged in with a member's host key, if this member lags (S52).

        A member that is not up to date may have missed the removal of that host. Raises `ApiError`.
        """
        is_host = login.key and any(one.key == login.key for one in self.machine.members.values())
        if is_host and self.machine.requires_keys and (error := self.reader.readiness.why_not_ready()):
            raise error

    def _check_current(self) -> None:
        if self.is_replaying():
            raise errors.not_current("it is still replaying its log, so its list of users may be out of date")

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
            # Reject oversized input, because the name and the password are kept in memory for a while, and
            # unauthenticated clients can send them.
            raise InvalidArgument("coord: the user name or the password is too long")
        if token is not None:
            login = self.verify_token(token, sink.login.address)
            # Refuse a token of another user. While authentication is disabled, `verify_token` returns a login without a
            # name, so the token is refused then too.
            if login.name != name:
                raise self._refused(name, sink.login.address, invalid_token())
            sink.login = login
            # S52: a token that is signed but not recorded in the log may have been forged with a leaked key. It must
            # not be exchanged for a recorded token, which would stay valid after the key is replaced.
            self.reader.responder.answer(request, self._token(login, is_proven=self.issued.expires_at(token) > 0))
            return
        self._check_backoff((name, sink.login.address))
        digest = self._digest(password)
        authenticate: Serve = partial(self._authenticate, request, name, password, digest)
        user = self.machine.auth.users.get(name)
        is_known = user is not None and bool(self._cached_generation(name, digest, user.passwords))
        if user is not None and not is_known:
            authenticate = self._count_waiting(name, request.deadline, authenticate)
        # A cached password skips the ReadIndex round, so that many clients can reconnect cheaply. If the password has
        # just been changed, these logins become invalid in the same way as existing tokens do. The exception is while
        # uncached passwords of this user are waiting for a round: a correct password must not overtake earlier guesses,
        # or those would not count towards the backoff.
        skips_read_index = is_known and self._awaiting_read_index.get(name, (0, 0.0))[1] < self.clock()
        # Also skip the ReadIndex round if none is possible, because an operator who repairs a cluster without a leader
        # must be able to log in.
        is_local = skips_read_index or not self.reader.can_read_index
        self.reader.queue(evolve(request, arguments=[]), authenticate, is_serializable=is_local)

    def _count_waiting(self, name: str, deadline: float, authenticate: Serve) -> Serve:
        """Count a login of this user as waiting for a ReadIndex round, and return a wrapper around `authenticate`.

        The login counts as waiting until the wrapper is called or the deadline passes.
        """
        count, until = self._awaiting_read_index.get(name, (0, 0.0))
        self._awaiting_read_index[name] = count + 1, max(until, deadline)

        def serve() -> Any:
            count, until = self._awaiting_read_index.pop(name)
            if count > 1:
                self._awaiting_read_index[name] = count - 1, until
            return authenticate()

        return serve

    def _check_backoff(self, who: UserAddress, open_attempts: int = 0) -> None:
        """Raise `ApiError` if this user and address are in a backoff after too many wrong passwords.

        Attempts that are still unanswered (`open_attempts`) count as wrong. Otherwise an attacker could send thousands
        of guesses before the first one fails.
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
            # Authentication is disabled, so accept the login with an empty token. Clients may thus be given credentials
            # before their user exists.
            return encode("")
        # The response time must not reveal whether the user exists, so a password for an unknown user is hashed too,
        # against a dummy hash.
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
        """Return the generation of the user's password whose cached digest equals `digest`, or 0 if there is none."""
        known = self._known.get(name, {})
        return next((one for one in passwords if hmac.compare_digest(known.get(one, b""), digest)), 0)

    def _hash_and_compare(self, name: str, password: str, digest: bytes, passwords: dict[int, str]) -> int:
        """Return the generation of the user's password that matches, or 0 if none does.

        This runs on the worker thread.
        """
        # Try the cache again before hashing, because a login of this user from another address may have verified the
        # password in the meantime.
        matching = (one for one, hashed in passwords.items() if is_password(password, hashed or DUMMY_HASH))
        found = self._cached_generation(name, digest, passwords) or next(matching, 0)
        if found:
            known = self._known.get(name, {})
            self._known[name] = {one: known[one] for one in passwords if one in known} | {found: digest}
        return found

    def _finish_login(self, sink: Sink, name: str, generation: int) -> bytes:
        """Log the connection in as the user, and return the encoded token.

        `generation` identifies the password that matched. If it is 0, count a failure and raise `InvalidArgument`.
        """
        who = name, sink.login.address
        if not generation:
            self._count_failure(who)
            text = "etcdserver: authentication failed, invalid user ID or password"
            raise self._refused(name, sink.login.address, InvalidArgument(text))
        self._failures.pop(who, None)
        sink.login = Login(name, generation, sink.login.address)
        return encode(self._token(sink.login))

    def _count_unhashed(self, who: UserAddress) -> None:
        """Count a password that the throttle refused to hash as a failed attempt, if the user has a cached password.

        A cached password never goes through the throttle, so the refusal itself tells a guesser that the guess was not
        it.
        """
        if who[0] in self._known:
            self._count_failure(who)

    def _count_failure(self, who: UserAddress) -> None:
        count = self._failures.pop(who, (0, 0.0))[0] + 1
        pause_s = min(PAUSE_S_MIN * 2 ** min(count - FREE_FAILURES, 16), PAUSE_S_MAX)
        self._failures[who] = count, self.clock() + pause_s if count >= FREE_FAILURES else 0.0
        if len(self._failures) > LOGIN_FAILURES_KEPT:
            self._failures.popitem(last=False)

    def hash(self, request: Request, password: str) -> None:
        """Answer the request with the hash of a password.

        This is for etcd's clients, which send passwords in plain text.
        """
        salt = self.random(SALT_BYTES)
        self._run_in_thread(request, lambda: encode(hash_password(password, salt)), lambda made: made)

    def _run_in_thread(
        self,
        request: Request,
        job: Callable[[], bytes],
        then: Callable[[bytes], bytes],
        end: Callable[[], None] = lambda: None,
    ) -> None:
        """Run `job` on the hashing thread, and answer the request with `then(result)`.

        `end` is called before the answer is sent, whether or not the job succeeded.
        """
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
        """Cancel the queued password hashes of a connection that has closed."""
        self.throttle.forget(sink)

    def list_clients(self, request: Request, name: str | None = None) -> None:
        """Answer with the clients that are connected to this member, or were recently.

        If `name` is given, only the clients of that user are listed.
        """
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
        """Return the login that a token stands for, and extend the token's lifetime.

        Raises `ApiError` if it is invalid.
        """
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
        """Report the ageing tokens that are in use here to the other members, so that they extend them too.

        Call this every second. Without it, a client that logged in long ago would be refused by the other members just
        when its own member fails, and could lose its lease.
        """
        if some := list(islice(self._unshared, TOKENS_SHARED_PER_S)):
            with suppress(ApiError):
                others = self.machine.members.keys() - {self.member_id, *self.machine.removed}
                fan_out.ask(SYSTEM, Method.TOKENS_USED, [some], lambda _: None, members=others)
                for token in some:
                    del self._unshared[token]

    def prolong_tokens(self, request: Request, used: list[Any], issued: list[Any] | None = None) -> None:
        """Handle another member's `tokens-used` request: extend the tokens in `used`, and record those in `issued`."""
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
        # A token that was used recently is valid regardless of its expiry time, because many etcd clients log in only
        # once and rely on each use to extend their token.
        if self.clock() - self._used_at.get(token, -inf) <= self.token_life_s:
            return False
        return expires_at + min(_CLOCK_SKEW_S, self.token_life_s) < self.wall_clock()

    def _refused(self, name: str, address: str, error: ApiError) -> ApiError:
        """Log a refused login, and return `error` for the caller to raise."""
        if ":" in name and name not in self.machine.auth.users:
            name = f"{name.partition(':')[0]}:{HIDDEN}"  # hide the password if NAME:PASSWORD was sent as name
        self.log("client.login.refused", peer=address, user=name, reason=error.text)
        return error

    def why_not_watch(self, watch: Watch) -> ApiError | None:
        """Return the error with which an open watch must be cancelled because its user lost access, or None."""
        auth = self.machine.auth
        if not auth.is_enabled:
            return None
        try:
            auth.check_login(watch.sink.login)
            auth.check(watch.sink.login.name, Method.WATCH_CREATE, [watch.key, watch.range_end])
        except ApiError as error:
            return error
        return None

    # ---- checks and random values for writes that change users, roles or authentication

    def resolve(self, op: int, arguments: list[Any]) -> tuple[Any, ...] | None:
        """Return the node-dependent result to store in the log entry of an auth change (S15).

        This is a refusal, a new random key for signing tokens, or None if the operation needs neither.
        """
        if op == Op.ROLE_GRANT:
            try:
                check_permission_range(*arguments[2:])
            except ApiError as error:
                return Resolved.REFUSED, error._to_wire()
        if op != Op.AUTH_ENABLE:
            return None
        if self.are_members_open() and not (arguments and arguments[0]):
            text = (
                "coord: the members communicate without TLS, so anyone who reaches a peer port could bypass "
                "authentication: give the members certificates, or run 'coord auth enable --insecure'"
            )
            return Resolved.REFUSED, FailedPrecondition(text)._to_wire()
        return Resolved.TOKEN_KEY, self.random(32)

    def random(self, size: int) -> bytes:
        """Return `size` random bytes that are suitable for secrets."""
        return b"".join(self.env.new_id().to_bytes(8, "big") for _ in range(-(-size // 7)))[:size]
