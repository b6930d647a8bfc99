"""An administrator who adds users to a simulated cluster, changes their permissions and passwords, and removes them.

It reads the leader's state to choose its next step. So it continues after lost answers and after a restore.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from functools import cache
from typing import Any, Final

import bcrypt
import trio

from coord.errors import ApiError, ConnectionLost
from coord.mvcc.auth.store import ROOT, AuthStore
from coord.protocol.features import OLDEST, USERS
from coord.protocol.ops import OldPassword, Op
from coord.testing.cluster import Cluster
from coord.types import PermissionType
from simulators.nodes.operator import Operator
from simulators.nodes.workloads.clients import EVERYTHING, Caller, World
from simulators.nodes.workloads.etcd_connection import WRITES

TRUSTED: Final = "ann"
"""It may nearly always read and write all keys."""
LIMITED: Final = "bob"
"""Its permissions change often."""
GUESSED: Final = "cat"
"""A client tries wrong passwords for it. The pauses that this causes hold up no other client."""
ROOT_PASSWORD: Final = "secret"
_ROLES: Final = {ROOT: ROOT, TRUSTED: "all", LIMITED: "some", GUESSED: "some"}
_RANGES: Final = ((b"a", b"b"), (b"b", b"d"), (b"a", b"c"), (b"l/", b"l0"), (b"l", b"\0"), (b"\0", b"m"), EVERYTHING)

Step = tuple[Op, list[Any]]


async def manage_users(caller: Caller, etcd: Caller, cluster: Cluster, version: int, keeps_auth: bool) -> None:
    """Work as root, by both protocols. With a `version`, raise the cluster to it first, and lower it afterwards.

    With `keeps_auth`, authentication is never disabled.
    """
    randomness = caller.randomness
    world = caller.world
    operator = Operator(cluster, randomness, lambda: world.is_over)
    removes_at = trio.current_time() + randomness.uniform(2, 10)
    while not world.is_over:
        await trio.sleep(randomness.uniform(0.01, 0.05))
        if (leader := cluster.leader_now()) is None:
            continue
        machine = cluster.node(leader).machine
        if keeps_auth or trio.current_time() < removes_at:
            step = next(_setup_steps(machine.auth, world, randomness), None)
            if version and not USERS.is_on(machine.version):
                await operator.set_version(version)
                continue
            if step is None:
                step = _change(machine.auth, world, randomness)
                await trio.sleep(randomness.uniform(0.0, 0.4))
        elif (step := next(_teardown_steps(machine.auth), None)) is None:
            if version:
                await operator.set_version(OLDEST)
            await trio.sleep(randomness.uniform(0.2, 3))
            removes_at = trio.current_time() + randomness.uniform(2, 10)
            continue
        op, arguments = step
        if keeps_auth and op == Op.AUTH_DISABLE:
            continue
        # etcd knows no old passwords.
        is_for_etcd = op in WRITES and (op != Op.USER_PASSWORD or len(arguments) == 2) and randomness.random() < 0.5
        await (etcd if is_for_etcd else caller).write(op, arguments, exactly_once=randomness.random() < 0.5)


def _setup_steps(auth: AuthStore, world: World, randomness: random.Random) -> Iterator[Step]:
    for role in ("all", "some"):
        if role not in auth.roles:
            yield Op.ROLE_ADD, [role]
        elif not auth.roles[role]:
            keys = EVERYTHING if role == "all" else randomness.choice(_RANGES)
            yield Op.ROLE_GRANT, [role, int(PermissionType.READWRITE), *keys]
    for name, role in _ROLES.items():
        if name not in auth.users:
            yield Op.USER_ADD, [name, _new_hash(world, ROOT_PASSWORD if name == ROOT else "")]
        elif role not in auth.users[name].roles:
            yield Op.USER_GRANT, [name, role]
    if not auth.is_enabled:
        yield Op.AUTH_ENABLE, [True]


def _change(auth: AuthStore, world: World, randomness: random.Random) -> Step:
    """Return a change. What it takes from the usual users and roles comes back with the next steps."""
    name = randomness.choice((TRUSTED, LIMITED, GUESSED, GUESSED))
    match randomness.randrange(12):
        case 0 | 1 | 2:
            return Op.USER_PASSWORD, [name, _new_hash(world)]
        case 3 if auth.users[name].old_generation:
            return Op.USER_PASSWORD, [name, "", int(OldPassword.ENDS_ALONE)]
        case 3:
            return Op.USER_PASSWORD, [name, _new_hash(world), int(OldPassword.STAYS)]
        case 4 | 5:
            return Op.ROLE_REVOKE, ["some", *randomness.choice(sorted(auth.roles["some"]))]
        case 6 | 7:
            return Op.USER_REVOKE if "all" in auth.users[name].roles else Op.USER_GRANT, [name, "all"]
        case 8:
            return randomness.choice(((Op.USER_DELETE, [name]), (Op.ROLE_DELETE, ["some"]), (Op.AUTH_DISABLE, [])))
        case _:
            return Op.ROLE_GRANT, ["some", randomness.randrange(3), *randomness.choice(_RANGES)]


def _teardown_steps(auth: AuthStore) -> Iterator[Step]:
    if auth.is_enabled:
        yield Op.AUTH_DISABLE, []
    yield from ((Op.USER_DELETE, [name]) for name in sorted(auth.users))
    yield from ((Op.ROLE_DELETE, [name]) for name in sorted(auth.roles))


def _new_hash(world: World, password: str = "") -> str:
    password = password or f"word{len(world.passwords)}"
    world.passwords[_hashed(password)] = password
    return _hashed(password)


@cache
def _hashed(password: str) -> str:
    """Return a hash with the lowest cost, which takes a millisecond to check."""
    return bcrypt.hashpw(password.encode(), b"$2a$04$" + b"." * 22).decode()


async def guess_passwords(caller: Caller) -> None:
    """Try the present password of a user, those that it had, and the empty one."""
    randomness = caller.randomness
    world = caller.world
    had = [""]
    while not world.is_over:
        await trio.sleep(randomness.uniform(0.05, 0.4))
        connection = caller.connect(fresh=True)
        node = caller.member.node
        # A name that the member does not know costs a full hash.
        if node is None or (user := node.machine.auth.users.get(caller.user)) is None:
            continue
        if (password := world.passwords.get(user.password, "")) not in had:
            had.append(password)
        try:
            with trio.move_on_after(2):
                await caller.try_password(connection, randomness.choice(("", *had[-3:], password)))
        except ApiError, ConnectionLost:
            continue
