"""A node asks all members, and says who gave no answer."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from coord.errors import ApiError
from coord.limits import FAN_OUTS_OPEN_MAX, MEMBER_ANSWER_BYTES_MAX
from coord.mvcc.auth.store import ANONYMOUS, Login
from coord.node.core.request import Request
from coord.node.node import Node
from coord.node.peers.fan_out import NO_ANSWER, NO_LINK, OLDER_RELEASE, TIMEOUT_S, Answer
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster, open_cluster

ECHO = Method.HASH_KV
"""Here it answers with the node's name, the user, and as many bytes as its argument says."""


def play(scenario: Callable[[Cluster], Awaitable[None]], size: int = 3) -> None:
    async def main() -> None:
        async with open_cluster(size, founds_newest=True) as cluster:
            await cluster.leader()
            await trio.sleep(0.5)
            await scenario(cluster)

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def teach_echo(node: Node) -> None:
    def echo(request: Request, size: int) -> None:
        node.reader.responder.answer(request, [node.name, request.sink.login.name, bytes(size)])

    node.dispatcher.add(ECHO, echo)
    node.fan_out.methods |= {ECHO}


async def ask(node: Node, size: Any = 0, login: Login = ANONYMOUS, **options: Any) -> list[Answer]:
    send, receive = trio.open_memory_channel[list[Answer]](1)
    node.fan_out.ask(login, ECHO, [size], send.send_nowait, **options)
    return await receive.receive()


def test_members_answer_as_the_user_and_silent_ones_are_named_without_a_quorum() -> None:
    async def scenario(cluster: Cluster) -> None:
        for name in cluster.names:
            teach_echo(cluster.node(name))
        node = cluster.node("n2")
        answers = await ask(node, login=Login("ann", 7, "10.0.0.1"))
        assert [answer.result for answer in answers] == [[name, "ann", b""] for name in ("n1", "n2", "n3")]
        assert [answer.name for answer in await ask(node, members=[answers[2].member])] == ["n3"]
        assert all("revision" in answer.problem for answer in await ask(node, "text"))

        await cluster.kill("n1", power=False)
        await trio.sleep(0.1)
        began = trio.current_time()
        assert [answer.problem for answer in await ask(node)] == [NO_LINK, "", ""]
        assert trio.current_time() - began < 0.1

        cluster.pause("n3")
        began = trio.current_time()
        assert [answer.problem for answer in await ask(node)] == [NO_LINK, "", NO_ANSWER]
        assert TIMEOUT_S <= trio.current_time() - began < TIMEOUT_S + 0.3

        async with trio.open_nursery() as nursery:
            for _ in range(FAN_OUTS_OPEN_MAX):
                nursery.start_soon(ask, node)
            await trio.sleep(0.01)
            with pytest.raises(ApiError, match="too many requests"):
                await ask(node)
        assert (await ask(node))[1].result == ["n2", "", b""]

    play(scenario)


def test_a_member_that_does_not_know_the_method_is_named_whether_it_leads_or_not() -> None:
    async def scenario(cluster: Cluster) -> None:
        name = next(name for name in cluster.names if name != cluster.leader_now())
        teach_echo(cluster.node(name))
        problems = {answer.name: answer.problem for answer in await ask(cluster.node(name))}
        assert problems == dict.fromkeys(cluster.names, OLDER_RELEASE) | {name: ""}

    play(scenario)


def test_large_answers_are_refused_before_they_queue_up_on_a_link() -> None:
    async def scenario(cluster: Cluster) -> None:
        for name in cluster.names:
            teach_echo(cluster.node(name))
        node = cluster.node("n1")
        assert {answer.problem for answer in await ask(node, MEMBER_ANSWER_BYTES_MAX)} == {"its answer is too large"}
        busy = cluster.node("n2")
        busy.fan_out.peers = Mock(wraps=busy.peers, buffered_bytes=lambda member: MEMBER_ANSWER_BYTES_MAX)
        assert [answer.problem for answer in await ask(node, 100_000)] == ["", "its peer connection is congested", ""]
        assert [answer.problem for answer in await ask(node, 100)] == ["", "", ""]

    play(scenario)
