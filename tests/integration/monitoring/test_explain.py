"""Real processes meet each kind of fault, and `coord explain` names it. A loaded machine may add other incidents."""

from __future__ import annotations

import io
import json
import re
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout, suppress
from itertools import cycle
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import cbor2
import pytest
from websockets.sync.client import connect

import coord
from bench.launcher import until
from coord.cli.main import main
from coord.errors import CoordError
from coord.explain.event import show_time
from tests.integration.certificates import Files
from tests.integration.cluster import NodeProcess
from tests.integration.conftest import MakeCluster
from tests.integration.faults import SILENT
from tests.integration.nodes.test_identity import back_up, roll_back
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

HAS_RELAYS = True
WAIT_S = 60.0


def explain(*words: object) -> list[dict[str, Any]]:
    with redirect_stdout(io.TextIOWrapper(io.BytesIO())) as out:
        assert main(["explain", "-w", "json", *map(str, words)]) == 0
    incidents: list[dict[str, Any]] = json.loads(out.buffer.getvalue())["incidents"]
    return incidents


def expect(
    source: object,
    kind: str,
    node: str | None,
    since_s: float = 0,
    go_on: Callable[[], object] = int,
    wait_s: float = WAIT_S,
) -> str:
    """Wait until the command finds the incident, and return its summary. `go_on` keeps the fault alive."""
    deadline = time.monotonic() + wait_s
    while True:
        go_on()
        found = explain(source, f"--since={show_time(since_s)}")
        for incident in found:
            if (incident["kind"], incident["node"]) == (kind, node):
                return str(incident["summary"])
        assert time.monotonic() < deadline, [(one["kind"], one["node"], one["summary"]) for one in found]
        time.sleep(0.2)


@pytest.fixture
def calm(shared: ProcessCluster) -> ProcessCluster:
    """The shared cluster, when all its links work again."""
    shared.check_agreement()
    return shared


def test_a_killed_leader_and_then_no_quorum(calm: ProcessCluster) -> None:
    leader = calm.leader()
    since_s = time.time()
    calm[leader].kill()
    second = calm.leader()
    # A process that dies with unread data resets its link. That does not show how the process ended.
    reset = b'"direction":"in","end":"broken","reason":"Connection reset'
    kind = "unknown" if all(reset in node.log_path.read_bytes() for node in calm.running) else "member_died"
    assert f"{second} took over" in expect(calm.directory, kind, leader, since_s)
    calm[second].kill()
    (last,) = calm.running
    lost = last.wait_for_event("peer.link.lost", name=second, direction="in")
    last.wait_for_event("cluster.leader.missing", after_seq=lost["seq"])
    # Two resets are also what a firewall shows, and behind it the other two could have a quorum.
    is_proven = last.log_path.read_bytes().count(reset) < 2
    if is_proven:
        expect(calm.directory, "quorum_lost", None, since_s)

    # The last node has no quorum, and still tells it.
    command = [sys.executable, "-m", "coord", "explain", f"--endpoints={last.endpoint}"]
    said = subprocess.run(command, capture_output=True, text=True, check=True, timeout=WAIT_S).stdout
    assert f"{second} took over from {leader}" in said
    assert (f"Without {' and '.join(sorted((leader, second)))}, too few" if is_proven else "No quorum") in said
    assert not re.search(r"The log of \S+ is missing ", said)
    assert all(f"Could not fetch the events of {name}:" in said for name in (leader, second))


def test_one_endpoint_leads_to_all_members(calm: ProcessCluster, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["explain", f"--endpoints={calm['n1'].endpoint}", "--dial-timeout=60s"]) == 0
    said = capsys.readouterr().out
    assert "Could not fetch" not in said
    assert "There is no log of" not in said


def test_the_last_holders_are_printed(calm: ProcessCluster, capsys: pytest.CaptureFixture[str]) -> None:
    endpoint = calm["n1"].endpoint
    with coord.connect_sync(endpoint, name="backup", timeout=WAIT_S) as client:
        client.put(f"past/{(lease := client.lease_grant(900).id):x}", b"", lease=lease)
    assert main(["locks", "break", "past", "--yes", f"--endpoints={endpoint}", "--dial-timeout=60s"]) == 0
    assert main(["explain", "--lock=past", f"--endpoints={endpoint}", "--dial-timeout=60s"]) == 0
    assert f": backup at 127.0.0.1 (past/{lease:x}). Broken by " in capsys.readouterr().out


@pytest.mark.nightly
def test_a_member_that_is_restarted(calm: ProcessCluster, capsys: pytest.CaptureFixture[str]) -> None:
    name = calm.followers()[0]
    since_s = time.time()
    calm[name].terminate()
    calm.start()
    expect(calm.directory, "member_restarted", name, since_s)
    assert main(["explain", f"--endpoints={calm[name].endpoint}", "--dial-timeout=60s"]) == 0
    assert f"{name} was shut down cleanly" in capsys.readouterr().out


@pytest.mark.nightly
def test_all_members_die_at_once_and_remember_it(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(3)
    cluster.start()
    cluster.check_agreement()
    nodes = list(cluster.nodes.values())
    files = [node.data / "events" for node in nodes]
    until(lambda: all(b"cluster.version.changed" in file.read_bytes() for file in files), WAIT_S, "the saved events")
    assert {file.stat().st_mode & 0o777 for file in files} == {0o600}
    # S44: until its first sync, a new member cannot know whether it must ask for a login.
    until(lambda: not (nodes[0].data / "replaying").exists(), WAIT_S, "the first sync")
    for name in cluster.nodes:
        cluster.pause(name)  # so that none sees another die
    for node in nodes:
        node.kill()
    time.sleep(2)
    nodes[0].spawn()
    nodes[0].wait_for_event("cluster.leader.missing")
    live = f"--endpoints={nodes[0].endpoint}"
    for source in (cluster.directory, live):
        assert "The quorum is still lost." in expect(source, "quorum_lost", None, time.time())
    cluster.start()
    cluster.check_agreement()
    assert "All voters were down at once. The cluster had no leader for at most" in expect(live, "quorum_lost", None)
    assert all("It was back within" in expect(live, "member_died", name) for name in cluster.nodes)


@pytest.mark.nightly
def test_a_paused_leader(calm: ProcessCluster) -> None:
    leader = calm.leader()
    since_s = time.time()
    calm.pause(leader)
    calm.leader(besides=leader)
    time.sleep(1)  # the election can be over before the pause is worth a line
    calm.resume(leader)
    expect(calm.directory, "member_paused", leader, since_s)


def expect_of_links(cluster: ProcessCluster, kind: str, cut: Callable[[], str]) -> None:
    """`cut` returns its victim. Any other fault at that moment takes the blame for silent links, so try again then."""

    def is_over() -> bool:
        recent = explain(cluster.directory, f"--since={show_time(time.time() - 2)}")
        return all(one["kind"] in ("slow_disk", "overload", "warning", "error") for one in recent)

    def attempt(wait_s: float) -> None:
        cluster.proxies.heal()
        until(is_over, wait_s, "the end of earlier incidents")
        since_s = time.time()
        expect(cluster.directory, kind, cut(), since_s, wait_s=wait_s)

    for _ in range(3):
        with suppress(AssertionError):
            return attempt(15)
    return attempt(WAIT_S)


@pytest.mark.nightly
def test_a_leader_that_is_cut_off(calm: ProcessCluster) -> None:
    def cut() -> str:
        calm.proxies.isolate(leader := calm.leader(), SILENT)
        return leader

    expect_of_links(calm, "partition", cut)


@pytest.mark.nightly
def test_a_member_that_nobody_hears(calm: ProcessCluster) -> None:
    def cut() -> str:
        name = calm.followers()[0]
        for other in calm.nodes.keys() - {name}:
            calm.proxies.set_link_fault(name, other, SILENT)
        return name

    expect_of_links(calm, "one_way_link", cut)


@pytest.mark.nightly
def test_a_disk_that_was_rolled_back(calm: ProcessCluster, tmp_path: Path) -> None:
    name = calm.followers()[0]
    since_s = time.time()
    back_up(calm[name], tmp_path / "backup")
    calm.check_agreement()
    roll_back(calm[name], tmp_path / "backup")
    calm.start()
    expect(calm.directory, "disk_rollback", name, since_s)


@pytest.mark.nightly
def test_a_slow_disk_and_then_a_full_one(node: NodeProcess) -> None:
    node.wrapper = (sys.executable, str(Path(__file__).parents[1] / "faulty_disk.py"), str(node.directory))
    node.start()
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        client.put("a", b"1")
        (node.directory / "slow").touch()
        client.put("a", b"2")
        (node.directory / "slow").rename(node.directory / "full")
        node.note("fill disk")
        expect(node.log_path, "slow_disk", "n1")
        with suppress(CoordError):
            client.put("a", b"3", timeout=1)
        expect(node.log_path, "disk_full", "n1")


def test_a_full_quota(node: NodeProcess) -> None:
    node.start(f"--quota-backend-bytes={2**22}")
    with coord.connect_sync(node.endpoint) as client:

        def fill() -> None:
            with suppress(CoordError):
                client.put("large", bytes(2**20))

        expect(node.log_path, "quota_full", None, go_on=fill)


def test_a_lock_whose_holder_is_gone(node: NodeProcess) -> None:
    node.start()
    with coord.connect_sync(node.endpoint, name="reporter", timeout=WAIT_S) as client:
        lease = client.lease_grant(2).id
        client.put(f"report/{lease:x}", b"", lease=lease)
    assert "report" in expect(node.log_path, "lock_lost", None)
    assert "lock_lost" in [incident["kind"] for incident in explain(node.log_path, "--lock=report")]
    assert explain(node.log_path, "--lock=other") == []


@pytest.mark.nightly
def test_a_broken_lock_and_an_alarm_that_outlasts_a_restart(node: NodeProcess) -> None:
    node.start()
    live = f"--endpoints={node.endpoint}"
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        lease = client.lease_grant(600).id
        member = client.status().header.member_id
        client.put(f"jobs/report/{lease:x}", b"", lease=lease)
    assert main(["locks", "break", "jobs/report", "--yes", live, "--dial-timeout=60s", "--command-timeout=60s"]) == 0
    assert "broke the lock jobs/report" in expect(node.log_path, "lock_lost", None)
    assert [len(explain(node.log_path, f"--lock={name}")) for name in ("jobs/report", "jobs")] == [1, 0]
    alarm = json.dumps({"action": "ACTIVATE", "memberID": str(member), "alarm": "CORRUPT"}).encode()
    urlopen(f"http://{node.endpoint}/v3/maintenance/alarm", alarm, WAIT_S).close()
    assert "CORRUPT" in expect(node.log_path, "alarm", "n1")
    node.terminate()
    node.spawn()
    with coord.connect_sync(node.endpoint, timeout=WAIT_S, exactly_once=False) as client:
        assert "alarm" in [one.kind for one in client.incidents().incidents]
    assert "alarm" in [one["kind"] for one in explain(live, "--dial-timeout=60s", "--command-timeout=60s")]


@pytest.mark.nightly
def test_a_client_that_does_not_read(node: NodeProcess) -> None:
    node.start()
    with (
        connect(
            f"ws://{node.endpoint}/", subprotocols=["coord.v1"], max_queue=1, max_size=None, close_timeout=0
        ) as link,
        coord.connect_sync(node.endpoint, timeout=WAIT_S) as client,
    ):
        link.send(cbor2.dumps([1, [[1, 30, 0, [b"large"]]]]))
        expect(node.log_path, "slow_reader", None, go_on=lambda: [client.put("large", bytes(2**19)) for _ in range(8)])


@pytest.mark.nightly
def test_a_client_that_floods_a_node(node: NodeProcess) -> None:
    node.start()
    reads = [cbor2.dumps([1, [[first + n, 20, 60_000, [b"a", b"b"]] for n in range(1, 3000)]]) for first in (0, 3000)]
    with connect(f"ws://{node.endpoint}/", subprotocols=["coord.v1"], max_queue=None, close_timeout=0) as link:
        link.send(cbor2.dumps([0, 1, "flooder"]))
        link.recv()
        deadline = time.monotonic() + WAIT_S
        open_count = 0
        # The node never waits for this client: one message is always ahead.
        for message in cycle(reads):
            link.send(message)
            open_count += 2999
            while open_count > 2999:
                open_count -= len(cbor2.loads(link.recv(WAIT_S))[5])
            if b"node.load.high" in node.log_path.read_bytes() or time.monotonic() > deadline:
                break
    assert "flooder" in expect(node.log_path, "overload", None)


def test_a_refused_certificate(node: NodeProcess, tmp_path: Path) -> None:
    files = Files(tmp_path)
    url = f"https://{node.endpoint}"
    urls = (f"--listen-client-urls={url}", f"--advertise-client-urls={url}")
    certificate, key = files.issue("n1", "127.0.0.1")
    node.spawn(
        f"--cert-file={certificate}", f"--key-file={key}", f"--trusted-ca-file={files.ca}", "--client-cert-auth", *urls
    )
    node.wait_for_event("node.service.ready")
    with coord.connect_sync(url, tls=coord.Tls(ca_file=str(files.ca)), timeout=1) as client:

        def call() -> None:
            with suppress(CoordError):
                client.status()

        expect(node.log_path, "tls_refused", None, go_on=call)
