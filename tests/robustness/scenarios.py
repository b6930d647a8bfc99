"""The faults of `make robustness`. Each function causes one, ends it, and returns the evidence that it happened.

If the evidence does not come, the function fails. None of them may write a key, because the validator must know every
write.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Callable
from pathlib import Path

from attrs import frozen

from bench.launcher import until
from coord.client.responses import StatusResponse
from tests.integration.faults import CUT, SILENT
from tests.integration.nodes.test_membership import add, members, remove
from tests.integration.processes import ProcessCluster

from . import short_log

TIMEOUT_S = 60.0
ENTRIES_MISSED = 10 * short_log.KEPT_ENTRIES
"""The others commit so many entries while a member is away."""


def status(cluster: ProcessCluster, name: str) -> StatusResponse:
    return until(lambda: cluster.status(name), TIMEOUT_S, f"the status of {name}")


def wait_for_entries(cluster: ProcessCluster, name: str) -> None:
    """Let the traffic go on, so that the member that is away has much to catch up on, and old data to serve wrongly."""
    wanted = status(cluster, name).raft_applied_index + ENTRIES_MISSED
    until(lambda: status(cluster, name).raft_applied_index >= wanted, TIMEOUT_S, f"{name} applies writes", each_s=0.2)


def wait_for_successor(cluster: ProcessCluster, old_term: int, *, besides: str = "") -> str:
    """Wait until a member leads in a later term and has committed writes, and say so."""
    leader = cluster.leader(TIMEOUT_S, besides=besides)
    term = status(cluster, leader).raft_term
    assert term > old_term, f"{leader} still leads in term {term}"
    wait_for_entries(cluster, leader)
    return f"{leader} took over in term {term}"


def leader_and_term(cluster: ProcessCluster) -> tuple[str, int]:
    leader = cluster.leader(TIMEOUT_S)
    return leader, status(cluster, leader).raft_term


def kill(cluster: ProcessCluster, *names: str) -> None:
    # Signal all before waiting for any, or the last would have time to react to the death of the first.
    for name in names:
        cluster[name].send(signal.SIGKILL)
    for name in names:
        assert cluster[name].process.wait(TIMEOUT_S) == -signal.SIGKILL, f"{name} had ended by itself"


def kill_leader(cluster: ProcessCluster) -> str:
    leader, term = leader_and_term(cluster)
    kill(cluster, leader)
    evidence = wait_for_successor(cluster, term, besides=leader)
    cluster[leader].start()
    return f"{leader} was killed in term {term}, and {evidence}"


def pause_leader(cluster: ProcessCluster) -> str:
    leader, term = leader_and_term(cluster)
    cluster.pause(leader)
    evidence = wait_for_successor(cluster, term, besides=leader)
    cluster.resume(leader)
    return f"{leader} was paused in term {term}, and {evidence}"


def kill_all(cluster: ProcessCluster) -> str:
    _, term = leader_and_term(cluster)
    kill(cluster, *cluster.nodes)
    cluster.start()
    return f"all were killed in term {term}, and {wait_for_successor(cluster, term)}"


def isolate_leader(cluster: ProcessCluster) -> str:
    """The links fall silent, so the leader goes on believing that it leads, while its clients still reach it."""
    leader, term = leader_and_term(cluster)
    cluster.proxies.isolate(leader, SILENT)
    assert cluster.proxies.faults_on_live_links, f"{leader} had no link through the proxies"
    evidence = wait_for_successor(cluster, term, besides=leader)
    cluster.proxies.heal()
    return f"{leader} was isolated in term {term}, and {evidence}"


def catch_up_by_snapshot(cluster: ProcessCluster) -> str:
    """The follower keeps running, so the snapshot replaces the data under its open watches."""
    name = cluster.followers()[0]
    cluster.proxies.isolate(name, CUT)
    # The leader drops entries only when it flushes its store. The second wait gives it time for that.
    for _ in range(2):
        wait_for_entries(cluster, cluster.leader(TIMEOUT_S, besides=name))
    last_line = cluster[name].log()[-1]
    cluster.proxies.heal()
    installed = cluster[name].wait_for_event("snapshot.state.installed", TIMEOUT_S, last_line["seq"])
    return f"{name} installed a snapshot of entry {installed['index']}"


def replace_member(cluster: ProcessCluster) -> str:
    """The new member takes over the leader's client port, because the traffic keeps its endpoints."""
    leader = cluster.leader(TIMEOUT_S)
    old = cluster[leader]
    old_id = members(cluster)[leader].id
    remove(cluster, leader)
    add(cluster, "n4", old.client_port)
    now = members(cluster)
    assert now.keys() == cluster.nodes.keys(), now
    assert old_id not in {member.id for member in now.values()}, now
    return f"the leader {leader} was removed, and n4 votes in its place"


@frozen
class Scenario:
    """A fault, and what its cluster needs."""

    cause: Callable[[ProcessCluster], str]
    has_proxies: bool = False
    has_short_log: bool = False

    def cluster(self, directory: Path, *flags: str) -> ProcessCluster:
        """Return three nodes that do not run yet."""
        cluster = ProcessCluster(directory, 3, flags, self.has_proxies)
        if self.has_short_log:
            for node in cluster.nodes.values():
                node.program = (sys.executable, short_log.__file__, *node.program[node.program.index("serve") :])
        return cluster


SCENARIOS = {
    "killed-leader": Scenario(kill_leader),
    "paused-leader": Scenario(pause_leader),
    "all-killed": Scenario(kill_all),
    "isolated-leader": Scenario(isolate_leader, has_proxies=True),
    "snapshot": Scenario(catch_up_by_snapshot, has_proxies=True, has_short_log=True),
    "replaced-member": Scenario(replace_member),
}
