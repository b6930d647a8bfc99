"""For tests of `coord mirror`: two clusters, called by the JSON that coord and etcd share, and mirrors between them."""

from __future__ import annotations

import json
import subprocess
import sys
import urllib.request
from base64 import b64decode, b64encode
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TextIO

from attrs import frozen

from bench.launcher import until
from tests.clients.etcd import EtcdCluster
from tests.integration.processes import ProcessCluster

TIMEOUT_S = 60.0


def text(key: str) -> str:
    return b64encode(key.encode()).decode()


def end_of(prefix: str) -> str:
    return text(prefix[:-1] + chr(ord(prefix[-1]) + 1)) if prefix else b64encode(b"\0").decode()


def interval(prefix: str) -> dict[str, str]:
    return {"key": text(prefix or "\0"), "range_end": end_of(prefix)}


@frozen
class Side:
    """A cluster. Tests call its node n1."""

    cluster: ProcessCluster
    token: str = ""

    @property
    def endpoint(self) -> str:
        return self.cluster["n1"].endpoint

    def call(self, path: str, **body: Any) -> Any:
        request = urllib.request.Request(f"http://{self.endpoint}/v3/{path}", data=json.dumps(body).encode())
        if self.token:
            request.add_header("Authorization", self.token)
        with urllib.request.urlopen(request, timeout=TIMEOUT_S) as answer:
            return json.load(answer)

    def put(self, key: str, value: str = "x", lease: str = "0") -> int:
        return int(self.call("kv/put", key=text(key), value=text(value), lease=lease)["header"]["revision"])

    def txn(self, *keys: str, value: str = "x") -> None:
        puts = [{"request_put": {"key": text(key), "value": text(value)}} for key in keys]
        self.call("kv/txn", success=puts)

    def delete(self, prefix: str) -> None:
        self.call("kv/deleterange", **interval(prefix))

    def compact(self) -> None:
        self.call("kv/compaction", revision=self.call("kv/range", key=text("x"))["header"]["revision"])

    def pairs(self, prefix: str = "") -> dict[str, dict[str, Any]]:
        found = self.call("kv/range", **interval(prefix)).get("kvs", [])
        return {key: pair for pair in found if not (key := b64decode(pair["key"]).decode()).startswith("coord/mirror/")}

    def values(self, prefix: str = "") -> dict[str, str]:
        return {key: b64decode(pair.get("value", "")).decode() for key, pair in self.pairs(prefix).items()}


Two = tuple[Side, Side]


def emptied(two: Two) -> Two:
    """Delete all keys of two clusters, and with them the checkpoints of mirrors."""
    for side in two:
        side.delete("")
    return two


def command(source: Side, target: Side, *flags: str) -> list[str]:
    return [
        sys.executable,
        "-m",
        "coord",
        "mirror",
        source.cluster.endpoints,
        target.cluster.endpoints,
        "--interval=0s",
        *flags,
    ]


def run(source: Side, target: Side, *flags: str) -> subprocess.CompletedProcess[str]:
    """Run a mirror that ends by itself."""
    line = command(source, target, *flags)
    return subprocess.run(line, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)


@contextmanager
def mirror(source: Side, target: Side, *flags: str, stderr: TextIO | None = None) -> Iterator[subprocess.Popen[str]]:
    """Run a mirror, and kill it at the end."""
    process = subprocess.Popen(command(source, target, *flags), stdout=subprocess.PIPE, stderr=stderr, text=True)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def wait_equal(source: Side, target: Side, prefix: str = "") -> None:
    until(lambda: source.values(prefix) == target.values(prefix), TIMEOUT_S, "equal keys")


@contextmanager
def sides(directory: Path, *kinds: str, size: int = 1, flags: tuple[str, ...] = ()) -> Iterator[list[Side]]:
    """Start clusters, each of "coord" or "etcd"."""
    clusters = []
    try:
        for number, kind in enumerate(kinds):
            place = directory / f"{number}"
            place.mkdir()
            clusters.append((EtcdCluster if kind == "etcd" else ProcessCluster)(place, size, flags))
            clusters[-1].start()
        yield [Side(cluster) for cluster in clusters]
    finally:
        for cluster in clusters:
            cluster.cleanup()
