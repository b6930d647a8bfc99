"""A worker of partitions, one step at a time."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest
import trio

from coord.client.recipes.partitions import Partition, Worker, _HeldName, worker_of
from coord.client.steps import Steps
from coord.errors import OwnershipLost
from coord.protocol.ops import Op
from tests.client.recipes.lock.test_contender import a_lease_deadline
from tests.client.recipes.machine_node import MachineNode, RecipeStepper


def outcome_of(node: MachineNode, steps: Steps[Any]) -> Any:
    stepper = RecipeStepper(node, steps)
    stepper.go_on()
    assert (stepper.is_done, stepper.error) == (True, None)
    return stepper.outcome


def a_worker(node: MachineNode, number: int, names: Iterable[str]) -> Worker:
    worker = worker_of(a_lease_deadline(node, number), "g", list(names))
    outcome_of(node, worker.enter())
    return worker


def started(node: MachineNode, worker: Worker) -> list[str]:
    """Bring the worker's copy up to date, let it act once, and return the names on which it starts to work."""
    outcome_of(node, worker.read())
    return [owner.name for owner in outcome_of(node, worker.next_changes())[1]]


def test_the_error_of_a_lost_partition_says_what_to_ask_for() -> None:
    node = MachineNode()
    worker = a_worker(node, 1, ["a b"])
    started(node, worker)
    outcome_of(node, worker.read())
    (contender,) = outcome_of(node, worker.next_changes())[1]
    text = str(Partition(_HeldName(contender, trio.CancelScope())).loss())
    assert text.startswith("a b is lost: ")
    assert text.endswith("coord explain --lock 'g/partitions/owner/a b'")


@pytest.mark.parametrize("has_copies", [False, True])
@pytest.mark.parametrize("taken", range(3))
def test_a_name_that_another_worker_takes_first_is_not_taken_from_it(taken: int, has_copies: bool) -> None:
    node = MachineNode()
    worker = a_worker(node, 1, "abc")
    other = a_lease_deadline(node, 2)
    for key in worker.names if has_copies else ():
        node.guarded(None, Op.PUT, [key, b"", 0])
    outcome_of(node, worker.read())
    changes = RecipeStepper(node, worker.next_changes())
    while not changes.step.request.is_write:
        changes.go()
    key = list(worker.names)[taken]
    node.guarded(None, Op.PUT, [key, b"", other.lease])
    changes.go_on()
    assert started(node, worker) == []
    assert started(node, worker) == sorted(set("abc") - {worker.names[key]})


@pytest.mark.parametrize("fate", ["deleted", "taken over", "taken again"])
def test_work_starts_only_if_a_read_confirms_what_the_copy_says(fate: str) -> None:
    """S20: the events in the copy may be of any age."""
    node = MachineNode()
    worker = a_worker(node, 1, "ab")
    assert started(node, worker) == []
    outcome_of(node, worker.read())
    key = b"g/partitions/owner/a"
    if fate != "taken over":
        node.guarded(None, Op.DELETE_RANGE, [key])
    if fate != "deleted":
        owner = a_lease_deadline(node, 2) if fate == "taken over" else worker.lease_deadline
        node.guarded(None, Op.PUT, [key, b"", owner.lease])
    assert [owner.name for owner in outcome_of(node, worker.next_changes())[1]] == ["b"]
    assert worker.held_keys() == [b"g/partitions/owner/b"]


def test_a_worker_takes_nothing_more_until_its_copy_shows_what_it_has_taken() -> None:
    node = MachineNode()
    worker = a_worker(node, 1, "ab")
    assert started(node, worker) == []
    assert RecipeStepper(node, worker.next_changes()).outcome == ([], [])
    assert started(node, worker) == ["a", "b"]


@pytest.mark.parametrize("others", [1, 2])
def test_a_list_that_was_written_after_the_copy_is_read_with_its_worker(others: int) -> None:
    node = MachineNode()
    worker = a_worker(node, 1, "abcdef")
    outcome_of(node, worker.read())
    for number in range(others):
        a_worker(node, 2 + number, "abcdef")
    outcome_of(node, worker.next_changes())
    assert len(started(node, worker)) == 6
    assert len(outcome_of(node, worker.next_changes())[0]) == 6 - 6 // (1 + others)


def test_lists_with_the_same_checksum_are_told_apart() -> None:
    node = MachineNode()
    workers = [a_worker(node, number, [name]) for number, name in enumerate(["plumless", "buckeroo"], 1)]
    assert workers[0].value == workers[1].value
    assert [started(node, one) + started(node, one) for one in workers] == [["plumless"], ["buckeroo"]]


@pytest.mark.parametrize("others", [0, 1])
def test_a_worker_whose_lease_ends_before_it_reads_the_lists_is_told_so(others: int) -> None:
    node = MachineNode()
    for number in range(others):
        a_worker(node, 2 + number, "ab")
    worker = a_worker(node, 1, "ab")
    outcome_of(node, worker.read())
    node.guarded(None, Op.LEASE_REVOKE, [worker.lease_deadline.lease])
    changes = RecipeStepper(node, worker.next_changes())
    changes.go_on()
    assert isinstance(changes.error, OwnershipLost)


def test_work_stops_when_the_owner_key_is_deleted() -> None:
    node = MachineNode()
    worker = a_worker(node, 1, "ab")
    assert started(node, worker) + started(node, worker) == ["a", "b"]
    node.guarded(None, Op.DELETE_RANGE, [b"g/partitions/owner/a"])
    outcome_of(node, worker.read())
    assert [owner.name for owner in outcome_of(node, worker.next_changes())[0]] == ["a"]
    assert worker.held_keys() == [b"g/partitions/owner/b"]


def test_lists_are_read_only_for_a_new_worker() -> None:
    node = MachineNode()
    worker = a_worker(node, 1, "ab")
    other = a_worker(node, 2, "c")
    assert started(node, worker) + started(node, worker) == ["a", "b"]
    # Neither a key that only looks like a worker's nor a worker that leaves has a list to read.
    node.guarded(None, Op.PUT, [b"g/partitions/worker-x", b"", worker.lease_deadline.lease])
    node.guarded(None, Op.PUT, [b"g/partitions/worker-0", b"", 0])
    outcome_of(node, other.leave())
    outcome_of(node, worker.read())
    assert RecipeStepper(node, worker.next_changes()).outcome == ([], [])
