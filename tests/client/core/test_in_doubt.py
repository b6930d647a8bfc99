"""A refusal that follows an attempt without an answer does not say that nothing has changed (S19)."""

import pickle
from types import SimpleNamespace

import pytest
import trio

from coord import errors
from coord.client.core.in_doubt import refused_in_doubt
from coord.client.core.retry import is_outage
from coord.client.recipes.supervisor.slots import Refusals
from coord.errors import ApiError, InvalidArgument, OutcomeUnknown
from coord.protocol.ops import Op
from tests.client.fake_node import FakeNode
from tests.client.trio_fakes import a_client, a_network, run, run_until_idle

ONE = "n1:7379"
LIMIT = errors.too_many_requests()
WRONG_PASSWORD = InvalidArgument("etcdserver: authentication failed, invalid user ID or password")


async def fail(call, raised):
    with pytest.raises(ApiError) as caught:
        await call()
    raised.append(caught.value)


@pytest.mark.parametrize(
    "refusal",
    [
        WRONG_PASSWORD,
        errors.Unauthenticated("etcdserver: invalid auth token"),
        errors.too_many_requests(),
        ApiError("coord: the password could not be checked", code=errors.Code.INTERNAL),
    ],
)
def test_a_refused_login_leaves_only_a_sent_write_in_doubt(refusal, monkeypatch):
    monkeypatch.setattr(FakeNode, "ask", lambda *_: "token")

    async def test(nursery):
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        sent = []
        others = []
        async with a_client(network, user="ann", password="old") as client, trio.open_nursery() as callers:
            await client.put("first", b"")
            node.is_silent = True
            callers.start_soon(fail, lambda: client.put("k", b""), sent)
            callers.start_soon(fail, lambda: client.get("k"), others)
            await run_until_idle()
            network.cut(ONE)
            await run_until_idle()
            callers.start_soon(fail, lambda: client.put("not sent", b""), others)
            node.is_silent = False
            node.refusals += [refusal] * 10
            network.down.clear()
        assert [type(error) for error in others] == [type(refusal)] * 2
        for error in (sent[0], pickle.loads(pickle.dumps(sent[0]))):
            assert isinstance(error, OutcomeUnknown)
            assert not isinstance(error, InvalidArgument | errors.Unauthenticated | errors.ResourceExhausted)
            assert type(error.__cause__) is type(refusal)
            assert (error.code, error.kind) == (refusal.code, refusal.kind)
            assert is_outage(error) == is_outage(refusal), "a wrong password is not tried again for ever"

    run(test)


def test_a_put_in_doubt_keeps_the_lease_of_its_ttl(monkeypatch):
    async def test(nursery):
        network = a_network(nursery, ONE)
        serve = FakeNode.guarded
        ops = []

        def guarded(node, guard, op, arguments):
            ops.append(op)
            if op == Op.PUT:
                client._core.reject_all(WRONG_PASSWORD)
                client._driver.dispatch()
            return serve(node, guard, op, arguments)

        monkeypatch.setattr(FakeNode, "guarded", guarded)
        async with a_client(network) as client:
            with pytest.raises(OutcomeUnknown):
                await client.put("k", b"", ttl=60)
            assert await client.get("k") is not None, "the put's late answer must not wake this task again"
        assert ops == [Op.LEASE_GRANT, Op.PUT]

    run(test)


def test_a_write_that_is_too_large_for_the_next_node_stays_in_doubt(monkeypatch):
    async def test(nursery):
        network = a_network(nursery, ONE)
        node = network.nodes[ONE]
        raised = []
        async with a_client(network) as client, trio.open_nursery() as callers:
            await client.put("first", b"")
            node.is_silent = True
            callers.start_soon(fail, lambda: client.put("k", bytes(2000)), raised)
            await run_until_idle()
            monkeypatch.setattr("coord.protocol.client_protocol.frame_bytes_max", lambda _: 1000)
            node.is_silent = False
            network.cut(ONE, is_down=False)
        assert isinstance(raised[0], OutcomeUnknown)
        assert raised[0].kind is errors.Kind.REQUEST_TOO_LARGE

    run(test)


@pytest.mark.parametrize("refusal", [LIMIT, errors.Unauthenticated("etcdserver: invalid auth token")])
def test_a_supervisor_outlasts_a_replaced_profile_that_leaves_a_write_in_doubt(refusal):
    driver = SimpleNamespace(core=SimpleNamespace(is_profile_replaced=True, refusal=LIMIT), now=lambda: 0.0)
    assert Refusals().without(driver, refused_in_doubt(refusal)) is None
