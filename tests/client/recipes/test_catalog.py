"""Where markers go, and when a job counts as overdue or failing."""

from __future__ import annotations

import pytest
import trio

from coord.client.work_keys.job_status import JobStatus
from coord.client.work_keys.records import Due, RunRecord
from tests.client.recipes.async_rig import run_scenario


def runs(*statuses: str, began_ms: int = 100) -> list[RunRecord]:
    return [RunRecord("id", "client", 1, began_ms, 0, status, "", False) for status in statuses]


@pytest.mark.parametrize(("began_ms", "limit_ms"), [(100, 300), (150, 350), (50, 300)])
def test_only_a_later_run_of_an_old_caller_moves_the_time_at_which_a_job_is_overdue(began_ms, limit_ms) -> None:
    due = Due("every 1s", 200, 300, 100)
    job = JobStatus(runs("succeeded", began_ms=began_ms), due)
    assert (job.is_overdue(limit_ms), job.is_overdue(limit_ms + 1)) == (False, True)
    assert not JobStatus([], due).is_overdue(999)


def test_a_job_fails_until_a_run_succeeds() -> None:
    histories = [("running", "failed"), ("lost", "succeeded"), ("succeeded", "failed"), ("running",)]
    assert [JobStatus(runs(*one), None).is_failing for one in histories] == [True, True, False, False]


def test_a_marker_lies_beside_its_queue_and_comes_back() -> None:
    async def scenario(node, network, clients) -> None:
        (client,) = clients
        await client.put("narrow/~coord-queue", b"")
        for name in ("mail/set-aside", "slash/", "narrow"):
            await client.queue(name).put(b"")
        markers = [key for key in node.keys_below(b"") if b"~" in key]
        assert markers == [b"mail~coord-queue", b"narrow/~coord-queue", b"slash//~coord-queue"]
        await client.delete("", prefix=True)
        await client.queue("narrow").put(b"")
        assert b"narrow~coord-queue" not in node.keys_below(b""), "a put does not look each time"
        await trio.sleep(61)
        await client.queue("narrow").put(b"")
        assert b"narrow~coord-queue" in node.keys_below(b"")

    run_scenario(scenario)
