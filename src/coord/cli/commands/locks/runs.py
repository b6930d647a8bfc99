"""`coord runs` shows the last runs of jobs."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from typing import Final

from attrs import asdict

from coord.cli.command import Command
from coord.cli.flags import Parsed, refuse_extra_arguments
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.stdio import show, show_message
from coord.client.sync import for_commands
from coord.client.sync.client import BlockingClient
from coord.client.work_keys.job_status import JobStatus, status_of, status_of_all
from coord.client.work_keys.records import FAILED, SUCCEEDED, RunRecord
from coord.text.durations import go_duration
from coord.text.moments import local_time
from coord.text.printable import printable

_HEADER: Final = ("name", "for", "status", "client", "began", ">took", ">fence")
_NO_RUN: Final = RunRecord("", "", 0, 0, 0, "no run yet", "", is_early=False)
"""Stands in for the newest run of a job that is overdue before it has ever run."""


def _runs(line: Parsed, settings: Settings) -> None:
    refuse_extra_arguments(line, 1)
    printer = settings.printer("report")
    rows = []
    items = []
    with settings.client() as client:
        jobs = [(name, for_commands.run_steps(client, status_of(name))) for name in line.words] or _all_jobs(client)
        for name, job in jobs:
            is_job_overdue = job.is_overdue(time.time() * 1000)
            shown = job.runs or [_NO_RUN] * is_job_overdue
            for place, run in enumerate(shown if line.words else shown[:1]):
                is_overdue = not place and is_job_overdue
                rows.append(_row(name, run, is_overdue))
                items.append({"name": name, **asdict(run), "is_overdue": is_overdue})
    show(printer.report(Report("runs", _HEADER, rows, {}, [] if rows else ["No run was found."], items)))


def _all_jobs(client: BlockingClient) -> Iterator[tuple[str, JobStatus]]:
    for name, job in for_commands.run_steps(client, status_of_all()).items():
        if isinstance(job, ValueError):
            show_message(printable(f"Warning: {job}"))
        else:
            yield os.fsdecode(name), job


def _row(name: str, run: RunRecord, is_overdue: bool) -> list[str]:
    status = ", ".join(
        filter(None, (run.status, run.error, "early" if run.is_early else "", "next is overdue" if is_overdue else ""))
    )
    if run is _NO_RUN:
        return [name, "", status, "", "", "", ""]
    took = go_duration(run.took_ms / 1000) if run.status in (SUCCEEDED, FAILED) else ""
    return [name, run.id, status, run.client, local_time(run.began_ms), took, str(run.fence)]


runs = Command(
    "runs",
    _runs,
    usage="[name]",
    means={"name": "job"},
    text="""
    Show the last runs of a job of 'coord once', or the newest run of each job that you may read.

    A run is "lost" if it lost its lock before it had recorded its result, for example because its host died. The next
    run is "overdue" if no caller has started it on schedule. A period whose callers all came later than --start-within
    is listed as failed.
    """,
    examples="coord runs\ncoord runs report -w json",
)
