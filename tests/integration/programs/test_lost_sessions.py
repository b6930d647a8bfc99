"""Real programs lose their sessions, and the node's log says why (S57)."""

from __future__ import annotations

import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import grpc
import pytest

import coord
from coord.client.requests import Request
from coord.errors import InvalidArgument
from coord.etcd.encoding.protobuf import write
from coord.protocol.ops import Method
from tests.cli.runners import clean_environ
from tests.integration.cluster import NodeProcess
from tests.integration.conftest import MakeCluster

pytestmark = pytest.mark.slow

LOST = "client.session.lost"
TIMEOUT_S = 60.0
PAUSED = """
import os, signal, sys, coord

client = coord.connect_sync(sys.argv[1], timeout=60)  # it is never closed
try:
    with client.lock("paused", ttl=2):
        print("holds", flush=True)
        os.kill(os.getpid(), signal.SIGSTOP)
except coord.LockLost:
    print("lost")
"""
BLOCKED = """
import asyncio, sys, time, coord

async def main():
    async with coord.connect(sys.argv[1], timeout=60) as client, client.lock("blocked", ttl=2):
        print("holds", flush=True)
        time.sleep(3)

try:
    asyncio.run(main())
except coord.LockLost:
    print("lost")
"""


@contextmanager
def running(*words: str) -> Iterator[subprocess.Popen[str]]:
    """Yield a Python program once it holds its lock."""
    pipes: dict[str, Any] = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([sys.executable, *words], text=True, env=clean_environ(), **pipes) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "holds\n", process.communicate()
            yield process
        finally:
            process.kill()


def lose_two_locks(node: NodeProcess) -> None:
    """Let one holder be paused and another block its event loop."""
    with running("-c", PAUSED, node.endpoint) as paused, running("-c", BLOCKED, node.endpoint) as blocked:
        with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
            with client.lock("paused", wait=TIMEOUT_S):
                pass
            client.close_clients(address="127.0.0.1")  # as a node does during a longer pause
        paused.send_signal(signal.SIGCONT)
        said = [one.communicate(timeout=TIMEOUT_S) for one in (paused, blocked)]
    assert [output for output, _ in said] == ["lost\n"] * 2, said


def test_a_paused_and_a_blocked_holder_tell_the_node_before_they_exit(node: NodeProcess) -> None:
    node.start()
    lose_two_locks(node)
    assert "this process was paused" in node.wait_for_event(LOST, cause="paused")["reason"]
    assert "at <string>:7 in main" in node.wait_for_event(LOST, cause="blocked")["reason"]


def report(client: coord.BlockingClient, *arguments: Any) -> None:
    client._driver.send(Request(Method.SESSION_LOST, list(arguments), lambda _, wire: wire), TIMEOUT_S)


def test_a_member_without_a_quorum_takes_a_report_and_checks_it(make_cluster: MakeCluster) -> None:
    cluster = make_cluster()
    cluster.start()
    left = cluster[cluster.followers()[0]]
    for other in cluster.nodes.values():
        if other is not left:
            other.kill()
    with coord.connect_sync(left.endpoint, timeout=TIMEOUT_S) as client:
        report(client, 7, "unanswered", "x" * 5000, 1, 10, [b"a/7"] * 100)
        assert len(left.wait_for_event(LOST, cause="unanswered")["reason"]) <= 1000
        for cause, keys in (("bored", [b"a/7"]), ("paused", ["a/7"])):
            with pytest.raises(InvalidArgument, match="in a session_lost request must be"):
                report(client, 7, cause, "", 1, 10, keys)


@pytest.mark.nightly
def test_refused_renewals_are_named_by_the_command_and_by_the_node(node: NodeProcess) -> None:
    node.start()
    with coord.connect_sync(node.endpoint, user="root", password="pw", timeout=TIMEOUT_S) as root:
        root.role_add("mail")
        root.role_grant("mail", "readwrite", "mail/", prefix=True)
        for user in ("root", "revoked", "changed", "deleted"):
            root.user_add(user, "pw")
            root.user_grant(user, "root" if user == "root" else "mail")
        root.auth_enable()
        # These come first, because the holders below can use up the ten refusals that a node logs in a second.
        with grpc.insecure_channel(node.endpoint) as channel:
            renew = channel.stream_stream("/etcdserverpb.Lease/LeaseKeepAlive")
            for metadata in (None, [("token", "x.y")]):
                with pytest.raises(grpc.RpcError):
                    next(renew(iter([write("LeaseKeepAliveRequest", [0xABC])]), timeout=TIMEOUT_S, metadata=metadata))
        denied = node.wait_for_event("client.read.denied", user="", operation="lease_keep_alive")
        assert ([int(lease, 16) for lease in denied["leases"]], denied["client"][:4]) == ([0xABC], "grpc")
        node.wait_for_event("client.login.refused", user="")

        for user, refuse, text in (
            ("revoked", lambda: root.user_revoke("revoked", "mail"), "permission denied"),
            ("changed", lambda: root.user_password("changed", "new"), "etcdserver: "),
            ("deleted", lambda: root.user_delete("deleted"), "etcdserver: "),
        ):
            words = "--endpoints", node.endpoint, "--user", f"{user}:pw", "--dial-timeout=60s", "lock", f"mail/{user}"
            with running("-m", "coord", *words, "--ttl=3", "--", "sh", "-c", "echo holds; exec sleep 60") as holder:
                (held,) = root.range(f"mail/{user}/", prefix=True)
                refuse()
                _, errors = holder.communicate(timeout=TIMEOUT_S)
            assert "is lost: no renewal of its lease was acknowledged in time (TTL 3 s)" in errors
            assert f"its renewals were refused: {text}" in errors.replace("etcdserver: permission", "permission")
            denied = node.wait_for_event("client.read.denied", user=user, operation="lease_keep_alive")
            assert denied["client"]
            assert [int(lease, 16) for lease in denied["leases"]] == [held.lease]
        node.wait_for_event(LOST, user="revoked", cause="refused")
