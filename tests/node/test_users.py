"""Logins and permissions, as clients meet them at the members of a cluster."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from coord.errors import ApiError, FailedPrecondition, PermissionDenied, Unauthenticated
from coord.limits import LOGINS_PENDING_MAX
from coord.mvcc.auth.store import Login
from coord.node.clients.login_throttle import WRONG_PER_S
from coord.node.node import Node
from coord.protocol.access.passwords import SALT_BYTES, hash_password
from coord.protocol.ops import Method, OldPassword, Op
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from tests.node.cluster_rig import ClusterRig, play_on_cluster, until
from tests.node.conftest import play

NEW = {"founds_newest": True}
HASH = hash_password("secret", bytes(SALT_BYTES))


def host() -> SimHost:
    return SimHost(1, SimSettings(options=NEW))


async def secure(client: SimClient) -> None:
    """Let ann read `app/` and write `app/ann`, and enable authentication. `client` is root's then."""
    for op, *arguments in (
        (Op.USER_ADD, "root", HASH),
        (Op.USER_GRANT, "root", "root"),
        (Op.USER_ADD, "ann", HASH),
        (Op.ROLE_ADD, "app"),
        (Op.ROLE_GRANT, "app", 0, b"app/", b"app0"),
        (Op.ROLE_GRANT, "app", 1, b"app/ann"),
        (Op.USER_GRANT, "ann", "app"),
        (Op.AUTH_ENABLE, True),
    ):
        await client.write(op, list(arguments))
    await client.request(Method.AUTHENTICATE, ["root", "secret"])


async def user(node: Node, name: str, password: str = "secret") -> SimClient:
    client = SimClient(node, login=Login(address="10.0.0.7"))
    await client.request(Method.AUTHENTICATE, [name, password])
    return client


def audited() -> SimHost:
    return SimHost(1, SimSettings(options={**NEW, "is_audited": True}))


async def refused(client: SimClient, method: Method, *arguments: Any) -> str:
    with pytest.raises(ApiError) as caught:
        await client.request(method, list(arguments))
    return caught.value.text


def test_a_new_cluster_accepts_users_at_once_and_refuses_anonymous_clients() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await root.put(b"app/1", b"one")
        await root.put(b"secret", b"two")
        await secure(root)
        ann = await user(node, "ann")
        assert await ann.get(b"app/1") == b"one"
        await ann.put(b"app/ann", b"mine")
        for key in (b"secret", b"app/1"):
            with pytest.raises(PermissionDenied, match=f"may not write '{key.decode()}'"):
                await ann.put(key, b"x")
        stranger = SimClient(node)
        last = node.raft.log.last_index
        with pytest.raises(ApiError, match="user name is empty"):
            await stranger.put(b"app/ann", b"x")
        assert node.raft.log.last_index == last, "a stranger costs no entry"
        assert await stranger.request(Method.AUTH_STATUS, []) == [True, 8]
        assert await root.request(Method.USER_LIST, []) == ["ann", "root"]

    play(scenario, host())


def test_each_request_is_authorized() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        await root.write(Op.LEASE_GRANT, [60, 5])
        await root.put(b"secret", b"x", 5)
        ann = await user(node, "ann")
        for method, *arguments in (
            (Method.RANGE, b"secret"),
            (Method.RANGE, b"app/", b"app1"),
            (Method.RANGE, b"secret", b"", 0, 0, 0, 0, True),
            (Method.TXN, [[1, 0, b"secret", 0]], [], []),
            (Method.TXN, [], [], [[int(Op.RANGE), [b"secret"]]]),
            (Method.WATCH_CREATE,),
            (Method.WATCH_CREATE, b"secret", b"", 2),
            (Method.LEASE_TIME_TO_LIVE, 5, True),
            (Method.LEASE_KEEP_ALIVE, [5]),
            (Method.LEASE_LEASES,),
            (Method.HASH_KV,),
            (Method.SNAPSHOT,),
            (Method.SNAPSHOT, 1, 0),
            (Method.MOVE_LEADER, 0),
            (Method.CLUSTER_VERSION, 1),
            (Method.USER_LIST,),
            (Method.USER_GET, "root"),
            (Method.ROLE_GET, "root"),
            (Method.PASSWORD_HASH, "x"),
        ):
            assert "permission denied: user 'ann'" in await refused(ann, method, *arguments), method
            assert await refused(SimClient(node), method, *arguments) == "etcdserver: user name is empty"
        assert await ann.request(Method.USER_GET, ["ann"]) == ["app"]
        assert await ann.request(Method.ROLE_GET, ["app"]) == [[b"app/", b"app0", 0], [b"app/ann", b"", 1]]
        assert (await ann.request(Method.LEASE_TIME_TO_LIVE, [5]))[2] == 60
        assert (await ann.request(Method.STATUS, []))[4] == node.member_id

    play(scenario, host())


def test_a_watch_ends_when_its_permission_is_revoked_and_others_continue() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        await root.write(Op.ROLE_GRANT, ["app", 0, b"other"])
        ann = await user(node, "ann")
        for key in (b"app/1", b"other"):
            await ann.request(Method.WATCH_CREATE, [key])
        await root.write(Op.ROLE_REVOKE, ["app", b"app/", b"app0"])
        await root.put(b"app/1", b"x")
        await root.put(b"other", b"x")
        (_, ended, _, reason), (_, goes_on, *_) = ann.notifications
        assert (ended, goes_on) == ([0], [1])
        assert reason == "etcdserver: permission denied: user 'ann': it may not read 'app/1'"

    play(scenario, host())


@pytest.mark.slow
def test_a_new_password_ends_the_logins_of_its_user_alone() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        ann = await user(node, "ann")
        token = await ann.request(Method.AUTHENTICATE, ["ann", "secret"])
        assert node.service.verify_token(token, "").name == "ann"
        await root.write(Op.USER_PASSWORD, ["ann", hash_password("new", bytes(SALT_BYTES))])
        with pytest.raises(Unauthenticated):
            node.service.verify_token(token, "")
        with pytest.raises(Unauthenticated, match="invalid auth token"):
            await ann.put(b"app/ann", b"x")
        assert "authentication failed" in await refused(ann, Method.AUTHENTICATE, "ann", "secret")
        await ann.request(Method.AUTHENTICATE, ["ann", "new"])
        await ann.put(b"app/ann", b"x")
        await root.put(b"secret", b"x")

    play(scenario, host())


@pytest.mark.slow
def test_clients_switch_to_a_new_password_one_by_one() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        early = await user(node, "ann")
        token = await early.request(Method.AUTHENTICATE, ["ann", "secret"])
        new = hash_password("new", bytes(SALT_BYTES))
        await root.write(Op.USER_PASSWORD, ["ann", new, int(OldPassword.STAYS)])
        assert node.service.verify_token(token, "").name == "ann"
        late = await user(node, "ann")
        changed = await user(node, "ann", "new")
        assert "authentication failed" in await refused(SimClient(node), Method.AUTHENTICATE, "ann", "wrong")
        for client in (early, late, changed):
            await client.put(b"app/ann", b"x")
        await root.write(Op.USER_PASSWORD, ["ann", "", int(OldPassword.ENDS_ALONE)])
        await changed.put(b"app/ann", b"x")
        for client in (early, late):
            with pytest.raises(Unauthenticated):
                await client.put(b"app/ann", b"x")
        assert "authentication failed" in await refused(late, Method.AUTHENTICATE, "ann", "secret")

    play(scenario, host())


def test_each_user_may_see_its_own_clients_and_root_all() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        ann = await user(node, "ann")
        assert await ann.request(Method.CLIENT_LIST, ["ann"]) == [False, []]
        for arguments in ([], ["root"]):
            assert "viewing other users, or roles that this user does not have, needs the role root" in await refused(
                ann, Method.CLIENT_LIST, *arguments
            )

    play(scenario, host())


def test_a_token_survives_a_restart_but_not_a_key_change_or_its_expiry() -> None:
    tokens: list[str] = []

    async def before(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        tokens.append(await (await user(node, "ann")).request(Method.AUTHENTICATE, ["ann", "secret"]))

    async def after(machine: SimHost, node: Node) -> None:
        (token,) = tokens
        assert node.service.verify_token(token, "").name == "ann"
        for wrong in ("", "x", token[:-4] + "AAA=", token.partition(".")[0]):
            with pytest.raises(Unauthenticated):
                node.service.verify_token(wrong, "")
        node.logins.wall_clock = lambda: trio.current_time() + 2 * 3600
        node.logins.clock = lambda: trio.current_time() + 3601  # its use above has prolonged it
        with pytest.raises(Unauthenticated):
            node.service.verify_token(token, "")

    machine = play(before, host())
    play(after, machine)


@pytest.mark.slow
def test_a_token_that_one_member_prolongs_is_valid_on_all_until_it_is_idle() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        node = cluster.nodes[await cluster.leader()]
        other = cluster.nodes[cluster.followers()[0]]
        await until(lambda: node.machine.version > 1)
        await secure(SimClient(node))
        node.logins.token_life_s = other.logins.token_life_s = 4.0
        ann = await user(node, "ann")
        token = await ann.request(Method.AUTHENTICATE, ["ann", "secret"])
        for _ in range(5):
            await trio.sleep(2)
            node.service.verify_token(token, "")
        assert other.service.verify_token(token, "").name == "ann"
        await trio.sleep(6)
        assert "permission denied" in await refused(ann, Method.TOKENS_USED, [token])
        for one in (node, other):
            with pytest.raises(Unauthenticated):
                one.service.verify_token(token, "")

    play_on_cluster(scenario, options=NEW)


@pytest.mark.slow
def test_password_guesses_are_throttled_and_the_real_user_logs_in_from_elsewhere() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        guesser = SimClient(node, login=Login(address="10.0.0.9"))
        for _ in range(5):
            assert "authentication failed" in await refused(guesser, Method.AUTHENTICATE, "ann", "guess")
        assert "too many wrong passwords" in await refused(guesser, Method.AUTHENTICATE, "ann", "secret")
        await user(node, "ann")
        await trio.sleep(1)
        await guesser.request(Method.AUTHENTICATE, ["ann", "secret"])
        assert "authentication failed" in await refused(guesser, Method.AUTHENTICATE, "nobody", "secret")

    play(scenario, host())


async def log_in_at_once(node: Node, address: str, logins: list[tuple[str, str]]) -> list[str]:
    """Send all logins before the first answer. Return the errors, and an empty string for each success."""
    client = SimClient(node, login=Login(address=address))
    replies = list[list[Any]]()
    client.answered = replies.append
    for number, login in enumerate(logins, start=1):
        node.service.request(client, number, int(Method.AUTHENTICATE), 0, list(login))
    await until(lambda: len(replies) == len(logins))
    return [reply[3][1] if len(reply) > 3 else "" for reply in sorted(replies)]


@pytest.fixture
def checked(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The passwords that were hashed. Only `secret` is right."""
    passwords: list[str] = []

    def is_password(password: str, hashed: str) -> bool:
        passwords.append(password)
        return password == "secret" and hashed == HASH

    monkeypatch.setattr("coord.node.clients.logins.is_password", is_password)
    return passwords


@pytest.mark.slow
def test_only_five_of_ten_thousand_concurrent_guesses_are_checked(checked: list[str]) -> None:
    """A password that was right once is answered without a hash. That must not make guessing fast."""

    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        await user(node, "ann")
        checked.clear()
        guesses = [("ann", f"guess {number}") for number in range(10_000)]
        outcome = await log_in_at_once(node, "10.0.0.9", [*guesses, ("ann", "secret")])
        assert len(checked) == 5
        assert all("too many wrong passwords" in text for text in outcome[5:])
        await user(node, "ann")

    play(scenario, host())


def test_a_known_password_needs_no_read_index() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        await user(node, "ann")
        before = node.context.new_number()
        await user(node, "ann")
        assert node.context.new_number() == before + 1, "each round takes a number"

    play(scenario, host())


@pytest.mark.slow
def test_guesses_count_also_if_there_is_no_capacity_to_hash_them(checked: list[str]) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        await user(node, "ann")
        others = [(f"user {number}", "x") for number in range(LOGINS_PENDING_MAX)]
        guesses = [("ann", f"guess {number}") for number in range(5)]
        outcome = await log_in_at_once(node, "10.0.0.9", [*others, ("root", "secret"), *guesses, ("ann", "secret")])
        assert outcome[-7] == "", "who knows the password gets in, also from this address"
        assert "too many wrong passwords" in outcome[-1]

    play(scenario, host())


@pytest.mark.slow
def test_thousands_of_unknown_users_cost_few_hashes_and_leave_no_queue_behind(checked: list[str]) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        checked.clear()
        began = trio.current_time()
        outcome = await log_in_at_once(node, "10.0.0.7", [(f"user {number}", "x") for number in range(2_000)])
        assert WRONG_PER_S < len(checked) <= WRONG_PER_S * (trio.current_time() - began + 2)
        assert outcome[-1] == "coord: too many logins from this address are waiting for their password check: try again"
        await user(node, "ann")

    play(scenario, host())


@pytest.mark.slow
def test_guesses_count_also_if_they_are_never_dequeued(checked: list[str]) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        await user(node, "ann")
        others = [(f"user {number}", "x") for number in range(1_000)]
        await log_in_at_once(node, "10.0.0.9", [*others, *(("ann", f"guess {number}") for number in range(5))])
        (outcome,) = await log_in_at_once(node, "10.0.0.9", [("ann", "secret")])
        assert "too many wrong passwords" in outcome

    play(scenario, host())


@pytest.mark.slow
@pytest.mark.parametrize("password", ["secret", "outdated"])
def test_many_logins_with_one_password_cost_one_hash(checked: list[str], password: str) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        checked.clear()
        (outcome,) = set(await log_in_at_once(node, "10.0.0.9", [("ann", password)] * 2_000))
        assert (outcome == "") is (password == "secret")
        assert checked == [password]

    play(scenario, host())


def test_an_unknown_user_leaves_no_long_name_in_the_memory() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        for login in (["x" * 257, "secret"], ["ann", "x" * 1_025]):
            outcome = await refused(SimClient(node), Method.AUTHENTICATE, *login)
            assert outcome == "coord: the user name or the password is too long"

    play(scenario, host())


def test_a_password_that_is_too_long_gets_its_reason() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        outcome = await refused(SimClient(node), Method.PASSWORD_HASH, "x" * 73)
        assert outcome == "coord: a password must be at most 72 bytes long, but this one has 73"

    play(scenario, host())


@pytest.mark.parametrize("address", ["127.0.0.1", "10.0.0.1"])
def test_auth_enable_is_refused_while_the_peer_port_is_exposed_without_tls(address: str) -> None:
    """The member advertises a loopback address. Its listen address counts too."""

    async def scenario(machine: SimHost, node: Node) -> None:
        outcome = "root user does not exist" if address == "127.0.0.1" else "members communicate without TLS"
        with pytest.raises(FailedPrecondition, match=outcome):
            await SimClient(node).write(Op.AUTH_ENABLE, [])

    options = {**NEW, "listen_urls": (f"http://{address}:7380",)}
    play(scenario, SimHost(1, SimSettings("localhost", ("localhost",), options=options)))


def test_a_client_may_name_its_user_before_authentication_is_enabled() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        early = await user(node, "ann")
        assert early.login.name == "", "there is no ann yet"
        root = SimClient(node)
        await root.write(Op.USER_ADD, ["ann", HASH])
        assert await early.request(Method.AUTHENTICATE, ["ann", "secret"]) == ""
        assert "authentication failed" in await refused(root, Method.AUTHENTICATE, "ann", "wrong")
        assert early.login.name == "ann"

    play(scenario, host())


def test_all_members_authorize_alike_and_forward_the_user() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await until(lambda: all(node.machine.version > 1 for node in cluster.nodes.values()))
        leader = await cluster.leader()
        with pytest.raises(FailedPrecondition, match="members communicate without TLS"):
            await cluster.client(leader).write(Op.AUTH_ENABLE, [])
        root = cluster.client(leader)
        await secure(root)
        ann = await user(cluster.nodes[cluster.followers()[0]], "ann")
        lease, _ = await ann.write(Op.LEASE_GRANT, [60])
        await ann.put(b"app/ann", b"mine", lease)
        assert (await ann.request(Method.LEASE_KEEP_ALIVE, [[lease]]))[0][1] == 60
        assert "permission denied: user 'ann'" in await refused(ann, Method.MOVE_LEADER, 0)
        with pytest.raises(PermissionDenied):
            await ann.put(b"secret", b"x")
        await cluster.agree()
        assert len({node.machine.auth.copy() for node in cluster.nodes.values()}) == 1
        with pytest.raises(FailedPrecondition, match="sets no version below 7"):
            await root.request(Method.CLUSTER_VERSION, [1])

    play_on_cluster(scenario, options=NEW)


@pytest.mark.slow
def test_a_revocation_takes_effect_at_all_members_within_a_second() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await until(lambda: all(node.machine.version > 1 for node in cluster.nodes.values()))
        root = cluster.client(await cluster.leader())
        await secure(root)
        for op, *arguments in (
            (Op.USER_ADD, "bob", HASH),
            (Op.ROLE_ADD, "own"),
            (Op.ROLE_GRANT, "own", 2, b"bob/", b"bob0"),
            (Op.USER_GRANT, "bob", "app"),
            (Op.USER_GRANT, "bob", "own"),
        ):
            await root.write(op, list(arguments))
        tokens = {}
        watchers = []
        for name, node in cluster.nodes.items():
            bob = await user(node, "bob")
            tokens[name] = await bob.request(Method.AUTHENTICATE, ["bob", "secret"])
            watchers.append(bob)
            for key in (b"app/1", b"bob/1"):
                await bob.request(Method.WATCH_CREATE, [key])
        ann = await user(cluster.nodes[cluster.followers()[0]], "ann")

        await root.write(Op.USER_REVOKE, ["bob", "app"])
        await until(lambda: all(bob.notifications for bob in watchers), within_s=1)
        await root.put(b"bob/1", b"x")
        await until(lambda: all(len(bob.notifications) == 2 for bob in watchers), within_s=1)
        for bob in watchers:
            (_, ended, _, reason), (_, goes_on, *_) = bob.notifications
            assert (ended, goes_on, "may not read 'app/1'" in reason) == ([0], [1], True)

        def is_known(name: str) -> bool:
            try:
                return cluster.nodes[name].service.verify_token(tokens[name], "").name == "bob"
            except Unauthenticated:
                return False

        assert all(map(is_known, tokens))
        await root.write(Op.USER_PASSWORD, ["bob", hash_password("new", bytes(SALT_BYTES))])
        await until(lambda: not any(map(is_known, tokens)), within_s=1)
        await ann.put(b"app/ann", b"x")

    play_on_cluster(scenario, options=NEW)


@pytest.mark.slow
def test_members_agree_after_auth_changes_race_with_writes_and_after_a_snapshot() -> None:
    """S15: etcd's members authorized by copies of their own, and so came to hold different keys."""

    async def scenario(cluster: ClusterRig) -> None:
        await until(lambda: all(node.machine.version > 1 for node in cluster.nodes.values()))
        root = cluster.client(await cluster.leader())
        await secure(root)
        away, through = cluster.followers()
        await cluster.kill(away)
        ann = await user(cluster.nodes[through], "ann")
        outcomes = set()

        async def write() -> None:
            for number in range(200):
                try:
                    await ann.put(b"raced/%d" % number, b"x")
                    outcomes.add("done")
                except PermissionDenied:
                    outcomes.add("refused")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            for _ in range(20):
                await root.write(Op.ROLE_GRANT, ["app", 1, b"raced/", b"raced0"])
                await root.write(Op.ROLE_REVOKE, ["app", b"raced/", b"raced0"])
        assert outcomes == {"done", "refused"}
        await cluster.start(away)
        await cluster.agree()
        assert cluster.hosts[away].log.of("snapshot.state.installed")
        assert len({node.machine.auth.copy() for node in cluster.nodes.values()}) == 1
        with pytest.raises(PermissionDenied):
            await (await user(cluster.nodes[away], "ann")).put(b"raced/1", b"x")

    few = {"catch_up_entries": 10, "catch_up_entries_max": 10}
    play_on_cluster(scenario, options={**NEW, **few}, segment_bytes=16 * 1024)


def test_a_cluster_of_the_previous_release_says_why_it_cannot_have_users() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        with pytest.raises(FailedPrecondition, match="run 'coord upgrade finish'"):
            await SimClient(node).write(Op.USER_ADD, ["root", ""])

    play(scenario)


def test_the_log_names_the_user_of_a_refused_read_write_or_login() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        ann = await user(node, "ann")
        await refused(ann, Method.RANGE, b"secret")
        await refused(ann, Method.SNAPSHOT)
        await refused(ann, Method.RANGE)
        await refused(SimClient(node, login=Login(address="10.0.0.8")), Method.WATCH_CREATE, b"app/1f")
        with pytest.raises(PermissionDenied):
            await ann.put(b"secret", b"x")
        await refused(ann, Method.AUTHENTICATE, "ann", "guess")
        denied = [(line["peer"], line["user"], line["operation"]) for line in machine.log.of("client.read.denied")]
        assert denied == [
            ("10.0.0.7", "ann", "range"),
            ("10.0.0.7", "ann", "snapshot"),
            ("10.0.0.8", "", "watch_create"),
        ], "a request that is wrong is no matter of permissions"
        assert [line["key_lease"] for line in machine.log.of("client.read.denied")] == [None, None, 0x1F]
        assert machine.log.of("client.read.denied")[0]["reason"].endswith("user 'ann': it may not read 'secret'")
        (write,) = machine.log.of("client.write.denied")
        assert (write["peer"], write["user"]) == ("10.0.0.7", "ann")
        (login,) = machine.log.of("client.login.refused")
        assert (login["peer"], login["user"]) == ("10.0.0.7", "ann")
        await refused(ann, Method.AUTHENTICATE, "ann:her password", "")
        assert machine.log.of("client.login.refused")[-1]["user"] == "ann:…"

    play(scenario, host())


def test_a_request_that_only_the_leader_can_authorize_is_logged_where_the_client_is() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await until(lambda: all(node.machine.version > 1 for node in cluster.nodes.values()))
        await secure(cluster.client(await cluster.leader()))
        near, far = cluster.followers()
        await refused(await user(cluster.nodes[near], "ann"), Method.MOVE_LEADER, 0)
        (line,) = cluster.hosts[near].log.of("client.read.denied")
        assert (line["peer"], line["user"], line["operation"]) == ("10.0.0.7", "ann", "move_leader")
        assert not any(cluster.hosts[name].log.of("client.read.denied") for name in (await cluster.leader(), far))

    play_on_cluster(scenario, options=NEW)


@pytest.mark.slow
def test_the_audit_names_each_deleted_key_and_the_user() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        root = await user(node, "root")
        keys = [b"k/%02d" % number for number in range(20)]
        for lease in (5, 6):
            await root.write(Op.LEASE_GRANT, [60, lease])
            await root.put(b"leased/%d" % lease, b"x", lease)
        for key in keys:
            await root.put(key, b"x")
        before = len(machine.log.of("client.change.made"))
        await root.write(Op.TXN, [[], [[int(Op.DELETE_RANGE), [key]] for key in keys], []])
        await root.write(Op.LEASE_REVOKE, [5])
        await until(lambda: node.machine.get(b"leased/6") is None, within_s=200)
        lines = machine.log.of("client.change.made")[before:]
        assert [(line["user"], line["peer"], line["operation"]) for line in lines] == [
            ("root", "10.0.0.7", "txn"),
            ("root", "10.0.0.7", "txn"),
            ("root", "10.0.0.7", "lease_revoke"),
            ("", "", "lease_expire"),
        ]
        named = [key for line in lines for key in line["keys"]]
        assert named == [*(key.decode() for key in keys), "leased/5", "leased/6"]

    play(scenario, audited())


def test_the_audit_does_not_say_that_a_plain_put_has_changed_no_key() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.put(b"k", b"")
        await client.write(Op.DELETE_RANGE, [b"absent"])
        assert [line["no_key_changed"] for line in machine.log.of("client.change.made")] == [None, True]

    play(scenario, audited())


def test_the_audit_names_the_keys_that_an_import_has_put_and_deleted() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        root = await user(node, "root")
        await root.put(b"old", b"x")
        await root.write(Op.LEASE_GRANT, [60, 5])
        await root.write(Op.IMPORT_PART, [5, 0, [[b"new", b"secret", 0]], [[int(Op.DELETE_RANGE), [b"old"]]]])
        await root.write(Op.IMPORT_COMMIT, [5, 1])
        await until(lambda: node.machine.imports.is_empty)
        lines = machine.log.of("client.change.made")
        named = [(line["user"], key) for line in lines if line["operation"] == "import" for key in line["keys"]]
        assert named == [("root", "old"), ("root", "new")]
        assert "secret" not in repr(lines)

    play(scenario, audited())


def test_the_audit_names_the_user_of_a_backup_or_a_membership_change() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        await secure(SimClient(node))
        root = await user(node, "root")
        (backup, *_) = await root.request(Method.SNAPSHOT, [])
        await root.request(Method.SNAPSHOT, [backup, 0])
        await refused(root, Method.MEMBER_REMOVE, [77])
        await refused(await user(node, "ann"), Method.MOVE_LEADER, 0)
        orders = [(line["user"], line["operation"], line["asked"]) for line in machine.log.of("client.order.given")]
        assert orders == [
            ("root", "snapshot", []),
            ("root", "member_remove", ["[77]"]),
            ("ann", "move_leader", ["0"]),
        ]
        assert machine.log.of("client.read.denied")[-1]["user"] == "ann"

    play(scenario, audited())


@pytest.mark.slow
def test_the_audit_says_how_each_order_has_ended() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await until(lambda: all(node.machine.version > 1 for node in cluster.nodes.values()))
        await secure(cluster.client(await cluster.leader()))
        near = cluster.followers()[0]
        node = cluster.nodes[near]
        root = await user(node, "root")
        await refused(root, Method.MEMBER_REMOVE, [77])
        denial = await refused(await user(node, "ann"), Method.MOVE_LEADER, 0)
        await root.request(Method.MEMBER_ADD, [["http://10.0.0.9:7380"], True])
        backup, size, fragment = await root.request(Method.SNAPSHOT, [])
        offset = 0
        while not size or offset < size:
            _, size, fragment = await root.request(Method.SNAPSHOT, [backup, offset])
            offset += len(fragment)
            await trio.sleep(0.1)
        await root.request(Method.SNAPSHOT, [backup, size])
        await root.request(Method.SNAPSHOT, [])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(root.request, Method.MEMBER_REMOVE, [[78]])
            await until(lambda: node.leader_proxy.open_count > 0, each_s=0.0001)
            node.service.forget(root)
            nursery.cancel_scope.cancel()
        log = cluster.hosts[near].log
        await until(lambda: len(log.of("client.order.ended")) == len(log.of("client.order.given")), within_s=200)
        assert [(line["operation"], line["outcome"]) for line in log.of("client.order.ended")] == [
            ("member_remove", "etcdserver: member not found"),
            ("move_leader", denial),
            ("member_add", "done"),
            ("snapshot", "done"),
            ("member_remove", "unknown: the client disconnected, and the change may still take effect"),
            ("snapshot", "the client did not download the whole backup"),
        ]
        assert node.outbox.on_reply is None

    play_on_cluster(scenario, options={**NEW, "is_audited": True})


def test_the_audit_says_what_was_granted() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        await root.write(Op.ROLE_REVOKE, ["app", b"app/", b"app0"])
        await root.write(Op.LEASE_GRANT, [60, 0xAB])
        await root.write(Op.USER_PASSWORD, ["ann", HASH, int(OldPassword.STAYS)])
        lines = [(line["operation"], line["keys"], line["detail"]) for line in machine.log.of("client.change.made")]
        assert ("role_grant", ["app", "read", "app/ … app0"], None) in lines
        assert ("role_grant", ["app", "write", "app/ann"], None) in lines
        assert lines[-3:] == [
            ("role_revoke", ["app", "app/ … app0"], None),
            ("lease_grant", [], "lease 00000000000000ab for 60 s"),
            ("user_password", ["ann"], "set a new password, and kept the old one valid"),
        ]

    play(scenario, audited())


def test_the_audit_names_the_branch_that_has_run_and_only_its_keys() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.put(b"flag", b"on")
        holds, fails = ([[3, 0, b"flag", value]] for value in (b"on", b"off"))
        then = [[int(Op.PUT), [b"then", b""]]]
        orelse = [[int(Op.PUT), [b"else", b""]], [int(Op.RANGE), [b"read"]]]
        for arguments in (
            [holds, then, orelse],
            [fails, then, orelse],
            [fails, then, []],
            [holds, [[int(Op.TXN), [fails, then, orelse]]], []],
        ):
            await client.write(Op.TXN, arguments)
        assert [(line["branch"], line["keys"]) for line in machine.log.of("client.change.made")[-4:]] == [
            ("success", ["then"]),
            ("failure", ["else"]),
            ("failure", []),
            ("success", ["else"]),
        ]

    play(scenario, audited())


def test_a_client_cannot_escape_the_audit_by_disconnecting() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await until(lambda: all(node.machine.version > 1 for node in cluster.nodes.values()))
        await secure(cluster.client(await cluster.leader()))
        near = cluster.followers()[0]
        node = cluster.nodes[near]
        ann = await user(node, "ann")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ann.put, b"app/ann", b"x")
            await until(lambda: node.waiters.frames > 0, each_s=0.0001)
            node.service.forget(ann)
            node.waiters.expire(trio.current_time(), is_leader=False)
            assert not node.waiters.frames, "the member remembers nobody who waits"
            await until(lambda: node.machine.get(b"app/ann") is not None)
            nursery.cancel_scope.cancel()
        line = cluster.hosts[near].log.of("client.change.made")[-1]
        assert (line["user"], line["keys"], line["outcome"]) == ("ann", ["app/ann"], "done")

    play_on_cluster(scenario, options={**NEW, "is_audited": True})


@pytest.mark.parametrize("keys", [(b"",), (b"b", b"a"), (b"b", b"b")])
def test_a_permission_without_keys_is_refused(keys: tuple[bytes, ...]) -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        client = SimClient(node)
        await client.write(Op.ROLE_ADD, ["app"])
        with pytest.raises(ApiError, match="the key range is empty"):
            await client.write(Op.ROLE_GRANT, ["app", 0, *keys])
        await client.write(Op.ROLE_GRANT, ["app", 0, b"", b"\0"])

    play(scenario, host())


def test_a_login_gets_no_token_until_the_leader_has_chosen_a_key() -> None:
    async def scenario(machine: SimHost, node: Node) -> None:
        root = SimClient(node)
        await secure(root)
        node.machine.auth.token_key = b""
        assert await root.request(Method.AUTHENTICATE, ["root", "secret"]) == ""
        await trio.sleep(2)
        token = await root.request(Method.AUTHENTICATE, ["root", "secret"])
        assert node.service.verify_token(token, "").name == "root"

    play(scenario, host())
