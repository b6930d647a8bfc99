"""Stands in for a network plugin: a routed link for each pod, and a filter for NetworkPolicies and lost hosts."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from ipaddress import IPv4Network
from itertools import count
from typing import Any

from tests.kubernetes.shell import sh

from .objects import Objects

PODS = IPv4Network("10.244.0.0/16")
GATEWAY = str(PODS[1])
"""The API server, DNS and the steps are here. Like a pod's own host, they pass each NetworkPolicy."""
_NUMBERS = count(10)


def create() -> None:
    sh(f"""ip link set lo up; echo 1 > /proc/sys/net/ipv4/ip_forward
        ip link add nowhere up type bridge; ip address add {GATEWAY}/16 dev nowhere
        ip route add 10.96.0.0/24 dev nowhere""")


def resolv_conf(namespace: str) -> str:
    domains = f"{namespace}.svc.cluster.local svc.cluster.local cluster.local"
    return f"nameserver {GATEWAY}\nsearch {domains}\noptions ndots:5\n"


@contextmanager
def linked() -> Iterator[str]:
    """Make a network namespace that is named after its address, which no pod has had before."""
    number = next(_NUMBERS)
    address = str(PODS[number])
    sh(f"""ip netns add {address}; ip link add pod{number} up type veth peer name eth0 netns {address}
        ip route add {address} dev pod{number}; ip -n {address} -batch -""",
       f"link set lo up\naddress add {address}/32 dev eth0\nlink set eth0 up\n"
       f"route add default via {GATEWAY} dev eth0 onlink\n")  # fmt: skip
    yield address
    sh(f"ip link delete pod{number}; ip netns delete {address}")


def rules(objects: Objects) -> str:
    """Return the filter for nft."""
    pods = [pod for pod in objects["pods"] if "podIP" in pod["status"]]
    cut = [pod["status"]["podIP"] for pod in pods if objects.is_cut_off(pod["spec"]["nodeName"])]
    lines = [f"ip {end} {address} drop" for address in cut for end in ("saddr", "daddr")]
    lines.append("ct state established,related accept")
    closed = []
    for policy in objects["networkpolicies"]:
        assert policy["spec"]["policyTypes"] == ["Ingress"], "only rules for ingress are staged"
        home = policy["metadata"]["namespace"]
        for pod in _chosen(objects, pods, {"podSelector": policy["spec"]["podSelector"]}, home):
            target = f"ip daddr {pod['status']['podIP']}"
            closed.append(f"{target} drop")
            for rule in policy["spec"].get("ingress", []):
                peers = [one for peer in rule.get("from", []) for one in _chosen(objects, pods, peer, home)]
                sources = [f"ip saddr {one['status']['podIP']}" for one in peers] if rule.get("from") else [""]
                ports = [f"tcp dport {port_of(pod, one['port'])}" for one in rule.get("ports", [])] or [""]
                lines += [f"{target} {source} {port} accept" for source in sources for port in ports]
    chain = "\n".join(["type filter hook forward priority 0", *lines, *closed])
    return f"table ip staging\nflush table ip staging\ntable ip staging {{\nchain passing {{\n{chain}\n}}\n}}\n"


def port_of(pod: Any, port: int | str) -> int:
    """Return the number of a port, or 0 if the pod has none of that name."""
    named = {one.get("name"): one["containerPort"] for one in pod["spec"]["containers"][0].get("ports", [])}
    return port if isinstance(port, int) else named.get(port, 0)


def _chosen(objects: Objects, pods: list[Any], peer: Any, home: str) -> Iterator[Any]:
    assert "ipBlock" not in peer, "blocks of addresses are not staged"
    namespaces = peer.get("namespaceSelector", {"matchLabels": {"kubernetes.io/metadata.name": home}})
    for pod in pods:
        namespace = objects.named("namespaces", pod["metadata"]["namespace"])
        if namespace and _matches(namespaces, namespace) and _matches(peer.get("podSelector", {}), pod):
            yield pod


def _matches(selector: Any, one: Any) -> bool:
    labels = one["metadata"].get("labels", {})
    wanted = [(key, [value]) for key, value in selector.get("matchLabels", {}).items()]
    for expression in selector.get("matchExpressions", []):
        assert expression["operator"] == "In", "only the operator In is staged"
        wanted.append((expression["key"], expression["values"]))
    return all(labels.get(key) in values for key, values in wanted)
