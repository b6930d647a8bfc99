from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest

from coord.etcd.encoding.protobuf import read, write
from coord.etcd.services.unary import UNARY_CALLS
from tests.integration.cluster import NodeProcess

Ask = Callable[..., list[Any]]


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    """A running node."""
    node = NodeProcess(tmp_path_factory.mktemp("node"))
    try:
        node.start()
        yield node
    finally:
        node.cleanup()
    node.log()


@pytest.fixture(scope="module")
def channel(node: NodeProcess) -> Iterator[grpc.Channel]:
    """A connection made with Google's gRPC library."""
    with grpc.insecure_channel(node.endpoint) as channel:
        yield channel


@pytest.fixture(scope="module")
def ask(channel: grpc.Channel) -> Ask:
    """Makes unary calls: `ask("KV/Put", key, value, …)` returns the fields of the answer."""

    def call(method: str, *fields: Any) -> list[Any]:
        path = f"/etcdserverpb.{method}"
        known = UNARY_CALLS[path]
        answer = channel.unary_unary(path)(write(known.request_type, fields), timeout=30)
        return read(known.response_type, answer)

    return call
