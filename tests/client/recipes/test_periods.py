"""Each time that cron fires has a period of its own, also when the clocks change."""

from __future__ import annotations

import time

import pytest

from coord.client.recipes.once.periods import period_at, period_s

HALF_HOURS_OF_2026 = range(1_767_225_600, 1_798_761_600, 1800)


@pytest.fixture(autouse=True, params=["GMT0BST,M3.5.0/1,M10.5.0", "NST3:30NDT,M3.2.0,M11.1.0"])
def zone(request):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", request.param)
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("hours", [1, 6, 24])
def test_daylight_saving_time_skips_no_run(hours):
    fired = [at for at in HALF_HOURS_OF_2026 if (local := time.localtime(at)).tm_min == local.tm_hour % hours == 0]
    periods = {period_at(at + late_s, hours * 3600) for at in fired for late_s in (0, 59)}
    assert len(periods) == len(fired)


def test_a_week_begins_on_monday():
    assert period_at(HALF_HOURS_OF_2026[0], period_s("1w")) == "2025-12-29"
