"""The calls of etcd's Auth service that take a password. The other Auth calls are in `unary.py`."""

from __future__ import annotations

from base64 import b64decode
from contextlib import suppress

from coord.errors import FailedPrecondition, InvalidArgument, no_leader
from coord.etcd.encoding.protobuf import Message
from coord.etcd.services.multi_step import MultiStepCall, Request, Steps
from coord.protocol.access.passwords import DUMMY_HASH, is_hash
from coord.protocol.ops import Method, Op


class Authenticate(MultiStepCall):
    """Exchanges a password for a token."""

    request_type = "AuthenticateRequest"
    response_type = "AuthenticateResponse"
    needs_login = False

    def steps(self, name: str, password: str) -> Steps[None]:
        revision, token = yield Request(Method.AUTHENTICATE, [name, password])
        if not token and self.connection.node.is_auth_on:
            # Authentication is on, but the node issued no token. After a restore, the key that signs tokens is missing
            # until a leader creates it, so report that there is no leader.
            raise no_leader()
        if not token:
            self.connection.early_login = self._requester.login if self._requester.login.name else None
            raise FailedPrecondition("etcdserver: authentication is not enabled")
        self.answer(revision, token)


class UserAdd(MultiStepCall):
    """Adds a user. etcd's clients send the plain password, which is hashed before it goes into the Raft log."""

    request_type = "AuthUserAddRequest"
    response_type = "AuthUserAddResponse"

    def steps(self, name: str, password: str, options: Message | None, hashed: str) -> Steps[None]:
        if not (options and options[0]):
            hashed = yield from _hash_of(password, hashed)
        elif password or hashed:
            raise InvalidArgument(
                "coord: a user cannot have both the option no_password and a password: leave out one of the two"
            )
        revision, _ = yield Request(Op.USER_ADD, [name, hashed])
        self.answer(revision)


class UserChangePassword(MultiStepCall):
    """Changes a user's password. As in etcd, a user that was created without a password cannot get one this way."""

    request_type = "AuthUserChangePasswordRequest"
    response_type = "AuthUserChangePasswordResponse"

    def steps(self, name: str, password: str, hashed: str) -> Steps[None]:
        hashed = yield from _hash_of(password, hashed)
        # Do a linearizable read first, so that this member has applied every change of users that was acknowledged
        # before this call. The `has_password` check that follows reads only local state.
        yield Request(Method.USER_GET, [name])
        if not self.connection.node.logins.has_password(name):
            if hashed != DUMMY_HASH:
                raise FailedPrecondition(
                    f"coord: user {name!r} was created without a password, and etcd's API cannot give it one: set a "
                    "password with 'coord user passwd'"
                )
            hashed = ""
        revision, _ = yield Request(Op.USER_PASSWORD, [name, hashed])
        self.answer(revision)


def _hash_of(password: str, hashed: str) -> Steps[str]:
    """Return the password hash to store, given the request's fields `password` and `hashedPassword`."""
    if password and hashed:
        raise InvalidArgument("coord: both password and hashedPassword are given: leave out one of the two")
    if hashed:
        with suppress(ValueError):
            # Ignore line breaks, as Go's decoder does. The `base64` command inserts one into an encoded hash, which has
            # 80 characters.
            text = b64decode(hashed.replace("\n", "").replace("\r", ""), validate=True).decode()
            if is_hash(text):
                return text
        raise InvalidArgument("coord: hashedPassword must be the base64 of a bcrypt hash with a cost of 4 to 16")
    if not password:
        # S42: for an empty password, store a hash that matches nothing. A real hash of "" would let in anybody who
        # knows the user's name.
        return DUMMY_HASH
    _, made = yield Request(Method.PASSWORD_HASH, [password])
    return str(made)
