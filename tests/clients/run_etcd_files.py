"""Moves by files: from a real etcd to coord, and back to a real etcd. All of it comes along, with each way of writing
such a file."""

from __future__ import annotations

import json
import os
import sys
import tempfile
from pathlib import Path
from typing import Any

from bench.launcher import START_TIMEOUT_S, until
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

from . import run_etcdctl
from .etcd import etcd_node
from .tools import Fault, run

ROOT = "--user=root:top"
ALICE = "--user=alice:secret"
FILL = (
    "put app/color red", "put app/color green", "put gone 1", "del gone", "put other 1",
    "lease grant 600", "role add app", "role grant-permission app readwrite --prefix app/",
    "user add root:top", "user grant-role root root", "user add alice:secret", "user grant-role alice app",
    "compaction 4", "put app/after 1",
)  # fmt: skip
MANY = 3000
"""Keys that fill several levels of pages."""
LEFT = ["app/after", "app/color", "app/next", "leased", "other"]


class Tools:
    """The programs of one release of etcd. `restore` is the one that makes data directories from files."""

    def __init__(self, etcdctl: str, restore: str, etcd: str) -> None:
        self.etcdctl = etcdctl
        self.restore = restore
        self.etcd = etcd

    def ask(self, node: NodeProcess, words: str, *more: str) -> str:
        """Run `etcdctl`, and return its output."""
        command = (self.etcdctl, f"--endpoints={node.endpoint}", "--command-timeout=60s", *words.split(), *more)
        return run(*command)


def check_installed(cluster: ProcessCluster) -> None:
    move(Tools("etcdctl", "etcdctl", "etcd"), cluster)


def check_newest(cluster: ProcessCluster) -> None:
    place = run_etcdctl.build()
    move(Tools(str(place / "etcdctl"), str(place / "etcdutl"), str(place / "server")), cluster)


def move(tools: Tools, cluster: ProcessCluster) -> None:
    """Fill an etcd, and follow its data through coord to another one."""
    with tempfile.TemporaryDirectory() as directory:
        nodes: list[NodeProcess] = []
        try:
            old = started(etcd_node(place(directory, "old"), tools.etcd), nodes)
            fill(tools, old)
            expected = state(tools, old)
            file = Path(directory) / "old.snapshot"
            tools.ask(old, f"snapshot save {file}", ROOT)
            on_coord("import", str(file), "--insecure", f"--endpoints={cluster.endpoints}")
            on_coord("auth", "enable", f"--endpoints={cluster.endpoints}")
            imported = state(tools, cluster["n2"])
            compare("a running coord", without_revisions(expected), without_revisions(imported))
            coord = NodeProcess(place(directory, "coord"))
            print(on_coord("snapshot", "restore", str(file), *founded(coord)), flush=True)
            compare("coord", expected, state(tools, started(coord, nodes)))
            saved = Path(directory) / "saved.snapshot"
            exported = Path(directory) / "exported.snapshot"
            tools.ask(coord, f"snapshot save {saved}", ROOT)
            print(on_coord("export", f"--etcd={exported}", f"--endpoints={coord.endpoint}", ROOT), flush=True)
            for way in (saved, exported):
                new = etcd_node(place(directory, way.stem), tools.etcd)
                run(tools.restore, "snapshot", "restore", str(way), *founded(new))
                compare(f"etcd, from {way.name}", expected, state(tools, started(new, nodes)))
                tools.ask(new, "put app/next 1", ALICE)
                shrink(tools, new)
        finally:
            for node in nodes:
                node.cleanup()


def shrink(tools: Tools, node: NodeProcess) -> None:
    """Delete and compact, so that etcd has to change the pages of the file."""
    for words in ("put app/after 2", "put leased 2", "del --prefix many/"):
        revision = json.loads(tools.ask(node, f"{words} -w json", ROOT))["header"]["revision"]
        tools.ask(node, f"compaction {revision} --physical", ROOT)
    if (left := tools.ask(node, "get --prefix --keys-only", "", ROOT).split()) != LEFT:
        raise Fault(f"after deletes and compactions, etcd has {left}")


def place(directory: str, name: str) -> Path:
    path = Path(directory) / name
    path.mkdir()
    return path


def started(node: NodeProcess, nodes: list[NodeProcess]) -> NodeProcess:
    nodes.append(node)
    node.spawn()
    until(lambda: node.http("/health")[0] == 200, START_TIMEOUT_S, f"it serves, see {node.log_path}")
    return node


def founded(node: NodeProcess) -> list[str]:
    """Return the options of a restore for a cluster of this node alone."""
    urls = f"--initial-advertise-peer-urls={node.peer_url}"
    return [f"--data-dir={node.data}", f"--name={node.name}", f"--initial-cluster={node.name}={node.peer_url}", urls]


def on_coord(*words: str) -> str:
    return run(sys.executable, "-m", "coord", *words, environ=os.environ)


def fill(tools: Tools, node: NodeProcess) -> None:
    for words in FILL:
        printed = tools.ask(node, words)
        if words.startswith("lease"):
            tools.ask(node, f"put leased 1 --lease={printed.split()[1]}")
    for start in range(0, MANY, 100):
        puts = "".join(f"put many/{number:05} {'x' * (number % 200 + 1)}\n" for number in range(start, start + 100))
        script = f"printf '\\n%s\\n\\n' \"$PUTS\" | {tools.etcdctl} --endpoints={node.endpoint} txn"
        run("sh", "-c", script, environ={"PUTS": puts})
    tools.ask(node, "auth enable")


def state(tools: Tools, node: NodeProcess) -> dict[str, Any]:
    """Return all that clients can see."""
    pairs = json.loads(tools.ask(node, "get --prefix -w json", "", ROOT))["kvs"]
    leases = json.loads(tools.ask(node, "lease list -w json", ROOT))["leases"]
    facts: dict[str, Any] = {"pairs": {pair.pop("key"): pair for pair in pairs}, "leases": leases}
    for words in ("user list", "role list", "user get alice", "role get app", "auth status"):
        facts[words] = tools.ask(node, words, ROOT).partition("AuthRevision")[0]
    facts["alice"] = tools.ask(node, "get app/color", ALICE)
    for words in ("get other", "get app/color --user=alice:wrong"):
        try:
            facts[words] = tools.ask(node, words, *([] if "--user" in words else [ALICE]))
        except Fault as fault:
            facts[words] = next(word for word in ("permission denied", "authentication failed") if word in str(fault))
    return facts


def without_revisions(state: dict[str, Any]) -> dict[str, Any]:
    """Return the state as another cluster can have it, which counts its own changes."""
    return {**state, "pairs": {key: (pair.get("value"), pair.get("lease")) for key, pair in state["pairs"].items()}}


def compare(name: str, expected: dict[str, Any], found: dict[str, Any]) -> None:
    """Raise a `Fault` that names the differences from the first etcd."""
    others = [what for what in expected if expected[what] != found[what]]
    if others:
        output = "\n".join(f"{what}: {found[what]!r:.2000}, not {expected[what]!r:.2000}" for what in others)
        raise Fault(f"{name} has other {', '.join(others)}\n{output}")
