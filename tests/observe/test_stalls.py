"""A stall is blamed on work, the disk or the lack of a processor."""

import os
from collections import deque
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from coord.disk import RealDisk
from coord.observe.output import DescriptorOutput
from coord.observe.stalls import StallCauses, Usage
from coord.store.data_directory import write_items


@pytest.mark.parametrize(
    ("after", "sync_s", "is_stopped", "cause"),
    [
        (Usage(2, 0.9, 0.1, 0), 0, False, "work"),
        (Usage(2, 0.1, 0.9, 0), 0, False, "processor"),
        (Usage(2, 0, 0, 0), 0, False, "processor"),
        (Usage(2, 0, 0, 0), 1, False, "disk"),
        (Usage(2, 0.1, 0, 7), 0, False, "disk"),
        (Usage(2, 0, 0.9, 0), 1, False, "processor"),
        (Usage(2, 0, 0, 0), 1, True, "processor"),
    ],
)
def test_the_cause_of_a_stall(
    after: Usage, sync_s: float, is_stopped: bool, cause: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.observe.stalls._disk_waits", [(1, 1 + sync_s)])
    usages = [Usage(1, 0, 0, 0)]
    stalls = StallCauses(lambda: usages[-1])
    stalls.sample()
    usages.append(after)
    stalls.sample()
    if is_stopped:
        stalls.on_continued()
    fields = stalls.explain(1)
    assert (fields["cause"], fields["was_stopped"]) == (cause, is_stopped)


@pytest.mark.parametrize(("call", "cause"), [("write", "disk"), ("fsync", "disk"), ("sched_yield", "processor")])
def test_a_blocked_write_is_the_disk_and_any_other_sleep_is_a_pause(
    call: str, cause: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now = [1.0]
    real = getattr(os, call)

    def slow(*arguments: Any) -> Any:
        now[0] += 1
        return real(*arguments)

    stalls = StallCauses(lambda: Usage(now[0], 0, 0, 0))
    stalls.sample()
    with monkeypatch.context() as patch, (tmp_path / "stderr").open("wb") as stderr:
        patch.setattr("coord.observe.stalls.time", SimpleNamespace(monotonic=lambda: now[0]))
        patch.setattr("coord.observe.stalls._disk_waits", deque(), raising=False)
        patch.setattr(os, call, slow)
        DescriptorOutput(stderr.fileno()).write("a line")
        write_items(RealDisk(), tmp_path / "identity", [])
        os.sched_yield()
        assert stalls.explain(1)["cause"] == cause
