"""Planted bugs that no drawn fault reaches: they lie in files, in commands, or within one pass of an event loop.

A test plays the scene for each. The setting of a mutant names that test.
"""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Hunted, Mutant, Patch


def _mutant(name: str, rule: str, test: str, *patches: tuple[str, str, str]) -> Mutant:
    return Mutant(name, rule, tuple(Patch(*patch) for patch in patches), seeds_max=1, setting=test)


_SCOPES: Final = "coord.runtime.on_asyncio.scopes"
_STREAMS: Final = "tests/etcd/test_slow_streams.py::"
_ASYNCIO: Final = "tests/client/test_asyncio.py::"

MUTANTS: Final = (
    _mutant(
        "count a loss that is held back on asyncio",
        "S24",
        _ASYNCIO + "test_a_loss_during_the_release_of_another_lock_is_not_swallowed_by_the_next_timeout",
        (_SCOPES, "            parked.cancelled_by += (self,)\n", "            pass\n"),
    ),
    _mutant(
        "let a timeout swallow a cancelled task",
        "S26",
        _ASYNCIO + "test_a_cancellation_of_the_task_is_not_swallowed_by_the_next_timeout",
        (_SCOPES, "        task.get_loop().call_soon(check, task.cancelling())\n", ""),
    ),
    _mutant(
        "know one wording of anyio",
        "S26",
        _ASYNCIO + "test_a_cancellation_of_anyio_is_not_repeated_in_either_wording",
        (_SCOPES, '"cancel scope" in str(error)', '"via cancel scope" in str(error)'),
    ),
    _mutant(
        "keep the lock of a dropped generator",
        "S26",
        _ASYNCIO + "test_a_generator_that_ends_in_another_task_releases_its_lock_and_spares_the_first_task",
        ("coord.client.recipes.lock.aio", "if not is_in_async_generator():", "if True:"),
    ),
    _mutant(
        "keep sessions across a restore",
        "S38",
        "tests/client/recipes/lease/test_keepalive.py::test_a_restore_ends_sessions_and_cancels_their_locks",
        ("coord.client.reconnect", "            core.on_restored()\n", ""),
    ),
    _mutant(
        "tell etcd's clients a progress before the start of a watch",
        "S40",
        _STREAMS + "test_progress_is_not_told_before_the_start_of_a_watch",
        ("coord.etcd.services.watch", "            if not self._starts:\n", "            if True:\n"),
    ),
    _mutant(
        "tell an idle watch of etcd the revision before its start",
        "S40",
        _STREAMS + "test_progress_is_not_told_before_the_start_of_a_watch",
        ("coord.etcd.services.watch", " if self._starts.get(one, 0) <= revision]", "]"),
    ),
    _mutant(
        "count the waiting data of all streams against each",
        "S30",
        _STREAMS + "test_an_unread_stream_holds_up_no_other_and_goes_on_when_it_is_read",
        ("coord.transport.http2.output", "stream.waiting_bytes > allowed_bytes", "self.waiting_bytes > allowed_bytes"),
    ),
    _mutant(
        "remove history under a watch that is reading it",
        "S7",
        "tests/node/watches/test_large_revisions.py::test_a_compaction_waits_for_a_client_that_reads",
        ("coord.node.compose", " or not node.watches.may_remove(revision)", ""),
    ),
)


def hunt(seed: int, setting: str) -> Hunted:
    """Run the test that `setting` names."""
    import pytest

    status = pytest.main(["-q", "-x", "-p", "no:cacheprovider", "--assert=plain", "--tb=native", setting])
    return Hunted(1, f"{setting.rpartition('::')[2]} fails" if status == pytest.ExitCode.TESTS_FAILED else "")
