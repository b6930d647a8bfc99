"""Runs the client's tests on all event loops: on Trio, for which they are written, on asyncio, and for threads."""

from __future__ import annotations

import sys
from functools import lru_cache
from pathlib import Path
from types import ModuleType

import pytest

from tests.client.other_loops import ASYNCIO, THREADS

HERE = Path(__file__).parent
ON_ALL = {
    "test_barriers", "test_calls", "test_cancelling", "test_discovery", "test_elected", "test_elections",
    "test_failover", "test_fence", "test_keepalive", "test_locks", "test_locks_cancelled", "test_key_watchers",
    "test_put_many", "test_recipes_cancelled", "test_no_leader", "test_exactly_once", "test_queue", "test_registration",
    "test_runner", "test_settings", "test_sharing", "test_silent_node", "test_supervisor", "test_watches",
    "test_client_locks", "test_several_fences", "test_bad_handlers", "test_reentry", "test_update", "test_increment",
    "test_put_if_absent", "test_adds", "test_expiring_counters", "test_revocations", "test_default_fence",
    "test_margin", "test_put_when", "test_update_together", "test_rate_limit",
}  # fmt: skip
assert ON_ALL.issubset(path.stem for path in HERE.rglob("test_*.py")), "a renamed file would run on Trio alone"

OF_TRIO = {
    "test_all_puts_share_one_task_step",
    "test_a_stall_excuses_no_later_one",
    "test_a_waiter_that_is_always_late_passes_all_the_same",
    "test_a_scope_of_the_program_that_is_still_open_is_reported_after_the_release",
}
"""These tests look at Trio itself, so they run on Trio alone."""
OF_PROGRAMS = {
    "test_work_that_hides_its_cancellation_still_ends_and_is_no_success",
    "test_a_run_without_its_session_counts_if_it_is_complete",
}
"""These tests have code that only a program would write. None of that runs on the blocking client's thread."""


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if metafunc.module.__name__.endswith(("test_asyncio", "test_eager_tasks")):
        metafunc.parametrize("_event_loop", ["asyncio"], indirect=True)
    if metafunc.module.__name__.rpartition(".")[2] in ON_ALL:
        loops = ["trio"] if metafunc.function.__name__ in OF_TRIO else ["trio", "asyncio", "threads"]
        if metafunc.function.__name__ in OF_PROGRAMS:
            loops.remove("threads")
        metafunc.parametrize("_event_loop", loops, indirect=True)


@lru_cache(maxsize=1)
def users_of_trio(_modules: int) -> list[ModuleType]:
    """Return this folder's modules that have imported Trio. The argument makes the cache follow later imports."""
    ours = [one for one in tuple(sys.modules.values()) if str(HERE) in (getattr(one, "__file__", None) or "")]
    return [one for one in ours if isinstance(getattr(one, "trio", None), ModuleType)]


@pytest.fixture(autouse=True)
def _event_loop(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    other = {"asyncio": ASYNCIO, "threads": THREADS}.get(getattr(request, "param", "trio"))
    if other is not None:
        for module in users_of_trio(len(sys.modules)):
            monkeypatch.setattr(module, "trio", other)
