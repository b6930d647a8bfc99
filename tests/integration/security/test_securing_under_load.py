"""Operators secure a cluster while fifty clients of all three protocols write. coord's own clients notice nothing."""

from __future__ import annotations

import base64
import json
import socket
import ssl
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException
from itertools import count, cycle
from pathlib import Path
from typing import Any

import grpc
import pytest
from attrs import define, field

import coord
from bench.launcher import until
from tests.integration.certificates import Files
from tests.integration.conftest import MakeCluster
from tests.integration.processes import ProcessCluster
from tests.integration.security.test_auth import call, run

pytestmark = pytest.mark.slow

OWN = 30
OF_ETCD = 10
PAUSE_S = 0.2
USER = "app"
PASSWORD = "secret"


@define
class Writers:
    """Each client writes new keys, and notes those that were acknowledged."""

    cluster: ProcessCluster
    files: Files
    written: dict[str, list[bytes]] = field(factory=dict)
    errors: list[Exception] = field(factory=list)
    is_over: threading.Event = field(factory=threading.Event)

    def go_on(self) -> None:
        """Wait until every client has written again."""
        before = {name: len(keys) for name, keys in self.written.items()}
        until(lambda: self.errors or all(len(self.written[name]) > before[name] for name in before), 120, "all write")
        assert self.errors == []

    def write(self, name: str, put: Callable[[bytes], object]) -> None:
        for number in count(len(self.written[name])):
            if self.is_over.wait(PAUSE_S):
                return
            key = f"app/{name}/{number}".encode()
            put(key)
            self.written[name].append(key)

    def as_own(self, name: str) -> None:
        try:
            with self.connect(USER, PASSWORD) as client:
                self.write(name, lambda key: client.put(key, b""))
        except Exception as error:
            self.errors.append(error)

    def as_grpc(self, name: str) -> None:
        for endpoint in self._endpoints():
            with suppress(grpc.RpcError):
                self._by_grpc(name, endpoint)

    def _by_grpc(self, name: str, endpoint: str) -> None:
        with grpc.secure_channel(endpoint, grpc.ssl_channel_credentials(self.files.ca.read_bytes())) as channel:
            token = ""
            with suppress(grpc.RpcError):  # authentication may not be enabled yet
                _, token = call(channel, "Auth/Authenticate", USER, PASSWORD, gives="AuthenticateResponse")
            self.write(name, lambda key: call(channel, "KV/Put", key, gives="PutResponse", token=token))

    def as_json(self, name: str) -> None:
        trust = ssl.create_default_context(cafile=str(self.files.ca))
        for endpoint in self._endpoints():
            with suppress(OSError, HTTPException):
                try:
                    self._by_json(name, endpoint, trust)
                except urllib.error.HTTPError as refusal:
                    refusal.close()

    def _by_json(self, name: str, endpoint: str, trust: ssl.SSLContext) -> None:
        headers: dict[str, str] = {}

        def post(path: str, body: dict[str, str]) -> Any:
            request = urllib.request.Request(f"https://{endpoint}/v3/{path}", json.dumps(body).encode(), headers)
            with urllib.request.urlopen(request, timeout=30, context=trust) as answer:
                return json.load(answer)

        if post("auth/status", {}).get("enabled"):
            headers["Authorization"] = post("auth/authenticate", {"name": USER, "password": PASSWORD})["token"]
        self.write(name, lambda key: post("kv/put", {"key": base64.b64encode(key).decode()}))

    def connect(self, user: str, password: str) -> coord.BlockingClient:
        return coord.connect_sync(self.cluster.endpoints, timeout=60, tls=self.files.tls, user=user, password=password)

    def _endpoints(self) -> Iterator[str]:
        """After an error, a client of etcd goes to the next node, and logs in again."""
        for endpoint in cycle(self.cluster.endpoints.split(",")):
            if self.is_over.wait(PAUSE_S):
                return
            yield endpoint


@contextmanager
def writing(writers: Writers) -> Iterator[None]:
    threads = []
    for kind, number in ((writers.as_own, OWN), (writers.as_grpc, OF_ETCD), (writers.as_json, OF_ETCD)):
        for name in (f"{kind.__name__}-{place}" for place in range(number)):
            writers.written[name] = []
            threads.append(threading.Thread(target=kind, args=(name,)))
            threads[-1].start()
    try:
        writers.go_on()
        yield
    finally:
        writers.is_over.set()
        for thread in threads:
            thread.join()
    assert writers.errors == []


def shown_by(endpoint: str, files: Files) -> bytes | None:
    host, _, port = endpoint.partition(":")
    trust = ssl.create_default_context(cafile=str(files.ca))
    with trust.wrap_socket(socket.create_connection((host, int(port)), 30), server_hostname=host) as secured:
        return secured.getpeercert(binary_form=True)


@pytest.mark.nightly
def test_clients_do_not_notice_authentication_new_certificates_restarts_or_a_backup(
    make_cluster: MakeCluster, tmp_path: Path
) -> None:
    cluster = make_cluster()
    files = Files(tmp_path)
    for node in cluster.nodes.values():
        node.ca_file = str(files.ca)
        node.flags = (*node.flags, *files.flags(node.name), f"--listen-client-urls=https://{node.endpoint}")
    cluster.start()
    writers = Writers(cluster, files)
    with writers.connect("root", "top") as root:
        root.role_add("app")
        root.role_grant("app", "readwrite", "app/", prefix=True)
        for name, password, role in (("root", "top", "root"), (USER, PASSWORD, "app"), ("bob", "old", "app")):
            root.user_add(name, password)
            root.user_grant(name, role)
        with writing(writers):
            root.auth_enable()
            writers.go_on()
            root.user_password("bob", "new")
            before = {node.endpoint: shown_by(node.endpoint, files) for node in cluster.nodes.values()}
            for name in cluster.nodes:
                files.flags(name)
            until(lambda: all(shown_by(at, files) != old for at, old in before.items()), 60, "new certificates")
            for node in cluster.nodes.values():
                writers.go_on()
                assert node.terminate() == 0
                node.start()
            saving = f"snapshot save {tmp_path / 'backup'} --user=root:top --cacert={files.ca}"
            assert run(cluster["n2"], saving)[0] == 0
            writers.go_on()
        stored = {pair.key for pair in root.range("app/", prefix=True, keys_only=True)}
    assert stored >= {key for keys in writers.written.values() for key in keys}
