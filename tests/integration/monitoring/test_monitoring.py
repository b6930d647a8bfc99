"""A real scrape has each metric that coord's alerts and dashboard use, and each that etcd's use."""

from __future__ import annotations

import json
import re
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

import coord
from bench.launcher import until
from coord.client.requests import Request, backup_report
from coord.client.sync import for_commands
from tests.cli.runners import clean_environ, run_here
from tests.integration.certificates import Files
from tests.integration.cluster import NodeProcess
from tests.integration.processes import ProcessCluster

pytestmark = pytest.mark.slow

MONITORING = Path(__file__).parents[3] / "configs" / "monitoring"
ALERTS = MONITORING / "alerts.yml"
TIMEOUT_S = 60
GRPC = {"grpc_type", "grpc_service", "grpc_method"}
OF_ETCD = {
    "etcd_server_has_leader": set(),
    "etcd_server_leader_changes_seen_total": set(),
    "etcd_server_proposals_failed_total": set(),
    "etcd_server_proposals_pending": set(),
    "etcd_server_proposals_committed_total": set(),
    "etcd_server_proposals_applied_total": set(),
    "etcd_server_quota_backend_bytes": set(),
    "etcd_mvcc_db_total_size_in_bytes": set(),
    "etcd_mvcc_db_total_size_in_use_in_bytes": set(),
    "etcd_debugging_mvcc_db_total_size_in_bytes": set(),
    "etcd_disk_wal_fsync_duration_seconds_bucket": {"le"},
    "etcd_disk_backend_commit_duration_seconds_bucket": {"le"},
    "etcd_network_client_grpc_received_bytes_total": set(),
    "etcd_network_client_grpc_sent_bytes_total": set(),
    "etcd_network_peer_received_bytes_total": {"From"},
    "etcd_network_peer_sent_bytes_total": {"To"},
    "etcd_network_peer_sent_failures_total": {"To"},
    "etcd_network_peer_round_trip_time_seconds_bucket": {"To", "le"},
    "etcd_network_active_peers": {"Local", "Remote"},
    "grpc_server_started_total": GRPC,
    "grpc_server_handled_total": GRPC | {"grpc_code"},
    "grpc_server_handling_seconds_bucket": GRPC | {"le"},
    "process_resident_memory_bytes": set(),
}
"""What etcd's mixin and the copies in kube-prometheus-stack ask for, old and new, with the labels."""


def dashboard_queries() -> list[str]:
    panels = json.loads((MONITORING / "dashboard.json").read_text())["panels"]
    return [target["expr"] for panel in panels for target in panel["targets"]]


def scrape(node: NodeProcess) -> list[Sample]:
    text = until(lambda: node.http("/metrics")[1], TIMEOUT_S, "a scrape")
    return [sample for family in text_string_to_metric_families(text) for sample in family.samples]


def total(node: NodeProcess, name: str) -> float:
    return sum(sample.value for sample in scrape(node) if sample.name == name)


def post(node: NodeProcess, path: str, **body: object) -> None:
    with urllib.request.urlopen(f"http://{node.endpoint}/v3/{path}", json.dumps(body).encode(), TIMEOUT_S):
        pass


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ProcessCluster]:
    """Two members with a certificate and an alarm, after one transaction."""
    directory = tmp_path_factory.mktemp("monitored")
    certificate, key = Files(directory).issue("node", "127.0.0.1")
    cluster = ProcessCluster(directory, 2, ("--etcd-metrics", f"--cert-file={certificate}", f"--key-file={key}"))
    try:
        cluster.start()
        leader = cluster[cluster.leader()]
        operations = [{"request_put": {"key": key}} for key in ("YQ==", "Yg==")]
        post(leader, "kv/txn", success=[*operations, {"request_delete_range": {"key": "Yw=="}}])
        member = str(cluster.status(leader.name).header.member_id)
        post(leader, "maintenance/alarm", action="ACTIVATE", alarm="CORRUPT", memberID=member)
        yield cluster
    finally:
        cluster.cleanup()


def leader_scrape(cluster: ProcessCluster) -> list[Sample]:
    """Only the leader knows how far the others lag."""

    def find() -> list[Sample] | None:
        scrapes = (scrape(node) for node in cluster.running)
        return next((one for one in scrapes if Sample("coord_server_is_leader", {}, 1) in one), None)

    return until(find, TIMEOUT_S, "a leader")


def save_backup(endpoints: str, file: Path, interval: str) -> str:
    words = ["snapshot", "save", str(file), f"--endpoints={endpoints}", f"--expect-every={interval}"]
    status, _, error = run_here([*words, f"--command-timeout={TIMEOUT_S}s"], clean_environ())
    assert status == 0, error
    assert file.exists()
    return error.decode()


def report_of(node: NodeProcess) -> list[float]:
    names = "coord_backup_reported_at_seconds", "coord_backup_expected_every_seconds"
    return [sample.value for sample in scrape(node) if sample.name in names]


def test_one_node_exposes_a_report_and_all_hear_of_the_last(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = ProcessCluster(tmp_path, 2)
    try:
        cluster.start()
        first, second = cluster.running
        began = int(time.time())
        assert not save_backup(cluster.endpoints, tmp_path / "a", "1h30m")
        reported_at, interval_s = report_of(first)
        assert began <= reported_at <= time.time()
        assert (interval_s, report_of(second)) == (5400, [])

        assert not save_backup(second.endpoint, tmp_path / "b", "never")
        assert [report_of(node)[1] for node in cluster.running] == [0, 0]

        # The nodes refuse the report.
        monkeypatch.setattr("coord.client.requests.backup_report", lambda _: Request(999, [], print))
        for interval, problem in (("1h", "it could not be reported"), ("never", "some members could not be told")):
            warning = save_backup(cluster.endpoints, tmp_path / interval, interval)
            assert warning.startswith(f"Warning: the backup is saved, but {problem}")
    finally:
        cluster.cleanup()


@pytest.fixture
def named(tmp_path: Path) -> Iterator[list[Sample]]:
    """The series with names, from a node that selects one of its two queues, and a job."""
    cluster = ProcessCluster(tmp_path, 1, ("--metrics-prefixes=shop/,report",))
    try:
        cluster.start()
        (node,) = cluster.running
        with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client, client.session(ttl=60) as session:
            for name in ("bank/mail", "shop/mail"):
                client.queue(name).put(b"")
            session.once("report", lambda _: None, id="v1")
        until(lambda: total(node, "coord_jobs"), TIMEOUT_S, "a count")
        yield [sample for sample in scrape(node) if sample.name.startswith("coord_named_")]
    finally:
        cluster.cleanup()


def test_the_alerts_and_the_dashboard_find_their_metrics_and_labels(
    cluster: ProcessCluster, named: list[Sample]
) -> None:
    assert {one.labels.get("queue") or one.labels["job_name"] for one in named} == {"shop/mail", "report"}
    assert Sample("coord_named_queue_items", {"queue": "shop/mail", "state": "waiting"}, 1) in named
    for node in cluster.running:
        with coord.connect_sync(node.endpoint, timeout=TIMEOUT_S) as client:
            for_commands.send(client, backup_report(60))
    labels = {sample.name: {"job", *sample.labels} for sample in leader_scrape(cluster) + named}
    (group,) = yaml.safe_load(ALERTS.read_text())["groups"]
    text = " ".join([*(rule["expr"] for rule in group["rules"]), *dashboard_queries()])
    used = re.findall(r"\b((?:coord|grpc_server|process)_\w+)(\{[^}]*\})?", text)
    assert len(used) > 40
    for name, selector in used:
        assert name in labels
        assert set(re.findall(r"(\w+)[=!]", selector)) <= labels[name], name


def test_the_alerts_and_the_dashboard_of_etcd_find_theirs(cluster: ProcessCluster) -> None:
    labels = {sample.name: set(sample.labels) for sample in leader_scrape(cluster)}
    assert {name: labels.get(name) for name in OF_ETCD} == OF_ETCD


@pytest.mark.nightly
def test_the_metrics_count_what_those_of_etcd_count(cluster: ProcessCluster) -> None:
    for node in cluster.running:
        until(lambda: total(node, "etcd_mvcc_put_total") == 2, TIMEOUT_S, "the puts of the transaction")  # noqa: B023
        assert total(node, "etcd_mvcc_delete_total") == 1
        until(lambda: total(node, "etcd_network_peer_round_trip_time_seconds_count"), TIMEOUT_S, "a pong")  # noqa: B023
    for direction in ("sent", "received"):
        assert sum(total(node, f"etcd_network_client_grpc_{direction}_bytes_total") for node in cluster.running) > 0
