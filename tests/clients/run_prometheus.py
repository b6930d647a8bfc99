"""A real Prometheus scrapes three hosts from `coord init`, with the lines of docs/monitoring.md."""

from __future__ import annotations

import json
import re
import shutil
import sys
import urllib.parse
import urllib.request
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from bench.launcher import free_port, until
from tests.docs.test_examples import examples
from tests.integration.hosts.test_leave import form
from tests.integration.monitoring.test_monitoring import ALERTS
from tests.integration.processes import ProcessCluster
from tests.integration.test_init_and_join import Host

from .tools import TIMEOUT_S, Fault, run, started


def block(language: str) -> str:
    ((_, lines),) = examples(language, "docs/monitoring.md")
    return lines


def configure(directory: Path, hosts: list[Host]) -> Path:
    """Do what the page says. Only the targets are replaced."""
    script = f'coord() {{ "{sys.executable}" -m coord "$@"; }}\n{block("sh")}'
    run("bash", "-ec", script, directory=directory, environ={"COORD_PROFILE": str(hosts[0].profile)})
    shutil.copy(ALERTS, directory)
    lines = block("yaml")
    for number, host in enumerate(hosts, 1):
        lines = lines.replace(f"10.0.0.{number}:7379", host.url.authority)
    path = directory / "prometheus.yml"
    path.write_text(lines)
    return path


def check_answers(address: str, hosts: list[Host]) -> None:
    def ask(path: str, **arguments: str) -> Any:
        url = f"http://{address}/api/v1/{path}?{urllib.parse.urlencode(arguments)}"
        with urllib.request.urlopen(url, timeout=TIMEOUT_S) as answer:
            return json.load(answer)["data"]

    def targets() -> list[Any]:
        try:
            return [one for one in ask("targets")["activeTargets"] if one["health"] != "unknown"]
        except OSError:  # Prometheus still starts
            return []

    def with_leader() -> set[str]:
        series = ask("query", query=block("promql"))["result"]
        return {one["metric"]["instance"] for one in series if one["value"][1] == "1"}

    until(lambda: len(targets()) == len(hosts), TIMEOUT_S, "a scrape of each node", each_s=0.5)
    if errors := [one["lastError"] for one in targets() if one["health"] != "up"]:
        raise Fault(f"Prometheus cannot scrape: {errors}")
    until(lambda: with_leader() == {host.url.authority for host in hosts}, TIMEOUT_S, "the page's query", each_s=0.5)

    loaded = {rule["name"] for group in ask("rules")["groups"] for rule in group["rules"]}
    if missing := set(re.findall(r"- alert: (\w+)", ALERTS.read_text())) - loaded:
        raise Fault(f"Prometheus lacks the alerts {', '.join(missing)}")


def check(cluster: ProcessCluster) -> None:
    directory = cluster.directory
    address = f"127.0.0.1:{free_port()}"
    with ExitStack() as stack:
        hosts = [stack.enter_context(closing(Host(directory / f"h{number}"))) for number in (1, 2, 3)]
        form(*hosts)
        flags = f"--config.file={configure(directory, hosts)}", f"--storage.tsdb.path={directory / 'tsdb'}"
        stack.enter_context(started("prometheus", *flags, f"--web.listen-address={address}", "--log.level=error"))
        check_answers(address, hosts)
