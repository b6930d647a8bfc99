"""Limits of users, as clients meet them (S53)."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest
import trio
import trio.testing
from attrs import define

import coord
from coord.client.client import Client
from coord.client.core.retry import is_outage
from coord.client.fence import KeyFence
from coord.errors import ApiError, Code, InvalidArgument, OutcomeUnknown, PermissionDenied, SequenceClosed, Unavailable
from coord.limits import CLIENT_WINDOW, USER_WAIT_S_MAX, USER_WAITING_MAX
from coord.mvcc.auth.store import Login
from coord.node.clients.limiter import VERSION_BYTES, Account, _Request, written_bytes
from coord.observe.metrics import Metrics, render
from coord.protocol.access.user_limits import NO_LIMITS
from coord.protocol.ops import Method, Op
from coord.server.monitoring.metrics import _collect_limits
from coord.testing.cluster import Cluster, open_cluster
from coord.testing.sim.network import HTTP2
from coord.testing.sim.node import SimClient, client_url
from coord.transport.link import CLIENT_PING_TIMEOUTS
from simulators.nodes.workloads.auth import _hashed
from simulators.nodes.workloads.etcd_connection import EtcdConnection
from simulators.nodes.workloads.grpc import Channel

PUT = int(Op.PUT)
DELETE = int(Op.DELETE_RANGE)
TXN = int(Op.TXN)
AT_ONCE_S = 0.1


@define
class Team:
    cluster: Cluster
    root: Client
    ann: Client

    def connect(self, user: str = "ann", node: str = "n1", **options: Any) -> Any:
        return self.cluster.client(f"{user}-{node}", endpoints=[node], user=user, password="secret", **options)

    def direct(self) -> SimClient:
        return SimClient(self.cluster.node("n1"), login=Login("ann"))

    @asynccontextmanager
    async def etcd(self) -> AsyncIterator[EtcdConnection]:
        endpoint = self.cluster.network.endpoint("go", HTTP2, CLIENT_PING_TIMEOUTS)
        channel = Channel(endpoint, client_url("n1"), 65_535)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(channel.run)
            connection = EtcdConnection(self.cluster.members["n1"], channel)
            await connection.request(Method.AUTHENTICATE, ["ann", "secret"], 1)
            yield connection
            nursery.cancel_scope.cancel()

    async def use(self) -> dict[str, tuple[int, int, int]]:
        return {one.name: (one.use, one.delayed, one.refused) for one in (await self.root.limit_use("ann")).limits}

    def owe(self, size_bytes: int) -> None:
        """Use up the burst of bytes, and so many more."""
        self.cluster.node("n1").limiter._account("ann").write_bytes.tokens = -size_bytes

    def logged(self, event: str) -> set[tuple[Any, Any]]:
        return {(one["user"], one.get("limit")) for one in self.cluster.members["n1"].host.log.of(event)}


def play(scenario: Callable[[Team], Awaitable[None]], size: int = 1, **limits: int) -> None:
    async def main() -> None:
        async with open_cluster(size, founds_newest=True) as cluster:
            admin = SimClient(cluster.node(await cluster.leader()), login=Login("root"))
            await cluster.advance(1)
            await admin.write(Op.ROLE_ADD, ["all"])
            await admin.write(Op.ROLE_GRANT, ["all", 2, b"\0", b"\0"])
            for name, role in (("root", "root"), ("ann", "all"), ("bob", "all")):
                await admin.write(Op.USER_ADD, [name, _hashed("secret")])
                await admin.write(Op.USER_GRANT, [name, role])
            await admin.write(Op.AUTH_ENABLE, [True])
            await cluster.advance(1)
            team = Team(cluster, None, None)
            async with team.connect("root") as team.root, team.connect() as team.ann:
                await team.ann.put("k", b"")
                await team.root.user_limit("ann", **limits)
                await cluster.advance(1)
                await scenario(team)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def timed(call: Callable[..., Awaitable[Any]], *arguments: Any) -> tuple[bool, float]:
    """Return whether a call passed the limits, and how long it took."""
    began = trio.current_time()
    try:
        await call(*arguments)
    except ApiError as error:
        if error.code is not Code.RESOURCE_EXHAUSTED or "user 'ann' is at its limit of" not in error.text:
            raise
        assert is_outage(ApiError.from_wire(error._to_wire())), "a supervisor goes on"  # noqa: PT017
        return False, trio.current_time() - began
    return True, trio.current_time() - began


@asynccontextmanager
async def flood(count: int, call: Callable[[int], Awaitable[Any]]) -> AsyncIterator[dict[int, tuple[bool, float]]]:
    outcomes: dict[int, tuple[bool, float]] = {}

    async def one(number: int) -> None:
        outcomes[number] = await timed(call, number)

    async with trio.open_nursery() as nursery:
        for number in range(count):
            nursery.start_soon(one, number)
        await trio.sleep(0.05)
        yield outcomes


def test_above_the_rate_requests_wait_and_are_then_refused_and_others_notice_nothing() -> None:
    async def scenario(team: Team) -> None:
        async with (
            team.connect("bob") as bob,
            flood(60, lambda n: team.ann.put(f"a/{n}", b"")) as outcomes,
            flood(60, lambda n: bob.put(f"b/{n}", b"")) as others,
        ):
            pass
        assert all(is_done and took_s < AT_ONCE_S for is_done, took_s in others.values())
        done = {number for number, (is_done, _) in outcomes.items() if is_done}
        assert 34 <= len(done) <= 36, "a second's worth at once, and those of the wait"
        assert all(USER_WAIT_S_MAX <= took_s < 0.9 for is_done, took_s in outcomes.values() if not is_done)
        stored = (await team.root.range_response("a/", prefix=True)).kvs
        assert {(kv.key, kv.version) for kv in stored} == {(b"a/%d" % number, 1) for number in done}
        assert (await team.use())["requests"][1:] == (40, 60 - len(done))
        assert team.logged("client.limit.delayed") == team.logged("client.limit.refused") == {("ann", "requests")}
        assert not team.cluster.node("n1").limiter.backlog

    play(scenario, requests_per_s=20)


@pytest.mark.slow
def test_a_loop_is_slowed_to_the_rate_and_its_use_is_shown_without_names_in_the_metrics() -> None:
    async def scenario(team: Team) -> None:
        began = trio.current_time()
        for _ in range(210):
            await team.ann.get("k")
        assert 19.5 < trio.current_time() - began < 20.5
        assert (await team.use())["requests"][::2] == (10, 0)
        _collect_limits(metrics := Metrics(), team.cluster.node("n1"))
        text = render(metrics)
        assert 'coord_user_limit{limit="requests"} 10\n' in text
        assert 'coord_user_limit_use{limit="requests"} 10\n' in text
        assert 'coord_user_limit_delayed_total{limit="requests"} 200\n' in text
        assert '"ann"' not in text
        await team.root.user_limit("ann", requests_per_s=0)
        async with flood(50, lambda _: team.ann.get("k")) as outcomes:
            assert len(outcomes) == 50

    play(scenario, requests_per_s=10)


@pytest.mark.parametrize("count", [40, pytest.param(3 * CLIENT_WINDOW, marks=pytest.mark.slow)])
def test_renewals_and_releases_pass_the_waiting_requests_of_their_connection(count: int) -> None:
    async def scenario(team: Team) -> None:
        ann = team.ann
        async with ann.session(ttl=3) as session:
            await ann.put(key := f"job/{session.lease:x}", b"", lease=session.lease)
            lease = (await ann.lease_grant(60)).id
            async with flood(count, lambda n: ann.put(f"a/{n}", b"", timeout=30)) as outcomes:
                for call, *arguments in (
                    (ann.lease_keep_alive_once, lease),
                    (ann.delete, key),
                    (ann.lease_revoke, lease),
                    (ann.delete, "k"),
                ):
                    is_done, took_s = await timed(call, *arguments)
                    assert is_done
                    assert took_s < AT_ONCE_S, call
                assert (await team.root.locks()).locks == []
                assert len(outcomes) < count
                assert len(team.cluster.node("n1").limiter.backlog["ann"].waiting) <= USER_WAITING_MAX
            assert not session.is_lost

    play(scenario, requests_per_s=5)


def test_a_write_that_was_passed_is_applied_once_or_never() -> None:
    async def scenario(team: Team) -> None:
        ann = team.direct()
        again = team.direct()
        ann.client = again.client = await ann.write(Op.REGISTER, [])
        ann.low = again.low = 1
        writes = [[number, PUT, None, [b"a/%d" % number, b""]] for number in (1, 2, 3)] + [[4, DELETE, None, [b"k"]]]
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ann.write_many, writes)
            await trio.sleep(AT_ONCE_S)
            assert (await team.root.get("k"), await team.root.get("a/3")) == (None, None)
        await trio.sleep(2)
        await again.write_many(writes)
        assert again.acknowledged == ann.acknowledged[1:]
        assert again.acknowledged[3] < again.acknowledged[2]
        # S26: the client gives a put up, and its delete closes that number.
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pytest_raises, SequenceClosed, lambda: ann.write(Op.PUT, [b"late", b""], number=5))
            await trio.sleep(0.01)
            ann.low = 6
            await ann.write(Op.DELETE_RANGE, [b"late"], number=6)
        assert await team.root.get("late") is None

    play(scenario, requests_per_s=2)


async def pytest_raises(kind: type[Exception], call: Callable[[], Awaitable[Any]]) -> None:
    with pytest.raises(kind):
        await call()


def test_clients_of_etcd_wait_too_and_a_put_never_follows_the_delete_that_passed_it() -> None:
    async def scenario(team: Team) -> None:
        async with team.etcd() as etcd:

            async def put(number: int) -> None:
                await trio.sleep(0.005 * number)
                await etcd.write(0, 0, [0, PUT, None, [b"a/%d" % number, b""]], 1)

            async with flood(7, put) as outcomes:
                assert await timed(etcd.write, 0, 0, [0, DELETE, None, [b"a/5"]], 1) < (True, AT_ONCE_S)
        assert [number for number, (is_done, _) in outcomes.items() if not is_done] == [5]
        assert outcomes[6][1] > 0.4
        assert await team.root.get("a/5") is None

    play(scenario, requests_per_s=4)


def test_a_loop_of_deletes_that_free_nothing_is_slowed() -> None:
    async def scenario(team: Team) -> None:
        began = trio.current_time()
        for _ in range(40):
            await team.ann.delete("absent")
        assert trio.current_time() - began > 2.5

    play(scenario, requests_per_s=5)


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_transaction_is_a_release_only_if_its_compares_lead_to_the_delete(is_nested: bool) -> None:
    async def scenario(team: Team) -> None:
        async def delete_if(value: bytes) -> None:
            release = {"when": [coord.value("k") == value], "then": [coord.op.delete("k")]}
            await (team.ann.txn(then=[coord.op.txn(**release)]) if is_nested else team.ann.txn(**release))

        async with flood(40, lambda _: delete_if(b"of another holder")) as outcomes:
            assert len(outcomes) == 10, "the rest waits"
            is_passed, took_s = await timed(delete_if, b"")
            assert is_passed
            assert took_s < AT_ONCE_S
        assert await team.root.get("k") is None

    play(scenario, requests_per_s=5)


def test_a_release_passes_once_its_member_has_applied_what_it_compares() -> None:
    async def scenario(team: Team) -> None:
        async def delete_if(value: bytes) -> None:
            assert (await team.ann.txn(when=[coord.value("k") == value], then=[coord.op.delete("k")])).succeeded

        failing = {"when": [coord.value("k") == b"of another holder"], "then": [coord.op.delete("k")]}
        async with (
            flood(40, lambda _: team.ann.txn(**failing)),
            flood(1, lambda _: delete_if(b"mine")) as outcomes,
        ):
            await team.root.put("k", b"mine")
        is_passed, took_s = outcomes[0]
        assert is_passed
        assert took_s < USER_WAIT_S_MAX / 2

    play(scenario, requests_per_s=5)


@pytest.mark.slow
@pytest.mark.parametrize("is_revoke", [False, True])
@pytest.mark.parametrize("lag_s", [0.3, 30])
def test_a_member_that_lags_refuses_no_release_for_a_limit(lag_s: float, is_revoke: bool) -> None:
    async def scenario(team: Team) -> None:
        cluster = team.cluster
        leader = await team.cluster.leader()
        follower = next(name for name in cluster.names if name != leader)
        ann = SimClient(cluster.node(follower), login=Login("ann"))
        root = SimClient(cluster.node(leader), login=Login("root"))
        cluster.slow(leader, follower, lag_s)
        lease, _ = await root.write(Op.LEASE_GRANT, [60])
        await root.write(Op.PUT, [b"lock", b""])
        release = (Op.LEASE_REVOKE, [lease]) if is_revoke else (Op.DELETE_RANGE, [b"lock"])

        async def delete_nothing(_: int) -> None:
            with suppress(Unavailable, OutcomeUnknown):
                await ann.write(Op.DELETE_RANGE, [b"absent"])

        async with flood(40, delete_nothing):
            if lag_s < USER_WAIT_S_MAX:
                await ann.write(*release)
            else:
                with pytest.raises(Unavailable, match=f"member is not current: {follower} has not caught up"):
                    await ann.write(*release)

    play(scenario, 3, requests_per_s=1)


def test_a_delete_of_nothing_is_refused_for_good_only_when_its_member_is_known_to_be_current() -> None:
    async def scenario(team: Team) -> None:
        ann = team.direct()
        errors = []

        async def delete_nothing(_: int) -> None:
            try:
                await ann.write(Op.DELETE_RANGE, [b"absent"])
            except ApiError as error:
                errors.append(error)

        async with flood(USER_WAITING_MAX + 20, delete_nothing):
            assert {error.code for error in errors} == {Code.UNAVAILABLE}, "the queue is full"
            assert "is at its limit of 1 requests" in errors[0].text
            errors.clear()
        assert {error.code for error in errors} == {Code.RESOURCE_EXHAUSTED}

    play(scenario, requests_per_s=1)


@pytest.mark.parametrize("guess", [b"right", b"wrong", None])
def test_a_limit_reveals_nothing_about_a_key_that_the_user_may_not_read(guess: bytes | None) -> None:
    async def scenario(team: Team) -> None:
        await team.root.put("secret", b"right")
        await team.root.role_revoke("all", b"\0", range_end=b"\0")
        await team.root.role_grant("all", "readwrite", "k")

        async def attempt(_: int) -> None:
            release = {"when": [coord.value("secret") == (guess or b"")], "then": [coord.op.delete("k")]}
            with pytest.raises(PermissionDenied):
                await (team.ann.txn(**release) if guess else team.ann.delete("secret"))

        async with flood(40, attempt) as outcomes:
            assert len(outcomes) == 10, "the rest waits"

    play(scenario, requests_per_s=5)


def test_a_contender_that_waited_is_still_listed_as_what_it_is() -> None:
    async def scenario(team: Team) -> None:
        async with team.ann.session(60) as session, flood(5, lambda _: team.ann.get("k")), session.semaphore("s", 2):
            assert [lock.kind for lock in (await team.root.locks()).locks] == ["semaphore"]

    play(scenario, requests_per_s=5)


def test_waiting_requests_end_with_their_connection_or_a_cancel_and_bad_writes_do_not_wait() -> None:
    async def scenario(team: Team) -> None:
        ann = team.direct()
        node = team.cluster.node("n1")
        await ann.get(b"k")
        await ann.get(b"k")
        with pytest.raises(InvalidArgument), trio.fail_after(AT_ONCE_S):
            await ann.write(Op.TXN, [1])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(pytest_raises, ApiError, lambda: ann.get(b"k"))
            await trio.sleep(0.01)
            node.service.request(ann, 0, int(Method.CANCEL), 0, [ann._last_id])
        with trio.move_on_after(0.01):
            await ann.put(b"gone", b"")
        node.service.forget(ann)
        await trio.sleep(2)
        assert await team.root.get("gone") is None
        assert (await team.use())["requests"][1:] == (2, 0)

    play(scenario, requests_per_s=2)


def test_a_write_passes_when_those_before_it_are_paid_for_and_reads_owe_nothing() -> None:
    async def scenario(team: Team) -> None:
        for _ in range(2):
            assert (True, 0) <= await timed(team.ann.put, "large", bytes(5000 - 5 - VERSION_BYTES)) < (True, AT_ONCE_S)
        await trio.sleep(38)
        async with flood(1, lambda _: team.ann.put("small", b"")) as outcomes:
            assert (True, 0) <= await timed(team.ann.get, "k") < (True, AT_ONCE_S)
        assert not outcomes[0][0]
        await trio.sleep(1)
        assert await timed(team.ann.put, "small", b"") > (True, AT_ONCE_S)
        assert (await team.use())["write_bytes"][1:] == (2, 1)

    play(scenario, write_bytes_per_s=100)


@pytest.mark.parametrize("is_etcd", [False, True])
def test_writes_pass_in_order_whatever_their_size_and_releases_pass_them(is_etcd: bool) -> None:
    async def scenario(team: Team) -> None:
        lease = (await team.ann.lease_grant(60)).id
        async with team.etcd() as etcd:

            async def write(op: int, *arguments: Any) -> None:
                await (
                    etcd.write(0, 0, [0, op, None, list(arguments)], 5) if is_etcd else ann.write(Op(op), [*arguments])
                )

            async def put(number: int) -> None:
                await trio.sleep(0.011 * number)
                await write(PUT, b"a/%02d" % number, bytes(2000 if number % 10 == 3 else 0))

            ann = team.direct()
            team.owe(4_000)
            async with flood(40, put) as outcomes:
                for call, *arguments in (
                    (etcd.request, Method.LEASE_KEEP_ALIVE, [[lease]], 5),
                    (write, DELETE, b"k"),
                    (write, int(Op.LEASE_REVOKE), lease),
                ):
                    assert (True, 0) <= await timed(call, *arguments) < (True, AT_ONCE_S / 2)
                assert not outcomes
        assert all(is_done for is_done, _ in outcomes.values())
        revisions = [kv.mod_revision for kv in (await team.root.range_response("a/", prefix=True)).kvs]
        assert revisions == sorted(revisions)

    play(scenario, write_bytes_per_s=20_000)


@pytest.mark.parametrize(("pause_s", "keeps_place"), [(0.5, True), (11, False)])
def test_a_refused_write_that_comes_again_soon_has_its_old_place(pause_s: float, keeps_place: bool) -> None:
    async def scenario(team: Team) -> None:
        await trio.sleep(10)  # the age of a place counts, not that of the node
        team.owe(1_000)
        assert not (await timed(team.ann.put, "first", bytes(100)))[0]
        await trio.sleep(pause_s)
        team.owe(200)
        async with flood(1, lambda _: team.ann.put("second", b"")):
            await team.ann.put("first", bytes(100))
        first, second = [(await team.root.get(key)).mod_revision for key in ("first", "second")]
        assert (first < second) is keeps_place

    play(scenario, write_bytes_per_s=1000)


@pytest.mark.slow
@pytest.mark.parametrize("repeated", [100, 3000])
def test_a_write_that_is_repeated_starves_no_loop_of_new_ones(repeated: int) -> None:
    async def scenario(team: Team) -> None:
        passed = []

        async def loop(size: int) -> None:
            for number in range(10_000):
                if (await timed(team.ann.put, "same" if size == repeated else f"new/{number}", bytes(size)))[0]:
                    passed.append(size)

        team.owe(3_000)
        with trio.move_on_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(loop, 100)
                nursery.start_soon(loop, 3000)
        assert min(passed.count(100), passed.count(3000)) >= 7

    play(scenario, write_bytes_per_s=1000)


def test_a_transaction_that_loses_its_race_while_it_waits_costs_no_bytes() -> None:
    async def scenario(team: Team) -> None:
        async def take(_: int) -> None:
            await team.ann.txn(when=[coord.value("k") == b""], then=[coord.op.put("k", bytes(200))])

        team.owe(100)
        async with flood(10, take) as outcomes:
            pass
        assert all(is_done for is_done, _ in outcomes.values())
        assert min(took_s for _, took_s in outcomes.values()) < 0.2
        assert sorted(took_s for _, took_s in outcomes.values())[1] > 0.4, "the winner has paid"

    play(scenario, write_bytes_per_s=1000)


def test_a_new_request_takes_no_token_for_which_another_waits() -> None:
    account = Account("ann")
    request = _Request(None, 1, 0, Method.RANGE, [])
    account.fill(NO_LIMITS._replace(requests=1), now=0)
    assert [account.take(request), account.take(request)] == ["", "requests"]
    account.fill(account.limits, now=1)
    assert account.take(request) == "requests"


def test_the_places_of_refused_writes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.node.clients.limiter.USER_WAITING_MAX", 3)

    async def scenario(team: Team) -> None:
        await team.ann.put("burst", bytes(1000))
        for number in range(5):
            await timed(team.ann.put, "k", b"%d" % number)
        assert len(team.cluster.node("n1").limiter.accounts["ann"].places) == 3

    play(scenario, write_bytes_per_s=1)


def test_a_write_with_puts_is_a_release_only_if_it_deletes_the_key_of_its_fence() -> None:
    async def scenario(team: Team) -> None:
        async def end(deleted: str, value: bytes = b"") -> bool:
            writes = [coord.op.delete(deleted), coord.op.put("record", bytes(1000))]
            try:
                await team.ann.txn(when=[coord.value("k") == value], then=writes, fence=fence)
            except ApiError as error:
                assert "is at its limit" in error.text  # noqa: PT017
                return False
            return True

        fence = KeyFence(b"owner", await team.root.put("owner", b""))
        await team.ann.put("burst", bytes(1000))
        bucket = team.cluster.node("n1").limiter.accounts["ann"].write_bytes
        assert not await end("k")
        assert not await end("owner", b"another value")
        before = bucket.tokens
        assert await end("owner")
        assert bucket.tokens < before - 1000, "its bytes count"
        assert not await end("owner")
        await team.root.put("owner", b"")
        assert not await end("owner"), "that is another owner's key"

    play(scenario, write_bytes_per_s=1)


def test_a_user_with_a_limit_of_requests_rests_after_long_reads_while_nobody_else_has_work() -> None:
    async def scenario(team: Team) -> None:
        shares = team.cluster.node("n1").reader.shares
        await trio.sleep(1)
        for user in ("ann", "bob"):
            shares.charge(user, 0.5)
            shares.finish(user, [user])
        assert shares.resting == {"ann"}
        assert (await team.use())["requests"][1] == 1
        assert team.logged("client.limit.delayed") == {("ann", "requests")}
        await trio.sleep(1)
        shares.tick()
        for number in range(30):
            await team.root.put(f"a/{number}", bytes(20_000))
        async with team.etcd() as etcd:
            for count, delayed in ((1, 1), (2, 2)):
                shares.charge("ann", 0.5)
                async with flood(count, lambda _: etcd.request(Method.RANGE, [b"a/", b"a0"], 5)):
                    pass
                assert (await team.use())["requests"][1] == delayed, "reads by gRPC count too, if they overlap"
        await team.root.auth_disable()
        assert shares.requests_per_s("ann") == 0

    play(scenario, requests_per_s=100)


def test_a_long_read_by_grpc_waits_while_its_user_rests() -> None:
    async def scenario(team: Team) -> None:
        for number in range(30):
            await team.root.put(f"a/{number}", bytes(20_000))
        shares = team.cluster.node("n1").reader.shares
        async with team.etcd() as etcd:
            shares.resting.add("ann")
            async with flood(1, lambda _: etcd.request(Method.RANGE, [b"a/", b"a0"], 5)) as outcomes:
                await trio.sleep(1)
                assert not outcomes
                shares.resting.clear()
        assert outcomes[0][0]

    play(scenario)


def test_written_bytes_are_what_the_history_can_grow_by() -> None:
    def cost(op: int, *arguments: Any) -> int:
        return written_bytes(op, list(arguments), lambda key: 1000)

    put = [PUT, [b"key", b"value"]]
    assert cost(PUT, *put[1]) == VERSION_BYTES + 8
    assert cost(PUT, b"key", b"", 0, False, True) == VERSION_BYTES + 1003
    assert cost(TXN, [], [put], [put, [TXN, [[], [put], []]], [DELETE, [b"k"]]]) == 2 * (VERSION_BYTES + 8)
    assert cost(Op.REVERT, b"a", b"z", 1, [[b"gone"], put[1]]) == VERSION_BYTES + 8
    assert cost(Op.IMPORT_PART, 1, 0, [[b"key", b"value", 0]], []) == VERSION_BYTES + 8
    assert cost(DELETE, b"k") == cost(Op.LEASE_GRANT, 5) == 0


def test_watches_and_leases_are_refused_at_the_limit_and_a_lock_outlasts_that() -> None:
    async def scenario(team: Team) -> None:
        ann = team.ann

        async def watch() -> None:
            async with ann.watch("k"):
                pass

        async with team.connect() as other, other.watch("k"), ann.session(60) as session:
            async with ann.watch("k"):
                assert not (await timed(watch))[0]
                async with session.lock("job") as lock:
                    await trio.sleep(5)
                    assert not lock.is_lost
                    assert (await team.use())["watches"][2] < 15, "its watch is tried again, but not in a busy loop"
            assert (await timed(watch))[0]
            assert [(await timed(ann.lease_grant, 60))[0] for _ in range(2)] == [True, False]
            use = await team.use()
            assert (use["leases"], use["watches"][0]) == ((2, 1, 1), 1)
        await trio.sleep(1)
        assert not team.cluster.node("n1").watches.by_user
        assert team.logged("client.limit.refused") == {("ann", "watches"), ("ann", "leases")}

    play(scenario, watches=2, leases=2)


@pytest.mark.parametrize("limit", ["leases", "watches", "connections"])
def test_a_loop_of_refused_requests_is_slowed_and_one_that_waits_takes_a_place_that_gets_free(limit: str) -> None:
    async def scenario(team: Team) -> None:
        @asynccontextmanager
        async def lease(client: Client) -> AsyncIterator[None]:
            granted = await client.lease_grant(60)
            yield
            await client.lease_revoke(granted.id)

        async def take(client: Client, hold_s: float = 0) -> None:
            async with lease(client) if limit == "leases" else client.watch("k", since=1):
                await trio.sleep(hold_s)

        async def hold() -> None:
            async with team.connect("bob") as bob:
                await take(bob, 2.5)

        await team.root.user_limit("bob", **{limit: 1})
        async with trio.open_nursery() as nursery:
            nursery.start_soon(hold)
            await trio.sleep(0.5)
            async with team.connect("bob") as late:
                for _ in range(2):
                    with pytest.raises(ApiError, match=f"limit of 1 {limit}"):
                        await take(late)
                await take(late)

    play(scenario)


def test_new_watches_count_as_requests_and_those_that_resume_only_wait() -> None:
    async def scenario(team: Team) -> None:
        async def watch(**options: int) -> None:
            async with team.ann.watch("k", **options):
                pass

        async with flood(20, lambda _: watch()) as new, flood(600, lambda _: watch(since=1)) as resumed:
            pass
        assert sum(is_done for is_done, _ in new.values()) < 10
        assert all(is_done for is_done, _ in resumed.values())
        assert 200 < sum(took_s > AT_ONCE_S for _, took_s in resumed.values()) <= USER_WAITING_MAX // 2

    play(scenario, requests_per_s=5)


def test_a_connection_above_the_limit_can_renew_and_release_and_an_idle_one_is_closed() -> None:
    async def scenario(team: Team) -> None:
        lease = (await team.ann.lease_grant(60)).id
        async with team.connect() as second:
            await second.get("k")
            async with team.connect() as renewer, team.connect() as idle, team.etcd() as etcd:
                assert not (await timed(renewer.get, "k"))[0]
                assert not (await timed(etcd.request, Method.RANGE, [b"k"], 1))[0]
                await renewer.lease_keep_alive_once(lease)
                await renewer.delete("k")
                await trio.sleep(10)
                assert [one.counters.connections_lost > 0 for one in (second, renewer, idle)] == [False, False, True]
                assert etcd.is_lost
                assert (await team.use())["connections"][0] == 2
        await trio.sleep(0.1)
        async with team.connect() as third:
            await third.get("k")

    play(scenario, connections=2)


def test_a_lowered_limit_of_connections_spares_those_with_a_session_or_a_watch() -> None:
    async def scenario(team: Team) -> None:
        async with team.connect() as worker, team.connect() as web, team.connect() as leaked, team.etcd() as etcd:
            async with worker.session(), web.watch("k"):
                async with leaked.watch("k"):
                    await etcd.request(Method.RANGE, [b"k"], 1)
                await team.root.user_limit("ann", connections=1)
                await team.ann.get("k")
                await trio.sleep(10)
                assert [(await timed(one.put, "k", b""))[0] for one in (worker, web)] == [True, True]
                assert [one.counters.connections_lost > 0 for one in (worker, web, leaked)] == [False, False, True]
                assert etcd.is_lost
            assert [(await timed(one.put, "k", b""))[0] for one in (worker, web)] == [False, False]

    play(scenario)


@pytest.mark.slow
def test_use_is_that_of_the_busiest_member_and_the_operator_closes_clients_at_all() -> None:
    async def scenario(team: Team) -> None:
        root = team.root
        await root.user_limit("bob", leases=7)
        async with team.connect(node="n2", follow_members=False) as far, far.watch("a"), far.watch("b"):
            async with team.ann.watch("a"):
                await team.ann.lease_grant(600)
                assert [one[:5] for one in (await team.ann.limit_use()).limits] == [("ann", "watches", 5, 2, "n2")]
            assert [one.user for one in (await root.limit_use()).limits] == ["ann", "bob"]
            for call in (
                lambda: far.limit_use("bob"),
                lambda: far.user_leases("bob"),
                lambda: far.close_clients(user="bob"),
            ):
                await pytest_raises(PermissionDenied, call)
            await pytest_raises(InvalidArgument, root.close_clients)
            await pytest_raises(ApiError, lambda: root.limit_use("nobody"))
            assert (await root.close_clients(user="root")).closed == 0, "not its own connection"
            assert (await root.close_clients(user="ann")).closed == 2
            await trio.sleep(2)
            assert (far.counters.connections_lost, team.ann.counters.connections_lost) == (1, 1)
            (at_n2,) = [one for one in (await root.connections()).connections if one.node == "n2"]
            assert (await root.close_clients(address=at_n2.address)).closed == 1
        await root.user_delete("ann")
        assert (await root.user_leases("ann")).count == 1
        await team.cluster.stop("n3")
        assert list((await root.limit_use()).silent) == list((await root.close_clients(user="bob")).silent) == ["n3"]

    play(scenario, 3, watches=5)


def test_a_write_is_refused_if_its_login_has_ended_while_it_waited() -> None:
    async def scenario(team: Team) -> None:
        async def change_password() -> None:
            await trio.sleep(0.05)
            assert team.cluster.node("n1").limiter.backlog
            await SimClient(team.cluster.node("n1"), login=Login("root")).write(
                Op.USER_PASSWORD, ["ann", _hashed("new")]
            )

        # The node ends the connections of such a login too, but only later.
        ann = SimClient(
            team.cluster.node("n1"), login=Login("ann", team.cluster.node("n1").machine.auth.users["ann"].generation)
        )
        for _ in range(2):
            await ann.put(b"early", b"")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(change_password)
            with pytest.raises(ApiError) as refused:
                await ann.put(b"late", b"")
        assert refused.value.code is Code.UNAUTHENTICATED
        assert await team.root.get("late") is None

    play(scenario, requests_per_s=2)


@pytest.mark.slow
@pytest.mark.parametrize("watches", [1, 4])
def test_idle_workers_leave_the_requests_to_the_rest_of_their_program(watches: int) -> None:
    async def get_soon(team: Team) -> None:
        is_done, took_s = await timed(team.ann.get, "k")
        assert is_done
        assert took_s < 0.3

    async def scenario(team: Team) -> None:
        async with trio.open_nursery() as workers:
            for number in range(200):
                workers.start_soon(team.ann.queue(f"q{number % 4}").get)
            await trio.sleep(3)
            await get_soon(team)
            workers.cancel_scope.cancel()
        await trio.sleep(0.05)
        await get_soon(team)

    play(scenario, requests_per_s=20, watches=watches)
