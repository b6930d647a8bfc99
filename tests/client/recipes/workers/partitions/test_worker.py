"""A worker of partitions, one step at a time."""

from __future__ import annotations

import pytest

from coord.client.recipes.workers.partitions.steps import worker_of
from coord.protocol.ops import Op
from tests.client.recipes.locks.lock.test_contender import a_lease_deadline
from tests.client.recipes.machine_node import MachineNode, RecipeStepper


@pytest.mark.parametrize("has_copies", [False, True])
@pytest.mark.parametrize("taken", range(3))
def test_a_name_that_another_worker_takes_first_is_not_taken_from_it(taken: int, has_copies: bool) -> None:
    node = MachineNode()
    worker = worker_of(a_lease_deadline(node, 1), "g", ["a", "b", "c"])
    other = a_lease_deadline(node, 2)
    RecipeStepper(node, worker.enter()).go_on()
    for key in worker.names if has_copies else ():
        node.guarded(None, Op.PUT, [key, b"", 0])
    changes = RecipeStepper(node, worker.next_changes())
    while not changes.step.request.is_write:
        changes.go()
    key = list(worker.names)[taken]
    node.guarded(None, Op.PUT, [key, b"", other.lease])
    changes.go_on()
    _, to_start = changes.outcome
    assert {owner.key for owner in to_start} == worker.names.keys() - {key}
