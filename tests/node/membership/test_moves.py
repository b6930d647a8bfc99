"""Members with registered keys find each other at new addresses, without a quorum (S1, S52)."""

from __future__ import annotations

import pytest
import trio
from attrs import evolve

from coord.node.membership.conf_change import Move, move
from coord.protocol.entries import Member, Membership
from coord.protocol.ops import Method
from coord.testing.sim.node import peer_url
from tests.node.cluster_rig import NAMES, ClusterRig, until
from tests.server.clients.test_client_keys import key_of, play

pytestmark = pytest.mark.slow
MOVED = "peer.member.moved"


def new_url(name: str) -> str:
    return f"http://{name}:8380"


async def renumber(cluster: ClusterRig, name: str, url: str = "", *, seed: str = "") -> None:
    if name in cluster.nodes:
        await cluster.kill(name)
    settings = cluster.hosts[name].settings
    settings.moved_to = url or new_url(name)
    settings.options["seed_urls"] = (seed,) if seed else ()
    await cluster.start(name)


async def kill_all(cluster: ClusterRig) -> None:
    await cluster.client("n1").put(b"kept", b"yes")
    await trio.sleep(10)  # for the flush
    for name in NAMES:
        await cluster.kill(name)


async def logged(cluster: ClusterRig, urls: dict[str, str]) -> None:
    """Wait until each running member has applied these URLs, and dials by the log again."""

    def is_done() -> bool:
        rows = [row for node in cluster.nodes.values() for row in node.machine.members.values() if row.name in urls]
        return all(row.peer_urls == (urls[row.name],) for row in rows)

    await until(is_done, 15)
    await cluster.client(await cluster.leader()).put(b"after", b"yes")
    await cluster.agree()
    assert not any(node.members.moved for node in cluster.nodes.values())


def test_a_member_moves_while_another_is_down_which_finds_it_later() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await cluster.kill("n1")
        await renumber(cluster, "n2")
        await logged(cluster, {"n2": new_url("n2")})
        assert [(one["name"], one["url"]) for one in cluster.hosts["n3"].log.of(MOVED)] == [("n2", new_url("n2"))]
        await cluster.kill("n3")
        await cluster.start("n1")
        await logged(cluster, {"n2": new_url("n2")})

    play(scenario)


def test_all_move_and_find_each_other_by_one_address() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await kill_all(cluster)
        await renumber(cluster, "n2", seed=new_url("n1"))
        await renumber(cluster, "n3", seed=new_url("n1"))
        await trio.sleep(20)
        await renumber(cluster, "n1")
        await until(lambda: not any(node.peers.missing() for node in cluster.nodes.values()))
        await logged(cluster, {name: new_url(name) for name in NAMES})
        await trio.sleep(2)
        await cluster.kill("n3")
        dialed = cluster.network.dialed
        await trio.sleep(5)
        assert cluster.network.dialed - dialed < 6, "the seed is still asked"

    play(scenario)


def test_a_member_learns_a_third_one_s_address_from_its_seed() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await kill_all(cluster)
        for name in NAMES:
            await renumber(cluster, name, seed=new_url("n1") * (name != "n1"))
            cluster.hosts[name].hang_disk(log=True, store=False)  # so no leader tells them
        await until(lambda: not any(node.peers.missing() for node in cluster.nodes.values()))
        assert not any(node.leader_id for node in cluster.nodes.values())

    play(scenario)


def test_two_members_swap_their_addresses() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await kill_all(cluster)
        await cluster.start("n3")
        await renumber(cluster, "n1", peer_url("n2"))
        await renumber(cluster, "n2", peer_url("n1"))
        await logged(cluster, {"n1": peer_url("n2"), "n2": peer_url("n1")})

    play(scenario)


def test_another_key_moves_nobody() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await kill_all(cluster)
        cluster.network.keys["n2"] = key_of("n9")
        await renumber(cluster, "n2")
        await renumber(cluster, "n1", peer_url("n1"), seed=new_url("n2"))
        await trio.sleep(10)
        assert not cluster.hosts["n1"].log.of(MOVED)

    play(scenario)


def test_a_copy_is_not_followed_while_the_member_answers() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await trio.sleep(10)
        copy = cluster.hosts["copy"] = cluster.hosts["n2"].image()
        copy.settings = evolve(copy.settings, location="copy", moved_to=new_url("copy"))
        cluster.network.keys["copy"] = key_of("n2")
        # A node without a link to the member is the one that could be misled.
        n1 = cluster.nodes["n1"]
        n2 = cluster.nodes["n2"].member_id
        n1.peers.replicators[n2].scope.cancel()
        await cluster.kill("n3")
        cluster.network.cut("copy", "n2")
        await cluster.start("copy")
        await trio.sleep(10)
        assert n1.peers.missing()
        assert not cluster.hosts["n1"].log.of(MOVED)

    play(scenario)


def test_a_running_member_does_not_undo_an_update_by_hand() -> None:
    async def scenario(cluster: ClusterRig) -> None:
        await trio.sleep(2)
        name = await cluster.leader()
        member = cluster.nodes[name].member_id
        await cluster.client(name).request(Method.MEMBER_UPDATE, [member, [new_url(name)]])
        await cluster.agree()
        cluster.network.reset(name, cluster.followers()[0])
        await trio.sleep(10)
        assert {node.machine.members[member].peer_urls for node in cluster.nodes.values()} == {(new_url(name),)}

    play(scenario)


@pytest.mark.parametrize(
    ("moves", "after"),
    [
        ({1: "ax", 2: "by"}, "xyc"),
        ({1: "ab", 2: "ba"}, "bac"),
        ({1: "ac", 2: "by"}, "ayc"),
        ({1: "ab", 2: "bc"}, None),
        ({1: "ax", 2: "bx"}, None),
        ({1: "zx", 9: "ax"}, None),
    ],
)
def test_no_two_members_get_one_url_and_an_outdated_move_is_dropped(moves: dict[int, str], after: str | None) -> None:
    def at(urls: str) -> Membership:
        return Membership(tuple(Member(number, "", (url,), ()) for number, url in enumerate(urls, 1)))

    given = {member: Move((old,), (new,)) for member, (old, new) in moves.items()}
    assert move(at("abc"), given) == (after and at(after))
