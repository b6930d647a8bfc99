"""Calls that a node of an earlier release does not know: the error names its release, and the one that is needed."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from typing import Any

import pytest
import trio

import coord
from coord import __version__
from coord.errors import CoordError, Unimplemented
from coord.protocol.ops import Method, Op

from .fake_node import FakeNode
from .threaded_fakes import listening
from .trio_fakes import a_client, a_network, run

NODE = "n1:7379"
UNKNOWN = [
    "unknown method 55",
    "coord: this release knows no item 4 of put",
    "this node does not know item 2 of the arguments: True",
]
OLDER = r"coord: n2 runs coord 0\.1\.0, and this call needs coord 0\.2 \(%s\)"

Ask = Callable[[Any], Any]
ASK: list[Ask] = [
    lambda client: client.set_cluster_version(),
    lambda client: client.status(),
    lambda client: client.put("k", b"v"),
    lambda client: client.get("k", revision=1),
]


def error_on_trio(node: FakeNode, text: str, ask: Callable[[Any], Awaitable[Any]]) -> str:
    errors = []

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, NODE)
        network.nodes[NODE] = node
        async with a_client(network, exactly_once=False) as client:
            node.refusals = [Unimplemented(text)]
            with pytest.raises(Unimplemented) as error:
                await ask(client)
            errors.append(str(error.value))

    run(test)
    return errors[0]


def error_of_blocking(node: FakeNode, text: str, ask: Ask) -> str:
    with listening(node) as (listener,), coord.connect_sync(listener.endpoint, exactly_once=False) as client:
        node.refusals = [Unimplemented(text)]
        with pytest.raises(Unimplemented) as error:
            ask(client)
        return str(error.value)


BOTH_CLIENTS = pytest.mark.parametrize("error_of", [error_on_trio, error_of_blocking])


@BOTH_CLIENTS
@pytest.mark.parametrize("ask", ASK)
@pytest.mark.parametrize("text", UNKNOWN)
def test_an_older_node_is_named_with_its_release_and_the_one_that_is_needed(
    error_of: Callable[..., str], ask: Ask, text: str
) -> None:
    assert re.fullmatch(OLDER % re.escape(text), error_of(FakeNode(name="n2"), text, ask))


@BOTH_CLIENTS
def test_a_call_of_a_later_release_names_that_one(error_of: Callable[..., str]) -> None:
    text = error_of(FakeNode(name="n2", release="0.2.0"), "unknown method 72", lambda client: client.overview())
    assert text == "coord: n2 runs coord 0.2.0, and this call needs coord 0.3 (unknown method 72)"


@BOTH_CLIENTS
def test_an_older_leader_behind_another_node_is_named(error_of: Callable[..., str]) -> None:
    text = error_of(FakeNode(name="n2", release=__version__), "no member calls method 55", ASK[0])
    assert text.startswith("coord: the leader runs an earlier release than n2, and this call needs coord")


@BOTH_CLIENTS
@pytest.mark.parametrize("release", [__version__, "0.2.9", "0.10.0", "1.0"])
def test_the_error_of_a_current_node_is_not_changed(error_of: Callable[..., str], release: str) -> None:
    assert error_of(FakeNode(release=release), UNKNOWN[0], ASK[0]) == UNKNOWN[0]


def test_no_request_has_the_code_of_a_write() -> None:
    """One table has the shapes of both, and says which release knows each."""
    assert set(Op) & set(Method) == {Op.RANGE}


def test_a_watch_names_an_older_node_too() -> None:
    node = FakeNode(name="n2")
    with listening(node) as (listener,), coord.connect_sync(listener.endpoint) as client:
        node.refusals = [Unimplemented(UNKNOWN[2])]
        with pytest.raises(CoordError, match=r"n2 runs coord 0\.1\.0"):
            client.watch("k")

    async def test(nursery: trio.Nursery) -> None:
        network = a_network(nursery, NODE)
        network.nodes[NODE] = node
        async with a_client(network) as client:
            node.refusals = [Unimplemented(UNKNOWN[2])]
            with pytest.raises(CoordError, match=r"n2 runs coord 0\.1\.0"):
                async with client.watch("k"):
                    pass

    run(test)
