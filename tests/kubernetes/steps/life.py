"""The life of one release. From `team` on, a program holds a lock and writes, and must lose neither."""

from __future__ import annotations

import json
import time

import yaml

from tests.kubernetes import manual, pods, release
from tests.kubernetes.images import NEXT_IMAGE
from tests.kubernetes.release import KUBECTL
from tests.kubernetes.shell import delete, get, refused, sh, until
from tests.kubernetes.staging.hosts import ZONES


def install() -> None:
    """Install the chart.

    The image is the only value. The members are in three zones. A client without credentials tries each pod from before
    its start, and never reads or writes.
    """
    release.start_anew()
    with release.stranger_at_members():
        manual.run(*manual.blocks("Run coord on Kubernetes"))
        release.check_members()
    assert "true" in release.as_root("auth status")
    zones = sorted(ZONES[pod["spec"]["nodeName"]] for pod in release.member_pods().values())
    assert zones == ["a", "b", "c"], f"the members are in the zones {zones}"


def team() -> None:
    """Add a team by a new value. No member restarts for it.

    A program in another namespace uses its Secret unchanged. It cannot write outside its prefix, or reach the members'
    port. The Jobs' account can neither read nor change another Secret.
    """
    before = _containers()
    manual.run(manual.blocks("Give a team access")[0].replace("kubectl create namespace shop", ""))
    release.start_program()
    assert _containers() == before
    assert release.written()
    assert "permission denied" in refused("kubectl -n shop exec program -- coord put --namespace= other/key value")
    _check_rights_of_jobs()
    _check_network_policy()


def _containers() -> dict[str, tuple[str, int]]:
    return {
        name: (pod["metadata"]["uid"], pod["status"]["containerStatuses"][0]["restartCount"])
        for name, pod in release.member_pods().items()
    }


def _check_rights_of_jobs() -> None:
    """The account of the Jobs exists only while they run, so this makes it again."""
    assert "not found" in refused(f"{KUBECTL} get serviceaccount coord-setup")
    rights = yaml.safe_dump_all(
        one
        for one in yaml.safe_load_all(sh("helm get hooks coord -n coord"))
        if "hook-succeeded" in one["metadata"]["annotations"]["helm.sh/hook-delete-policy"]
    )
    sh("kubectl create -f -", rights)
    for namespace, own in (("coord", "coord-ca"), ("shop", "coord-shop")):
        sh(f"kubectl -n {namespace} create secret generic other --from-literal=key=value")
        as_job = f"kubectl -n {namespace} --as=system:serviceaccount:coord:coord-setup"
        sh(f"{as_job} get secret {own}")
        for words in ("get secret other", "get secrets", "patch secret other -p {}", f"delete secret {own}"):
            assert "forbidden" in refused(f"{as_job} {words}")
        assert "forbidden" in refused(f"kubectl -n {namespace} get secret {own} -o json | {as_job} replace -f -")
        sh(f"kubectl -n {namespace} delete secret other")
    assert "forbidden" in refused(f"{KUBECTL} --as=system:serviceaccount:coord:coord-setup label secret coord-ca a=b")
    for words in ("get secret coord-ca", "get pods", "delete pod coord-0", "delete statefulset coord"):
        assert "forbidden" in refused(f"{KUBECTL} --as=system:serviceaccount:coord:coord-member {words}")
    sh("kubectl delete -f -", rights)


def _check_network_policy() -> None:
    connect = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 5)"
    call = f"kubectl -n shop exec program -- python -c '{connect}' {release.host_name('coord-0')}"
    sh(f"{call} 7379")
    assert "timed out" in refused(f"{call} 7380"), "other pods reach the port of the members"


def sizes() -> None:
    """Change the size of the cluster. The second growth finds the volumes of removed members.

    The size goes 3 → 5 → 3 → 5, without a restart of the first three.
    """
    before = _containers()
    for size in (5, 3, 5):
        release.upgrade(f"--set size={size}")
        release.check()
        assert len({pod["spec"]["nodeName"] for pod in release.member_pods().values()}) == size
        assert _containers().items() >= before.items(), "a member has restarted"


def scale() -> None:
    """Scale the StatefulSet by hand.

    `kubectl scale` to 3 and to 6 changes none of five members. The command in the pods' logs undoes it. Then `size`
    goes to 3.
    """
    release.upgrade("--set size=5")
    for replicas, pod in ((3, "coord-0"), (6, "coord-5")):
        old_log = pods.log_of("coord", pod)
        sh(f"{KUBECTL} scale statefulset/coord --replicas={replicas}")
        undo = release.advice(pod, "--replicas=5", old_log=old_log)
        assert len(json.loads(release.as_root("member list -w json"))["members"]) == 5
        assert replicas < 5 or not release.is_ready(release.member_pods()[pod])
        pods.check_program("shop")
        sh(undo)
        release.check()
    release.upgrade("--set size=3")
    release.check()


def upgrade() -> None:
    """Give all members a new image."""
    release.upgrade(f"--set image={NEXT_IMAGE}")
    release.check()
    assert release.as_root("endpoint status --cluster").count("+next") == release.size()


def drain() -> None:
    """Drain hosts.

    The leader's host is drained. The PodDisruptionBudget blocks a second drain.
    """
    hosts = {name: pod["spec"]["nodeName"] for name, pod in release.member_pods().items()}
    first = hosts.pop(release.leader())
    sh(f"kubectl cordon --selector=staged; kubectl drain {first} --timeout=2m")
    assert "disruption budget" in refused(f"kubectl drain {min(hosts.values())} --timeout=15s")
    pods.check_program("shop")
    # If a host with a member came back first, the pod would go there, and the next step would lose two members.
    sh(f"kubectl uncordon {min(ZONES.keys() - {first, *hosts.values()})}")
    release.check()
    sh("kubectl uncordon --selector=staged")


def lost_host() -> None:
    """Lose hosts, so that the program loses each of its connections, whichever members the Service has chosen.

    Each member in turn leads, and its host falls silent for 20 s while it stays in the Service. The last host never
    returns, and its Node and claims are deleted.
    """
    *returning, last = release.members()
    for pod in returning:
        sh(f"kubectl label node {_cut_off(pod)} cut-off-")
        release.check()
    host = _cut_off(last)
    until(lambda: not _is_in_service(last), "Kubernetes notices the lost host")
    sh(f"kubectl delete node {host}")
    delete(KUBECTL, f"pvc/data-{last} pvc/backups-{last} pod/{last}")
    release.check()


def _cut_off(pod: str) -> str:
    """Return the pod's host, once that has been silent for longer than a lock's TTL."""
    host = release.member_pods()[pod]["spec"]["nodeName"]
    release.as_root(f"move-leader {pod}")
    assert release.leader() == pod
    sh(f"kubectl label node {host} cut-off=true")
    time.sleep(20)
    assert _is_in_service(pod)
    pods.check_program("shop")
    return host


def _is_in_service(pod: str) -> bool:
    (one,) = get("-n coord endpointslices -l kubernetes.io/service-name=coord")["items"]
    return any(end["conditions"]["ready"] for end in one["endpoints"] if end["targetRef"]["name"] == pod)


def lost_volume() -> None:
    """Lose volumes. The first pod has no special part: it rejoins, and its vote counts when the next one goes.

    Two members lose their data, one after the other.
    """
    for pod in ("coord-0", "coord-1"):
        delete(KUBECTL, f"pvc/data-{pod} pod/{pod}")
        release.check()
