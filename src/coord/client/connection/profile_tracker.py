"""Keeps a client current with its profile and with the members of its cluster."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from math import inf
from typing import Any, Final

from attrs import define, field

from coord.client.connection.endpoints import Endpoint, backoff_s
from coord.client.connection.profile_file import ProfileFile
from coord.client.core.calls import Connection
from coord.client.core.retry import error_of, is_clear_refusal, needs_login
from coord.client.driver import Driver
from coord.errors import ApiError, Kind, Unimplemented
from coord.limits import REQUEST_TIMEOUT_MS_DEFAULT
from coord.protocol.client_protocol import Frame
from coord.protocol.entries import Member
from coord.protocol.ops import Method
from coord.protocol.release import numbers_of
from coord.runtime.loop import Nursery

POLL_S: Final = 2.0
"""How often the file is read, and a node without notices is asked for the members."""
LOGIN_GRACE_S: Final = 10.0
"""After a refused password, calls wait so long for the profile to get the new one."""
_RELOAD_PAUSE_S: Final = 0.1
"""Each refused call asks for a login, and there may be thousands."""
_PASSWORD_PAUSES_S: Final = (5.0, 20.0, 80.0, 300.0)
"""Before a wrong password is sent again. After five, a node makes even the right one wait."""
_THROTTLED_PAUSE_S: Final = 1.0
_SPARE_PAUSE_S_MIN: Final = 1.0
"""A program that ends sooner dials no spare."""
_SPARE_PAUSE_S_MAX: Final = 60.0
_NOTICES_RELEASE: Final = numbers_of("0.5")


@define(eq=False)
class _Refusal:
    """Nodes refuse the password of the profile."""

    error: ApiError
    since: float
    retry_at: float = 0.0
    count: int = 0


@define(eq=False)
class ProfileTracker:
    """Works beside a `Reconnector`. Its requests belong to no call, so they delay none and count nowhere."""

    driver: Driver
    nursery: Nursery
    file: ProfileFile
    open_spare: Callable[[Endpoint], Awaitable[bool]]
    on_endpoints: Callable[[], None]
    _spares: set[Endpoint] = field(factory=set)
    """Each has a task."""
    _read_at: float = -inf
    _writes_at_outage: int | None = None
    _is_login_due: bool = False
    _refusal: _Refusal | None = None

    def start(self) -> None:
        """Start its tasks."""
        core = self.driver.core
        core.log_in = self.log_in
        core.on_members = self._note_members
        core.rotation.follows_members = self.file.follows_members
        self.nursery.start_soon(self._poll)

    def reload(self) -> None:
        """Read the profile again."""
        core = self.driver.core
        file = self.file
        login = (core.credentials.user, core.credentials.password)
        writes = file.writes
        file.reload()
        core.is_profile_replaced = file.is_replaced
        self._read_at = self.driver.now()
        if core.active is None and self._writes_at_outage is None:
            self._writes_at_outage = file.writes
        self._is_login_due |= login != (core.credentials.user, core.credentials.password)
        if file.writes != writes or login != (core.credentials.user, core.credentials.password):
            self._refusal = core.refusal = None
        self._update_endpoints()

    def is_chosen(self, endpoint: Endpoint) -> bool:
        """Return whether somebody has saved the profile with this endpoint since the client lost its cluster."""
        return self._writes_at_outage not in (None, self.file.writes) and endpoint.given in self.file.endpoints.given

    def opened(self, connection: Connection) -> None:
        """Note a connection that has logged in."""
        self._writes_at_outage = None
        self._list_members(connection)

    async def _poll(self) -> None:
        driver = self.driver
        core = self.driver.core
        while True:
            is_news = partial(self._has_unknown_leader, core.rotation.leader_id)
            await driver.wait_until(is_news, driver.changed.park, POLL_S * core.rotation.random.uniform(0.5, 1.5))
            self.reload()
            if (active := core.active) is None or active.hello is None:
                continue
            # A node that hands the lead to a new member may be the last old one, and about to be removed.
            if is_news() or numbers_of(active.hello.server_version) < _NOTICES_RELEASE:
                self._list_members(active)
            if self._is_login_due and core.credentials.user:
                # Then `coord user get` shows that this program does without the old password.
                self._is_login_due = False
                for connection in core.connections:
                    self._send_password(connection)
            driver.dispatch()

    def _request(
        self, connection: Connection, method: Method, arguments: Sequence[Any], then: Callable[[Frame, Any], None]
    ) -> None:
        if all(method != one for one, _ in connection.own_requests.values()):
            number = self.driver.core.next_id()
            connection.own_requests[number] = method, then
            connection.control_requests.append((number, int(method), REQUEST_TIMEOUT_MS_DEFAULT, arguments))

    # ---- members

    def _has_unknown_leader(self, known: int) -> bool:
        leader_id = self.driver.core.rotation.leader_id
        return leader_id != known and leader_id not in self.file.endpoints.member_ids

    def _list_members(self, connection: Connection) -> None:
        def answered(frame: Frame, reply: Any) -> None:
            if (error := _error_in(reply, connection)) is None:
                self._note_members(reply[2], is_current=bool(frame.leader_id))
            elif needs_login(error):
                self.log_in(connection)

        if self.file.follows_members:
            # Not linearizable, because a node that is cut off must still name the others.
            self._request(connection, Method.MEMBER_LIST, [False], answered)

    def _note_members(self, wire: Any, *, is_current: bool = True) -> None:
        known = self.file.endpoints
        before = known.member_ids
        known.note_members([Member.from_wire(member) for member in wire], is_current=is_current)
        for connection in self.driver.core.connections:
            if connection.member_id in before - known.member_ids:
                connection.mark_failed()  # it may run on, and never hear of its removal
        self._update_endpoints()

    def unreachable(self, endpoint: Endpoint) -> None:
        """Note that a dial has failed. A learned endpoint becomes a spare again."""
        rotation = self.driver.core.rotation
        if all(map(rotation.has_failed, rotation.targets_of(endpoint.given))):
            self.file.endpoints.note_try(endpoint, has_answered=False)
            self._update_endpoints()

    def _update_endpoints(self) -> None:
        known = self.file.endpoints
        rotation = self.driver.core.rotation
        if (in_use := known.in_use) != rotation.endpoints:
            rotation.replace(in_use)
            self.on_endpoints()
        for endpoint in known.spares:
            if endpoint not in self._spares and not self.driver.is_closed:
                self._spares.add(endpoint)
                self.nursery.start_soon(self._try_spare, endpoint)

    async def _try_spare(self, endpoint: Endpoint) -> None:
        """Dial a voter now and then, and any spare as soon as the client needs a connection."""
        driver = self.driver
        known = self.file.endpoints
        random = self.driver.core.rotation.random
        pause_s = _SPARE_PAUSE_S_MIN
        tries = 0
        while endpoint in known.spares:
            await driver.wait_until(
                lambda: driver.needs_connection, driver.changed.park, pause_s * random.uniform(1, 2)
            )
            if not driver.needs_connection:
                tries = 0
                if not known.is_voter(endpoint):
                    continue
                pause_s = min(2 * pause_s, _SPARE_PAUSE_S_MAX)
            if await self.open_spare(endpoint):
                known.note_try(endpoint, has_answered=True)
                self._update_endpoints()
            tries += 1
            await driver.loop.sleep(backoff_s(tries, random))
        self._spares.discard(endpoint)

    # ---- logins

    @property
    def is_patient(self) -> bool:
        """True while calls wait for a login, although the password may be refused."""
        grace_s = LOGIN_GRACE_S if self.file.profile.path else 0.0  # only a file can bring a new password
        return self._refusal is None or self.driver.now() < self._refusal.since + grace_s

    def log_in(self, connection: Connection) -> bool:
        """Log in on a connection whose login has ended. Return whether calls should wait for that."""
        self.token_refused()
        if all(method != Method.AUTHENTICATE for method, _ in connection.own_requests.values()):
            is_refused = self.why_not_log_in() is not None
            if not self.file.credentials.user:
                return False
            if not is_refused:
                self._send_password(connection)
        return self.is_patient

    def token_refused(self) -> None:
        """Note that the login has ended. The user has changed, so a password that was wrong may be right now."""
        if self.file.credentials.token:
            self.file.credentials.token = ""
            self._refusal = None

    def why_not_log_in(self) -> ApiError | None:
        """Read the profile again. Return the last refusal of its password, if it is too early for another try."""
        now = self.driver.now()
        if self._refusal is None or now >= self._read_at + _RELOAD_PAUSE_S:
            self.reload()
        return self._refusal.error if self._refusal is not None and now < self._refusal.retry_at else None

    def note_login(self, arguments: Sequence[str], error: ApiError | None) -> None:
        """Note the answer to a login. It counts only if it had the password that the profile has now."""
        credentials = self.file.credentials
        now = self.driver.now()
        if list(arguments) != [credentials.user, credentials.password]:
            return
        if error is None or isinstance(error, Unimplemented):
            self._refusal = None
        elif not is_clear_refusal(error):
            refusal = self._refusal = self._refusal or _Refusal(error, now)
            if now >= refusal.retry_at:
                is_wrong = error.kind is Kind.WRONG_PASSWORD
                pause_s = _PASSWORD_PAUSES_S[min(refusal.count, len(_PASSWORD_PAUSES_S) - 1)]
                refusal.error = error
                refusal.retry_at = now + (pause_s if is_wrong else _THROTTLED_PAUSE_S)
                refusal.count += is_wrong

    def _send_password(self, connection: Connection) -> None:
        credentials = self.file.credentials
        arguments = [credentials.user, credentials.password]

        def answered(_: Frame, reply: Any) -> None:
            self.note_login(arguments, error := _error_in(reply, connection))
            if error is None and reply[2] and arguments[0] == credentials.user:
                credentials.token = reply[2]
                self._list_members(connection)  # a node sends no notices while the login has ended

        self._request(connection, Method.AUTHENTICATE, arguments, answered)


def _error_in(reply: Any, connection: Connection) -> ApiError | None:
    return error_of(reply, connection.hello) if len(reply) > 3 and reply[3] is not None else None
