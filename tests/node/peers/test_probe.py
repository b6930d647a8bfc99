"""A probe tells nothing to a peer whose key is not a member's (S52)."""

from __future__ import annotations

import random

import pytest
import trio
from trio.testing import MockClock

from coord.node.identity.keyring import Keyring
from coord.node.peers.probe import exchange_with_known
from coord.protocol.ops import PEER_SUBPROTOCOL
from coord.protocol.peer.member_keys import MemberKeys
from coord.testing.sim.network import SimNetwork
from coord.transport.link import LinkFailed

URL = "http://n2:1"


def test_an_unknown_key_is_named_and_gets_no_message() -> None:
    sent: list[bytes] = []
    network = SimNetwork(random.Random(1), on_send=lambda _, message: sent.append(message), keys={"n2": b"\xab" * 32})
    keyring = Keyring.without_state(MemberKeys(1, 5, {2: b"\xcd" * 32}))

    async def main() -> None:
        port = network.listen("n2", URL)
        with trio.fail_after(10), pytest.raises(LinkFailed, match=f"{URL} presented the key abababababababab,"):
            await exchange_with_known(network.endpoint("n1", PEER_SUBPROTOCOL), keyring, URL, b"hello")
        assert (await port.accept()).other.closed is not None

    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert sent == []
