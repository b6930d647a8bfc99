"""Planted bugs that no random fault reaches: they lie in files, in commands, or within one pass of an event loop.

A test finds each one. The setting of a mutant names that test.
"""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult


def _mutant(name: str, rule: str, test: str, *patches: tuple[str, str, str]) -> Mutant:
    return Mutant(name, rule, tuple(Patch(*patch) for patch in patches), seeds_max=1, setting=test)


_SCOPES: Final = "coord.loops.on_asyncio.scopes"
_STREAMS: Final = "tests/etcd/test_slow_streams.py::"
_TXN: Final = "tests/cli/commands/keys/test_txn.py::test_random_extra_input_is_obeyed_or_refused"
_MIRROR: Final = "tests/copying/mirror/test_json_client.py::"
_ASYNCIO: Final = "tests/client/environments/test_asyncio.py::"
_WAITS: Final = "tests/node/locks/test_waits.py::"

MUTANTS: Final = (
    _mutant(
        "know a waiter's key by its name",
        "S25",
        _WAITS + "test_a_key_that_was_created_again_or_lost_its_lease_owns_nothing",
        ("coord.node.locks.waits", " or state[CREATE] != wait.create_revision:", ":"),
    ),
    _mutant(
        "give the only contender a lock by its name",
        "S25",
        _WAITS + "test_being_the_only_contender_is_not_enough",
        ("coord.node.locks.waits", " and state[CREATE] == wait.create_revision\n", "\n"),
    ),
    _mutant(
        "let a writer wait only for readers",
        "S25",
        _WAITS + "test_a_waiter_owns_exactly_when_few_enough_are_ahead",
        ("coord.node.locks.waits", "waiter.rivals = waiter.rivals[1:]", "waiter.rivals = ()"),
    ),
    _mutant(
        "let a waiter outlive its permission",
        "S30",
        "tests/simulation/recipes/test_lock_waits.py::test_a_waiter_needs_to_read_its_rivals_for_as_long_as_it_waits",
        ("coord.node.locks.waits", "if applied.auth_changed:", "if False:"),
    ),
    _mutant(
        "prefer a last leader that may be isolated",
        "S30",
        "tests/client/connection/test_endpoints.py::test_the_last_leader_is_not_preferred_while_dials_find_isolated_members",
        ("coord.client.connection.endpoints", " and not self.isolated_in_row", ""),
    ),
    _mutant(
        "take a recorded answer for a rollback",
        "S57",
        "tests/client/core/test_rollbacks.py::test_any_other_low_answer_only_makes_the_client_ask_once",
        ("coord.client.core.rollbacks", "return call.sends == 1", "return True"),
    ),
    _mutant(
        "keep a view that is newer than its cluster",
        "S57",
        "tests/simulation/disks/test_cluster_rollback.py::test_a_scenario",
        ("coord.client.recipes.cache.contents", " or rollbacks != self._rollbacks", ""),
    ),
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
        _ASYNCIO + "test_a_generator_that_ends_in_another_task_releases_its_lock_and_does_not_cancel_the_first_task",
        ("coord.client.recipes.lock.held", "if not is_in_async_generator():", "if True:"),
    ),
    _mutant(
        "start on a partition that only the watch has reported",
        "S20",
        "tests/client/recipes/partitions/test_worker.py::test_work_starts_only_if_a_read_confirms_what_the_copy_says",
        ("coord.client.recipes.partitions", " for one in gained if one in own}", " for one in gained}"),
    ),
    _mutant(
        "keep sessions across a restore",
        "S38",
        "tests/client/recipes/lease/test_keepalive.py::test_a_restore_ends_sessions_and_cancels_their_locks",
        ("coord.client.core.client_core", '        self.on_restored("the cluster was restored from a backup")\n', ""),
    ),
    _mutant(
        "send etcd's clients a progress before the start of a watch",
        "S40",
        _STREAMS + "test_progress_never_points_before_the_start_of_a_watch",
        ("coord.etcd.services.watch", "            if not self._starts:\n", "            if True:\n"),
    ),
    _mutant(
        "send an idle watch of etcd the revision before its start",
        "S40",
        _STREAMS + "test_progress_never_points_before_the_start_of_a_watch",
        ("coord.etcd.services.watch", " if self._starts.get(one, 0) <= revision]", "]"),
    ),
    _mutant(
        "count the waiting data of all streams against each",
        "S30",
        _STREAMS + "test_an_unread_stream_holds_up_no_other_and_resumes_when_it_is_read",
        ("coord.transport.http2.output", "stream.waiting_bytes > allowed_bytes", "self.waiting_bytes > allowed_bytes"),
    ),
    _mutant(
        "remove history under a watch that is reading it",
        "S7",
        "tests/node/watches/test_large_revisions.py::test_a_compaction_waits_for_a_client_that_reads",
        ("coord.node.compose", " or not node.watches.may_remove(revision)", ""),
    ),
    _mutant(
        "drop the rest of a compare's line",
        "S42",
        _TXN,
        ("coord.cli.commands.keys.txn", "    if rest:  # S42", "    if False:  # S42"),
    ),
    _mutant(
        "drop a second transaction",
        "S42",
        _TXN,
        ("coord.cli.commands.keys.txn", "    _check_end(source)\n", ""),
    ),
    _mutant(
        "keep the last permission of an interval",
        "S42",
        "tests/etcd/files/test_auth.py::test_the_permissions_of_one_interval_are_united",
        ("coord.etcd.files.auth", "permit(role, (key, range_end), kind)", "role[key, range_end] = kind"),
    ),
    _mutant(
        "end a level with one child",
        "etcd",
        "tests/etcd/files/test_bolt.py::test_trees_of_all_sizes_keep_bbolts_invariants",
        ("coord.etcd.files.bolt_writer", "len(level.children) - _CHILDREN_MIN)", "len(level.children) - 1)"),
    ),
    _mutant(
        "trust a watch after a compaction",
        "etcd",
        _MIRROR + "test_no_compaction_hides_a_delete",
        ("coord.copying.mirror.engine", "kept=whole)", "kept=whole + 1 if whole < self.lag.newest else 0)"),
    ),
    _mutant(
        "resume a mirror without verifying its target",
        "etcd",
        _MIRROR + "test_no_compaction_hides_a_delete",
        ("coord.copying.mirror.verification", "        if found:\n", "        if False:\n"),
    ),
    _mutant(
        "take each change before the checkpoint for the mirror's own",
        "etcd",
        _MIRROR + "test_no_value_of_another_writer_is_overwritten",
        ("coord.copying.mirror.own_writes", "revision == self._verified_at + 1", "revision > self._verified_at"),
    ),
    _mutant(
        "take each change in a mirror's target for its own",
        "etcd",
        _MIRROR + "test_no_mirror_runs_on_with_a_damaged_target",
        ("coord.copying.mirror.target_watch", "revision == self._seen + 1", "revision > self._seen"),
    ),
    _mutant(
        "take each key that a compacted source lacks for one that had a lease",
        "etcd",
        _MIRROR + "test_only_copies_of_keys_with_a_lease_are_deleted_after_a_compaction",
        ("coord.copying.mirror.verification", "digest ^ self.leased.digest", "0"),
    ),
    _mutant(
        "let a page jump to its full size",
        "etcd",
        _MIRROR + "test_pages_stay_small_and_shrink_after_a_timeout",
        ("coord.copying.mirror.json_client", "self.keys + max(self.keys // 8, 1), ", ""),
    ),
    _mutant(
        "give up after a page times out",
        "etcd",
        _MIRROR + "test_pages_stay_small_and_shrink_after_a_timeout",
        ("coord.copying.mirror.json_client", "            except MirrorError:\n", "            except ():\n"),
    ),
)


def hunt(seed: int, setting: str) -> SeedResult:
    """Run the test that `setting` names."""
    import pytest

    status = pytest.main(["-q", "-x", "-p", "no:cacheprovider", "--assert=plain", "--tb=native", setting])
    if status not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):
        raise RuntimeError(f"pytest could not run {setting}: run it yourself to see why")
    return SeedResult(1, f"{setting.rpartition('::')[2]} fails" if status == pytest.ExitCode.TESTS_FAILED else "")
