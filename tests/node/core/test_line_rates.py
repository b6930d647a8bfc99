"""A busy program does not use up the log lines of others."""

import pytest

from coord.limits import LINES_OF_PROGRAM, LINES_OF_SUBJECT, LINES_OF_USER
from coord.node.core.line_rates import LineRates
from coord.observe.log import RecordingLog

KIND = "client.keys.deleted"
AGENT = "grpc-go/1.70"


def test_a_program_is_known_by_its_host_but_not_by_its_port():
    rates = LineRates(RecordingLog(), lambda: 0.0)
    admitted = [rates.admits(KIND, "", AGENT, f"10.0.0.1:{port}", "jobs/") for port in range(1, 20)]
    assert sum(admitted) == LINES_OF_SUBJECT[0]
    assert rates.admits(KIND, "", AGENT, "10.0.0.2:1", "jobs/")


@pytest.mark.parametrize("hosts", [1, 3, 10])
def test_a_busy_service_leaves_lines_for_a_tool_with_the_same_name(hosts):
    now = [0.0]
    rates = LineRates(RecordingLog(), lambda: now[0])
    # The service clears a burst of prefixes, and then goes on for two hours.
    for jobs in (LINES_OF_PROGRAM[0] + 50, *[1] * 360):
        now[0] += 20
        for host in range(hosts):
            for job in range(jobs):
                rates.admits(KIND, "", AGENT, f"10.0.0.{host}:1", (now[0], job))
        if jobs > 1:
            assert rates.admits(KIND, "", AGENT, "10.0.1.1:1", "config/")
    assert all(rates.admits(KIND, "", AGENT, f"10.0.2.{host}:1", "config/") for host in range(10))


def test_many_hosts_together_stay_within_the_lines_of_their_user():
    rates = LineRates(RecordingLog(), lambda: 0.0)
    assert sum(rates.admits(KIND, "ann", AGENT, f"host{one}:1", "") for one in range(5_000)) == LINES_OF_USER[0]
