"""A stall is blamed on work, the disk or the lack of a processor."""

import pytest

from coord.observe.stalls import StallCauses, Usage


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
def test_the_cause_of_a_stall(after: Usage, sync_s: float, is_stopped: bool, cause: str) -> None:
    usages = [Usage(1, 0, 0, 0)]
    stalls = StallCauses(lambda: usages[-1])
    stalls.sample()
    usages.append(after)
    stalls.sample()
    if is_stopped:
        stalls.on_continued()
    fields = stalls.explain(1, sync_s)
    assert (fields["cause"], fields["was_stopped"]) == (cause, is_stopped)
