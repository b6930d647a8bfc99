"""A removal ends the key that signed logins, and real tokens go on (S52)."""

from __future__ import annotations

from hashlib import sha256
from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

from coord.errors import Unauthenticated
from coord.mvcc.auth.store import SYSTEM, Login
from coord.node.clients import tokens
from coord.node.membership.abandoned_joins import SILENCE_S, AbandonedJoins
from coord.node.snapshots.receiver import SnapshotRejectedError
from coord.protocol.access.invites import Token, claim_hash
from coord.protocol.ops import Method, Op
from coord.protocol.peer.messages import Call
from coord.testing.sim.node import SimClient, peer_url
from simulators.nodes.versions import set_old_version
from tests.node.cluster_rig import NAMES, play_on_cluster, until
from tests.node.test_users import NEW, secure

pytestmark = pytest.mark.slow


def key_of(name):
    return sha256(name.encode()).digest()


async def found(cluster, names=NAMES, *, has_keys=True, requires_keys=True, **options):
    """Start a cluster as `coord init` and `coord join` leave it."""
    for name in names:
        cluster.network.keys[name] = key = key_of(name) if has_keys else b""
        cluster.add_host(name, names, options={**NEW, "key": key, **options})
    await cluster.start(*names)
    await cluster.joined()
    leader = cluster.nodes[await cluster.leader()]
    await until(lambda: leader.machine.version > 1)
    await secure(SimClient(leader))
    if has_keys:
        await set_keys(cluster, requires_keys=requires_keys)
    await cluster.agree()


async def set_keys(cluster, *, requires_keys):
    leader = cluster.nodes[await cluster.leader()]
    await trio.sleep(2)
    members = tuple(evolve(one, key=key_of(one.name)) for one in leader.machine.members.values())
    assert leader.membership._propose(evolve(leader.machine.membership, members=members, requires_keys=requires_keys))
    await trio.sleep(2)


def play(scenario):
    play_on_cluster(scenario, start=())


def root(node):
    return SimClient(node, login=SYSTEM)


async def log_in(node, *arguments):
    client = SimClient(node, login=Login(address="10.0.0.7"))
    return await client.request(Method.AUTHENTICATE, list(arguments or ("ann", "secret")))


def accepts(node, token):
    try:
        return bool(node.service.verify_token(token, "").name)
    except Unauthenticated:
        return False


def forgeries(node, real):
    """Return what a member's store can make, if the content of a real token is guessed."""
    key = node.machine.auth.token_key
    content = tokens.content_of(real)
    return [tokens.sign(key, content, nonce) for nonce in (b"", bytes(16), *node.machine.auth.issued)]


async def remove(cluster, *names):
    staying = next(node for name, node in cluster.nodes.items() if name not in names)
    ids = [one.id for one in staying.machine.members.values() if one.name in names]
    await root(staying).request(Method.MEMBER_REMOVE, [ids])
    await until(lambda: staying.machine.removed.issuperset(ids))
    return staying


@pytest.mark.parametrize("who", ["follower", "leader", "two"])
def test_a_removed_member_can_make_no_token_and_those_that_it_issued_go_on(who):
    async def scenario(cluster):
        await found(cluster, (*NAMES, "n4", "n5") if who == "two" else NAMES)
        names = [await cluster.leader()] if who == "leader" else cluster.followers()[: 1 + (who == "two")]
        gone = [cluster.nodes[name] for name in names]
        others = [node for node in cluster.nodes.values() if node not in gone]
        real = await log_in(gone[0])
        await trio.sleep(0.5)
        forged = forgeries(gone[0], real)
        forged.append(await log_in(others[0], "ann", "", forged[0]))
        assert all(accepts(node, token) for token in forged for node in others)

        heard = []
        cluster.network.on_send = lambda link, message: link.other.name in names and heard.append(message)
        staying = await remove(cluster, *names)
        assert [token for token in (real, *forged) if accepts(staying, token)] == [real]
        assert accepts(staying, await log_in(staying, "root", "secret"))
        await until(lambda: all(node.machine.auth.token_key for node in others))
        new_key = staying.machine.auth.token_key
        await trio.sleep(3)
        assert heard
        assert not any(new_key in message for message in heard)

        for name in list(cluster.nodes):
            await cluster.kill(name)
        await cluster.start(*(node.name for node in others))
        await cluster.leader()
        await cluster.agree()
        for node in cluster.nodes.values():
            assert [token for token in (real, *forged) if accepts(node, token)] == [real]

    play(scenario)


def test_a_token_lasts_through_removals_and_restarts_while_it_is_used_and_costs_few_entries():
    async def scenario(cluster):
        await found(cluster, token_life_s=8.0)
        name = cluster.followers()[0]
        token = await log_in(cluster.nodes[name])
        await trio.sleep(0.5)
        node = await remove(cluster, name)
        await cluster.kill(name)
        before = node.machine.applied_index
        for _ in range(300):
            await trio.sleep(0.1)
            assert accepts(node, token)
        assert node.machine.applied_index - before < 20
        await cluster.kill(node.name)
        await cluster.start(node.name)
        await until(lambda: cluster.nodes[node.name].machine.applied_index >= node.machine.applied_index)
        assert accepts(cluster.nodes[node.name], token)
        await trio.sleep(20)
        assert not any(accepts(node, token) for node in cluster.nodes.values())

    play(scenario)


def test_a_token_from_a_time_without_a_leader_is_recorded_later():
    async def scenario(cluster):
        await found(cluster)
        for name in ("n2", "n3"):
            await cluster.kill(name)
        await trio.sleep(5)
        token = await log_in(cluster.nodes["n1"])
        await cluster.start("n2", "n3")
        await cluster.leader()
        await trio.sleep(2)
        assert accepts(await remove(cluster, "n1"), token)

    play(scenario)


def test_a_removed_member_cannot_have_a_token_recorded():
    async def scenario(cluster):
        await found(cluster)
        gone = cluster.nodes[cluster.followers()[0]]
        await remove(cluster, gone.name)
        leader = cluster.nodes[await cluster.leader(but=gone.name)]
        for sender in (gone, leader):
            arguments = [[], [[key_of(sender.name)[:16], 99], [b"short", 99], "no list"]]
            call = Call(sender.member_id, leader.member_id, 1, Method.TOKENS_USED, 500, arguments, SYSTEM.name)
            leader.fan_out.receive(call)
        await trio.sleep(1)
        assert [one for one, at in leader.machine.auth.issued.items() if at == 99] == [key_of(leader.name)[:16]]

    play(scenario)


def test_a_cluster_with_unregistered_certificates_keeps_its_key_until_they_end():
    async def scenario(cluster):
        await found(cluster, requires_keys=False)
        name = cluster.followers()[0]
        real = await log_in(cluster.nodes[name])
        old = forgeries(cluster.nodes[name], real)[0]
        node = await remove(cluster, name)
        await cluster.kill(name)
        assert accepts(node, old)
        await set_keys(cluster, requires_keys=True)
        assert (accepts(node, real), accepts(node, old)) == (True, False)

    play(scenario)


def test_a_cluster_with_its_own_certificates_keeps_its_key_and_its_tokens():
    async def scenario(cluster):
        await found(cluster, has_keys=False)
        name = cluster.followers()[0]
        token = await log_in(cluster.nodes[name])
        node = await remove(cluster, name)
        assert (accepts(node, token), token.count("."), node.machine.auth.issued) == (True, 1, {})

    play(scenario)


def test_only_the_silent_learner_of_an_expired_token_is_removed():
    async def scenario(cluster):
        await found(cluster, ("n1",), requires_keys=False)
        node = cluster.nodes["n1"]
        client = root(node)
        now = int(node.env.wall_clock())
        for name, life_s in (("abandoned", 10), ("running", 10), ("early", 900), ("by-hand", 10)):
            record = Token(name, now + life_s, b"", b"", [], 0).record(1)
            await client.write(Op.ROLE_ADD, [record])
            await client.write(Op.USER_ADD, [record, claim_hash("claim", peer_url(name))])
            if name != "by-hand":  # its join has failed before it added a learner
                await client.write(Op.USER_GRANT, [record, record])
            await client.request(Method.MEMBER_ADD, [[peer_url(name)], True])
        cluster.add_host("running", ("n1", "running"), is_existing=True)
        await cluster.start("running")
        await trio.sleep(SILENCE_S - 5)
        assert not node.machine.removed
        await trio.sleep(SILENCE_S + 10)
        left = {one.peer_urls[0] for one in node.machine.members.values()}
        assert left == set(map(peer_url, ("n1", "running", "early", "by-hand")))
        assert not any("abandoned" in name for name in node.machine.auth.users)

    play(scenario)


def test_a_learner_gets_time_for_a_restart_and_a_voter_never_expires():
    async def scenario(cluster):
        await found(cluster, ("n1",))
        node = cluster.nodes["n1"]
        asked = []
        client = root(node)
        for name in ("n1", "n2"):
            record = Token(name, 0, b"", b"", [], 0).record(1)
            await client.write(Op.ROLE_ADD, [record])
            await client.write(Op.USER_ADD, [record, claim_hash("claim", peer_url(name))])
            await client.write(Op.USER_GRANT, [record, record])
        (learner, *_), _ = await client.request(Method.MEMBER_ADD, [[peer_url("n2")], True])
        joins = AbandonedJoins(node.context, lambda _, arguments, done: asked.extend(arguments[0]), lambda _: False)
        for now, expected in ((0, []), (SILENCE_S - 1, []), (SILENCE_S, [learner]), (SILENCE_S + 1, [learner])):
            joins.clock = lambda now=now: now
            joins.check()
            assert asked == expected

    play(scenario)


def test_a_snapshot_that_is_finished_after_a_removal_is_not_sent():
    async def scenario(cluster):
        await found(cluster)
        leader = cluster.nodes[await cluster.leader()]
        gone = cluster.nodes[cluster.followers()[0]]
        await remove(cluster, gone.name)
        await until(lambda: leader.machine.removed)
        file = SimpleNamespace(is_made=trio.Event(), failure=None)
        file.is_made.set()
        with pytest.raises(SnapshotRejectedError, match="the member was removed"):
            await leader.snapshotter._deliver(gone.member_id, file)

    play(scenario)


def test_a_missing_key_is_set_at_cluster_version_3_too():
    async def scenario(cluster):
        await found(cluster, ("n1",))
        node = cluster.nodes["n1"]
        await set_old_version(node, 3)
        node.machine.auth.set_token_key(b"")
        await until(lambda: node.machine.auth.token_key)
        assert (node.machine.version, (await log_in(node)).count(".")) == (3, 1)

    play(scenario)
