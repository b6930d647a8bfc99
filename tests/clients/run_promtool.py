"""Prometheus's `promtool` tests the alert rules, and reads the dashboard's queries and a real scrape."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
from pathlib import Path

from tests.integration.monitoring.test_monitoring import ALERTS, dashboard_queries
from tests.integration.processes import ProcessCluster

from .tools import SOURCES, TIMEOUT_S, Fault, run

TESTS = sorted((SOURCES / "promtool").glob("*_test.yml"))
ONLY_STYLE = 3
"""The status of `check metrics` if it can read everything, but dislikes names. Those are etcd's."""


def alerts_in(*paths: Path) -> set[str]:
    return {name for path in paths for name in re.findall(r"- alert(?:name)?: (\w+)", path.read_text())}


def check(cluster: ProcessCluster) -> None:
    alerts = alerts_in(ALERTS)
    tested = alerts_in(*TESTS)
    if alerts != tested:
        raise Fault(f"either an alert or its test is missing: {', '.join(alerts ^ tested)}")
    run("promtool", "test", "rules", *map(str, TESTS))

    queries = [re.sub(r"\$__\w+", "5m", query) for query in dashboard_queries()]
    rules = [{"record": f"query_{number}", "expr": query} for number, query in enumerate(queries)]
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory, "dashboard.yml")
        path.write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
        run("promtool", "check", "rules", str(ALERTS), str(path))

    scrape = cluster[cluster.leader()].http("/metrics")[1]
    command = ("promtool", "check", "metrics")
    done = subprocess.run(command, input=scrape, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    if done.returncode not in (0, ONLY_STYLE):
        raise Fault(f"promtool cannot read /metrics: {done.stderr}")
