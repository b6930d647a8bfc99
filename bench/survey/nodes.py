"""The ways to reach a node of coord or etcd, and the keys that rows write."""

from __future__ import annotations

import base64
import json
import os
import sys
import urllib.request
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Any

import coord
from coord import BlockingClient, Client
from harness import secured
from launcher import Server

TIMEOUT_S = 180
"""Slow calls are what the survey looks for, so none may time out."""
VALUE = b"v" * 256
TXN_OPERATIONS = 125
PROGRAM = (sys.executable, "-m", "coord")


def connect(node: Server) -> AbstractAsyncContextManager[Client]:
    return coord.connect(node.endpoint, timeout=TIMEOUT_S, profile="", **secured.for_clients())


def connect_sync(node: Server) -> BlockingClient:
    return coord.connect_sync(node.endpoint, timeout=TIMEOUT_S, profile="", **secured.for_clients())


def offline(*words: object) -> list[str]:
    """Return a command of coord that needs no node."""
    return [*PROGRAM, *map(str, words)]


def command(node: Server, *words: object) -> list[str]:
    return offline(*_flags(node), *words)


def etcdctl(node: Server, *words: object) -> list[str]:
    return ["etcdctl", *_flags(node), *map(str, words)]


def _flags(node: Server) -> list[str]:
    timeouts = f"--command-timeout={TIMEOUT_S}s", f"--dial-timeout={TIMEOUT_S}s"
    flags = [f"--endpoints={node.scheme}://{node.endpoint}", *timeouts]
    if node.ca_file:
        flags.append(f"--cacert={node.ca_file}")
    if secured.USER in os.environ:
        flags.append(f"--user={os.environ[secured.USER]}:{os.environ[secured.PASSWORD]}")
    return flags


def curl(node: Server, path: str) -> list[str]:
    """Return a command that sends its input to the JSON gateway."""
    return ["curl", "--silent", "--fail", "--no-buffer", "--data-binary", "@-", f"http://{node.endpoint}/v3/{path}"]


def as_json(**body: Any) -> bytes:
    """Return a request for the JSON gateway."""
    return json.dumps(body, default=lambda data: base64.b64encode(data).decode()).encode()


def key(number: int, prefix: bytes = b"k/") -> bytes:
    """Return a key in one of many folders of 1 000 keys."""
    return b"%s%03d/%07d" % (prefix, number // 1000, number)


def batches(count: int, size: int) -> list[range]:
    """Return the numbers below `count`, in batches of at most `size`."""
    return [range(first, min(first + size, count)) for first in range(0, count, size)]


def fill(client: BlockingClient, count: int, value: bytes = VALUE, name: Callable[[int], bytes] = key) -> None:
    for batch in batches(count, TXN_OPERATIONS):
        client.txn(then=[coord.op.put(name(number), value) for number in batch])


def fill_by_gateway(node: Server, count: int) -> None:
    """Write what `fill` writes, in a way that etcd takes too."""
    for batch in batches(count, TXN_OPERATIONS):
        body = as_json(success=[{"request_put": {"key": key(number), "value": VALUE}} for number in batch])
        url = f"{node.scheme}://{node.endpoint}/v3/kv/txn"
        request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
        urllib.request.urlopen(request, timeout=TIMEOUT_S, context=secured.for_pages()).close()
