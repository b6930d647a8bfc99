"""What `coord explain` says of a member that it cannot reach."""

from functools import partial

import pytest
import trio

from coord.cli.commands.monitoring.explain.log_sources.nodes import ask_nodes
from coord.errors import ConnectionFailed, DeadlineExceeded, FailedPrecondition
from tests.node.inspect.test_holders import play


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("user", ["root", "ann"])
def test_a_member_that_answers_only_its_peers_is_named(user):
    async def scene(cluster):
        async with cluster.client("tool") as root:
            for name in ("root", "ann"):
                await root.user_add(name, "secret")
                await root.role_add(name)
                await root.user_grant(name, name)
            await root.auth_enable(insecure=True)
        leader = await cluster.leader()
        hidden = next(name for name in cluster.names if name != leader)

        async def said(error):
            await trio.sleep(5)  # the members publish their client URLs, and an overview is cached

            def connect(urls):
                if hidden in urls[0]:
                    raise error
                return cluster.client(endpoints=urls, user=user, password="secret")

            asked = await ask_nodes([f"http://{name}:7379" for name in (leader, hidden)], connect, 30)
            return [one for one in asked.now if "its peers" in one]

        assert await said(DeadlineExceeded("no answer")) == [
            f"Now: {hidden} answers its peers, but this command could not reach it at http://{hidden}:7379."
        ]
        assert await said(ConnectionFailed("refused"))
        assert not await said(FailedPrecondition("a refusal is an answer"))
        await cluster.kill(hidden)
        assert not await said(DeadlineExceeded("no answer"))
        await trio.sleep(31)  # a node does not search more often
        connect = partial(cluster.client, user=user, password="secret")
        asked = await ask_nodes([f"http://{leader}:7379"], lambda urls: connect(endpoints=urls), 30)
        assert any(f"events of {hidden}: " in one and f"{hidden}:7" in one for one in asked.unseen), asked.unseen

    play(scene, 3)
