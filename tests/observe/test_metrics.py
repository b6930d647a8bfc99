"""The Prometheus text: what a scraper must be able to read."""

import re
from collections import Counter

from attrs import fields
from prometheus_client import Metric
from prometheus_client.parser import text_string_to_metric_families

from coord.etcd.open_calls import add_grpc_methods
from coord.observe.metrics import Histogram, Metrics, render
from coord.observe.process import render_process

SAMPLE = re.compile(r'[a-z_]+(\{[a-z_]+="(?:[^"\\\n]|\\.)*"\})? [0-9.e+-]+|# (HELP|TYPE) [a-z_]+ .+')


def samples(text: str) -> dict[str, float]:
    return {
        name: float(value)
        for name, _, value in (line.rpartition(" ") for line in text.splitlines() if line and not line.startswith("#"))
    }


def test_every_line_has_the_prometheus_format() -> None:
    metrics = Metrics()
    metrics.client_errors_total['odd "code"\\\n'] += 1
    metrics.server_id["abc"] = 1
    for text in (render(metrics), render_process()):
        assert text.endswith("\n")
        for line in text.splitlines():
            assert SAMPLE.fullmatch(line.replace("+Inf", "inf")), line


def test_counters_gauges_and_labels() -> None:
    metrics = Metrics()
    metrics.mvcc_put_total += 3
    metrics.client_requests_total["put"] += 2
    metrics.collectors.append(lambda: setattr(metrics, "server_is_leader", 1))
    found = samples(render(metrics))
    assert found["coord_mvcc_put_total"] == 3
    assert found['coord_client_requests_total{method="put"}'] == 2
    assert found["coord_server_is_leader"] == 1


def test_a_histogram_is_cumulative() -> None:
    metrics = Metrics()
    metrics.disk_wal_fsync_duration_seconds = Histogram((0.001, 0.01))
    for value in (0.0005, 0.001, 0.002, 5.0):
        metrics.disk_wal_fsync_duration_seconds.observe(value)
    found = samples(render(metrics))
    name = "coord_disk_wal_fsync_duration_seconds"
    assert [found[f'{name}_bucket{{le="{bound}"}}'] for bound in ("0.001", "0.01", "+Inf")] == [2, 3, 4]
    assert found[f"{name}_count"] == 4
    assert abs(found[f"{name}_sum"] - 5.0035) < 1e-9


def test_counters_are_named_as_such() -> None:
    gauges_that_etcd_calls_total = {
        "server_proposals_committed_total",
        "server_proposals_applied_total",
        "mvcc_keys_total",
        "mvcc_pending_events_total",
        "mvcc_watch_stream_total",
        "mvcc_watcher_total",
        "mvcc_slow_watcher_total",
    }
    named_beside_a_gauge = {"client_connections_total"}
    for attribute in fields(Metrics):
        kind = attribute.metadata.get("type")
        if kind == "counter" and not attribute.name.startswith("server_health_"):
            assert attribute.name.endswith("_total"), attribute.name
        if kind == "gauge" and attribute.name.endswith("_total"):
            assert attribute.name in gauges_that_etcd_calls_total | named_beside_a_gauge
        if kind == "histogram":
            assert attribute.name.endswith("_seconds")


def parsed(text: str) -> list[Metric]:
    """Return what Prometheus's own library reads. As in OpenMetrics, a counter's name is without `_total` there."""
    return list(text_string_to_metric_families(text))


def test_metric_names_and_series_are_unique() -> None:
    metrics = Metrics(has_etcd_names=True)
    add_grpc_methods(metrics)
    for attribute in fields(Metrics):
        if attribute.metadata.get("label"):
            value = Histogram() if attribute.metadata["type"] == "histogram" else 1
            count = len(attribute.metadata["label"].split(", "))
            keys = [text if count == 1 else (text,) * count for text in ("a", 'odd "b"\\\n')]
            getattr(metrics, attribute.name).update(dict.fromkeys(keys, value))
    families = parsed(render(metrics) + render_process())

    assert len({family.name for family in families}) == len(families)
    # Some readers remove other suffixes too, whatever the type. For them, `x` and `x_count` are the same name.
    types: dict[str, str] = {}
    for family in families:
        plain = re.sub("_(total|created|info|bucket|count|sum)$", "", family.name)
        assert types.setdefault(plain, family.type) == family.type, family.name
    series = Counter((sample.name, *sorted(sample.labels.items())) for family in families for sample in family.samples)
    assert series.most_common(1)[0][1] == 1
    assert len(families) > len(fields(Metrics))


def test_every_family_has_help_type_and_samples() -> None:
    suffixes = {"counter": {"_total"}, "gauge": {""}, "histogram": {"_bucket", "_sum", "_count"}}
    for family in parsed(render(Metrics()) + render_process()):
        assert family.documentation.endswith("."), family.name
        assert {sample.name.removeprefix(family.name) for sample in family.samples} <= suffixes[family.type]


def test_the_process_metrics_are_plausible() -> None:
    found = samples(render_process())
    assert found["process_cpu_seconds_total"] > 0
    assert 1e6 < found.get("process_resident_memory_bytes", 1e7) < 1e10


def test_the_names_of_etcd_come_only_with_the_setting() -> None:
    metrics = Metrics(mvcc_keys_total=3, server_id={"a": 1}, network_active_peers={"b": 1}, etcd_release="3.7.0")
    own = samples(render(metrics))
    assert own["coord_mvcc_keys_total"] == own["coord_debugging_mvcc_keys_total"] == 3
    assert not [name for name in own if name.startswith("etcd_")]
    metrics.has_etcd_names = True
    found = samples(render(metrics))
    assert found.items() >= own.items()
    assert found["etcd_debugging_mvcc_keys_total"] == 3
    assert found['etcd_network_active_peers{Local="a",Remote="b"}'] == 1
    assert found['etcd_cluster_version{cluster_version="3.7"}'] == 1
