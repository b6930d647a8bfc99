"""When a node says that it is overloaded."""

from __future__ import annotations

import json

import pytest

from coord.node.clients.connected import Load
from coord.observe.log import RecordingLog
from coord.server.monitoring.overload import Overload


@pytest.mark.parametrize(("requests", "events"), [(9000, ["node.load.high", "log.condition.ended"]), (5, [])])
def test_a_loop_that_clients_keep_busy_is_logged_at_the_start_and_the_end(requests: int, events: list[str]) -> None:
    log = RecordingLog()
    overload = Overload(lambda count: [Load("import.py", "", "10.0.0.7", requests, 100)], log)
    for now, busy_s in enumerate((0, 0.1, 1.1, 2.1, 2.8, 2.9, 3.0)):
        overload.check(now, busy_s)
    log.end_conditions()
    assert [json.loads(line)["event"] for line in log.output.lines] == events
    assert all(fields["clients"][0].startswith("import.py at 10.0.0.7") for fields in log.of("node.load.high"))
