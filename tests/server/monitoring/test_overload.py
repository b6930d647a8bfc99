"""When a node says that it is overloaded."""

from __future__ import annotations

import json

import pytest

from coord.node.clients.connected import ClientLoad
from coord.node.core.client_times import ClientTime
from coord.observe.log import RecordingLog
from coord.server.monitoring.overload import Overload, Totals


@pytest.mark.parametrize(("requests", "events"), [(9000, ["node.load.high", "log.condition.ended"]), (5, [])])
def test_a_loop_that_clients_keep_busy_is_logged_at_the_start_and_the_end(requests: int, events: list[str]) -> None:
    log = RecordingLog()
    overload = Overload(lambda count: [ClientLoad("import.py", "", "10.0.0.7", requests, 100)], log)
    for now, busy_s in enumerate((0, 0.1, 1.1, 2.1, 2.8, 2.9, 3.0)):
        overload.check(Totals(now, busy_s, busy_s, 0), [])
    log.end_conditions()
    assert [json.loads(line)["event"] for line in log.output.lines] == events
    assert all(fields["clients"][0].startswith("import.py at 10.0.0.7") for fields in log.of("node.load.high"))


@pytest.mark.parametrize(
    ("totals", "spent_s", "is_named"),
    [
        (Totals(2, 1.9, 1.9, 0), 1.6, True),
        (Totals(2, 1.9, 0.8, 0), 1.6, True),
        (Totals(2, 1.3, 1.3, 4), 1.2, True),
        (Totals(2, 1.3, 1.3, 0), 1.2, False),
        (Totals(2, 1.9, 1.9, 4), 0.3, False),
        (Totals(2, 1.9, 0.2, 4), 1.6, False),
        (Totals(9, 1.9, 1.9, 4), 1.6, False),
    ],
    ids=["busy", "a shared processor", "slow", "nobody suffers", "other work", "starved", "paused"],
)
def test_few_costly_requests_name_their_client(totals: Totals, spent_s: float, is_named: bool) -> None:
    log = RecordingLog()
    overload = Overload(lambda count: [ClientLoad("victim", "", "10.0.0.8", 50, 100)], log)
    overload.check(Totals(0, 0, 0, 0), [])
    victim = ClientTime("victim", None, "10.0.0.8:1", "put", b"jobs/", 0.01)
    overload.check(totals, [victim, ClientTime("dashboard", "ops", "10.0.0.7:1", "range", b"pods/", spent_s)])
    named = [(one["client"], one["user"], one["prefix"], one["client_percent"]) for one in log.of("node.load.high")]
    assert named == [("dashboard", "ops", b"pods/", round(spent_s * 50))] * is_named


def test_a_client_that_becomes_costly_during_an_overload_gets_a_line_and_only_one() -> None:
    log = RecordingLog()
    overload = Overload(lambda count: [ClientLoad("victim", "", "10.0.0.8", 900, 100)], log)
    for now in range(10):
        costly = ClientTime("dashboard", None, f"10.0.0.7:{now}", "range", b"pods/", 0.8)
        overload.check(Totals(now, now, now, 0), [costly] * (now > 3))
    assert [json.loads(line).get("client") for line in log.output.lines] == [None, "dashboard"]
