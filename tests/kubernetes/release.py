"""The release `coord` in the namespace `coord`, with a team `shop` in the namespace `shop`."""

from __future__ import annotations

import json
import re
from contextlib import AbstractContextManager
from typing import Any
from urllib.request import urlopen

from . import manual, pods, stranger
from .shell import WAIT_S, attempt, get, sh, until

KUBECTL = "kubectl -n coord"
UPGRADE = "helm upgrade coord configs/chart -n coord --reuse-values"


def start_anew() -> None:
    pods.new_namespace("shop")
    pods.new_namespace("coord")


def install(flags: str = "") -> None:
    manual.run(f"helm install coord configs/chart -n coord -f values.yaml {flags}")


def upgrade(flags: str) -> None:
    sh(f"{UPGRADE} {flags}")


def members() -> list[str]:
    return names(size())


def names(size: int) -> list[str]:
    return [f"coord-{number}" for number in range(size)]


def host_name(pod: str) -> str:
    return f"{pod}.coord-peers.coord.svc.cluster.local."


def as_root(words: str, pod: str = "coord-0") -> str:
    return sh(f"{KUBECTL} exec {pod} -- coord {words} --dial-timeout=30s --command-timeout=30s")


def member_pods() -> dict[str, Any]:
    found = {pod["metadata"]["name"]: pod for pod in get("-n coord pods")["items"]}
    return {name: pod for name, pod in found.items() if re.fullmatch(r"coord-\d+", name)}


def is_ready(pod: Any) -> bool:
    conditions = {one["type"]: one["status"] for one in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def size() -> int:
    return int(json.loads(sh("helm get values coord -n coord --all -o json"))["size"])


def check_members(timeout_s: float = WAIT_S, count: int = 0) -> None:
    """Wait until there is a ready pod for each member of the value `size`, and no other. Those must be the voters."""
    wanted = names(count or size())
    sh(f"{KUBECTL} rollout status statefulset/coord --timeout={timeout_s}s")
    states = dict.fromkeys(wanted, True)
    until(lambda: {name: is_ready(pod) for name, pod in member_pods().items()} == states, "all are ready", timeout_s)
    until(lambda: voters() == wanted, "each pod is a voter", timeout_s)
    assert len(_member_list()) == len(wanted)


def voters() -> list[str]:
    return sorted(member.get("name", "") for member in _member_list() if not member.get("isLearner"))


def _member_list() -> list[Any]:
    return json.loads(as_root("member list -w json"))["members"]


def users() -> list[str]:
    return as_root("user list").split()


def logs_of_jobs() -> str:
    return attempt(f"{KUBECTL} logs -l app.kubernetes.io/name=coord-setup")[1]


def metrics(pod: str) -> str:
    with urlopen(f"http://{host_name(pod)}:7381/metrics", timeout=30) as page:
        return page.read().decode()


def check() -> None:
    """The cluster is whole, and the team's program has lost neither its lock nor a write."""
    check_members()
    pods.check_program("shop")


def leader() -> str:
    def leads(pod: str) -> bool:
        return "\ncoord_server_is_leader 1" in metrics(pod)

    return until(lambda: next(filter(leads, member_pods()), None), "a member leads")


def advice(pod: str, words: str, *, old_log: str = "") -> str:
    """Wait until a pod logs a command that has these words, and return that."""

    def commands() -> list[str]:
        return re.findall(f"'((?:kubectl|helm) [^']*{words}[^']*)'", pods.log_of("coord", pod).removeprefix(old_log))

    return until(commands, f"{pod} advises {words}")[-1]


def stranger_at_members() -> AbstractContextManager[None]:
    return stranger.trying([host_name(pod) for pod in names(3)])


def written() -> list[str]:
    """Return the keys that the team's programs have written."""
    keys = as_root("get shop/written/ --prefix --keys-only").split()
    assert keys
    return keys


def stop_program() -> None:
    sh("kubectl -n shop delete pod program --ignore-not-found")


def start_program() -> None:
    pods.start_program("shop", "coord-shop")


def secret(namespace: str, name: str) -> dict[str, str]:
    return get(f"-n {namespace} secret {name}")["data"]
