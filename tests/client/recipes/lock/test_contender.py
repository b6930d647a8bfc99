"""Who owns a name, step by step on a real state machine, and in random orders."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

from coord.client.fence import guard_of
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.client.recipes.lock.contender import (
    Contender,
    lock_of,
    read_lock_of,
    semaphore_of,
    write_lock_of,
)
from coord.client.requests import range_arguments
from coord.errors import DeadlineExceeded, FenceLost, LockLost, SessionLost
from coord.protocol.ops import Op
from coord.types import LeaseId
from tests.client.recipes.machine_node import MachineNode, RecipeStepper

Make = Callable[[LeaseDeadline], Contender]


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


def a_lease_deadline(node: MachineNode, lease: int, clock: Clock | None = None) -> LeaseDeadline:
    clock = clock or Clock()
    node.guarded(None, Op.LEASE_GRANT, [10, lease])
    lease_deadline = LeaseDeadline(clock, LeaseId(lease))
    lease_deadline.acknowledged(clock(), 10)
    return lease_deadline


def a_lock(node: MachineNode, lease: int, name: str = "a") -> Contender:
    return lock_of(a_lease_deadline(node, lease), name)


def entering(node: MachineNode, contender: Contender, **how: bool) -> RecipeStepper:
    stepper = RecipeStepper(node, contender.enter(**how))
    stepper.go_on()
    return stepper


def left(node: MachineNode, contender: Contender) -> None:
    stepper = RecipeStepper(node, contender.leave())
    stepper.go_on()
    assert (stepper.is_done, stepper.error) == (True, None)


def test_the_key_is_the_name_and_the_lease_in_hex() -> None:
    """S25: etcd's clients write it in the same form."""
    node = MachineNode()
    for lease, key in ((1, b"a/1"), (0xBEEF, b"a/beef"), (2**63 - 1, b"a/7fffffffffffffff")):
        contender = a_lock(node, lease)
        assert entering(node, contender).outcome is True
        assert node.keys_below(b"a/") == [key]
        left(node, contender)


def test_an_uncontended_lock_takes_one_write() -> None:
    node = MachineNode()
    contender = a_lock(node, 5)
    stepper = entering(node, contender)
    assert [request.is_write for request in stepper.asked] == [True]
    assert contender.create_revision == node.revision


def test_a_contender_that_gives_up_is_skipped() -> None:
    node = MachineNode()
    contenders = [a_lock(node, 10 + place) for place in range(4)]
    steppers = [entering(node, contender) for contender in contenders]
    left(node, contenders[2])
    steppers[3].go_on()
    assert steppers[3].is_blocked
    left(node, contenders[0])
    left(node, contenders[1])
    steppers[3].go_on()
    assert steppers[3].outcome is True


def test_no_late_delete_frees_the_next_holder_of_a_session() -> None:
    """S26: neither the release itself, nor the delete by which the next try has made room."""
    node = MachineNode()
    first = a_lock(node, 5)
    entering(node, first)
    release = first.release()
    second = lock_of(first.lease_deadline, "a")
    stepper = entering(node, second)
    assert (stepper.outcome, second.create_revision) == (True, node.revision)
    with pytest.raises(FenceLost):
        node.guarded(guard_of(release.fence), release.code, release.arguments)
    node.guarded(None, stepper.asked[1].code, stepper.asked[1].arguments)
    assert node.keys_below(b"a/") == [second.key]


def test_a_key_that_is_no_contender_does_not_count() -> None:
    """S25: keys with a wrong name or a wrong lease are ignored, however many there are."""
    node = MachineNode()
    node.guarded(None, Op.LEASE_GRANT, [10, 0xAB])
    for key in (b"a/1", b"a/AB", b"a/0ab", b"a/zzz", b"a/ab/1", b"a/abc"):
        node.guarded(None, Op.PUT, [key, b"", 0xAB])
    node.guarded(None, Op.PUT, [b"a/ff", b""])
    for number in range(100):
        node.guarded(None, Op.PUT, [b"a/c-%d" % number, b"", 0xAB])
    contender = a_lock(node, 5)
    assert entering(node, contender).outcome is True
    # A real contender among them does count.
    left(node, contender)
    node.guarded(None, Op.PUT, [b"a/ab", b"", 0xAB])
    for number in range(100):
        node.guarded(None, Op.PUT, [b"a/d-%d" % number, b"", 0xAB])
    assert entering(node, contender).is_blocked


def test_a_lock_inside_the_name_of_another_is_another_lock() -> None:
    node = MachineNode()
    outer = a_lock(node, 5, "a")
    inner = a_lock(node, 6, "a/b")
    assert entering(node, inner).outcome is True
    assert entering(node, outer).outcome is True


@pytest.mark.parametrize(
    "make", [lock_of, write_lock_of, lambda lease_deadline, name: semaphore_of(lease_deadline, name, 1)]
)
def test_a_contender_whose_key_was_deleted_never_gets_the_lock(make: Callable[[LeaseDeadline, str], Contender]) -> None:
    node = MachineNode()
    first = make(a_lease_deadline(node, 5), "a")
    second = make(a_lease_deadline(node, 6), "a")
    entering(node, first)
    stepper = entering(node, second)
    node.expire(6)
    left(node, first)
    stepper.go_on()
    assert isinstance(stepper.error, LockLost)


def test_a_contender_whose_key_was_recreated_never_gets_the_lock() -> None:
    node = MachineNode()
    first = a_lock(node, 5)
    second = a_lock(node, 6)
    entering(node, first)
    stepper = entering(node, second)
    node.guarded(None, Op.DELETE_RANGE, [second.key])
    node.guarded(None, Op.PUT, [second.key, b"", 6])
    left(node, first)
    stepper.go_on()
    assert isinstance(stepper.error, LockLost)


def test_an_answer_after_the_lease_deadline_gives_no_ownership() -> None:
    """S20, S24: this holds for the answer to the write itself, and for the answer to a read."""
    node = MachineNode()
    for asks in (1, 2):
        clock = Clock()
        first = a_lock(node, 10 * asks)
        second = lock_of(a_lease_deadline(node, 10 * asks + 1, clock), "a")
        if asks == 2:
            entering(node, first)
        stepper = RecipeStepper(node, second.enter())
        if asks == 2:
            stepper.go_on()
            left(node, first)
        clock.now += 9
        stepper.go()
        assert isinstance(stepper.error, SessionLost)
        left(node, second)


def test_nothing_is_sent_after_the_deadline() -> None:
    node = MachineNode()
    clock = Clock()
    contender = lock_of(a_lease_deadline(node, 5, clock), "a")
    clock.now += 9
    stepper = RecipeStepper(node, contender.enter())
    assert stepper.asked == []
    assert isinstance(stepper.error, SessionLost)


def test_a_lease_that_the_cluster_has_ended_ends_the_session() -> None:
    node = MachineNode()
    contender = a_lock(node, 5)
    node.expire(5)
    stepper = entering(node, contender)
    assert isinstance(stepper.error, SessionLost)
    assert contender.lease_deadline.is_lost


def test_trying_once_does_not_wait() -> None:
    node = MachineNode()
    entering(node, a_lock(node, 5))
    stepper = entering(node, a_lock(node, 6), tries_once=True)
    assert stepper.outcome is False


def test_watching_an_owners_key_ends_when_it_is_deleted() -> None:
    node = MachineNode()
    contender = a_lock(node, 5)
    entering(node, contender)
    stepper = RecipeStepper(node, contender.watch_key())
    stepper.go_on()
    assert not stepper.is_done
    # A new value leaves the ownership as it is. A key that was deleted and created again is a different one.
    node.guarded(None, Op.PUT, [contender.key, b"new", 5])
    stepper.go_on()
    assert not stepper.is_done
    node.guarded(None, Op.DELETE_RANGE, [contender.key])
    node.guarded(None, Op.PUT, [contender.key, b"", 5])
    stepper.go_on()
    assert stepper.outcome == "its key was deleted"


@pytest.mark.parametrize("lease", [0, 6])
def test_an_owner_learns_that_its_key_has_lost_its_lease(lease) -> None:
    node = MachineNode()
    owner = a_lock(node, 5)
    successor = a_lock(node, 6)
    entering(node, owner)
    stepper = RecipeStepper(node, owner.watch_key())
    stepper.go_on()
    node.guarded(None, Op.PUT, [owner.key, b"by hand", lease])
    assert entering(node, successor).outcome is True
    stepper.go_on()
    assert stepper.outcome == "its key was overwritten by a put without its lease"
    with pytest.raises(FenceLost):
        node.guarded([owner.key, owner.create_revision], Op.PUT, [b"data", b"stale"])


def a_watching_owner(node):
    owner = a_lock(node, 5)
    entering(node, owner)
    stepper = RecipeStepper(node, owner.watch_key())
    stepper.go_on()
    return owner, stepper


@pytest.mark.parametrize("leases", [(0,), (5, 0), (6,)])
@pytest.mark.parametrize("earlier_puts", [0, 2])
def test_at_a_low_cluster_version_an_owner_learns_that_its_key_has_lost_its_lease(leases, earlier_puts) -> None:
    node = MachineNode()
    a_lock(node, 6)
    owner, stepper = a_watching_owner(node)
    for _ in range(earlier_puts):
        node.guarded(None, Op.PUT, [owner.key, b"new", 5])
    stepper.go_on()
    assert not stepper.is_done
    for lease in leases:
        node.guarded(None, Op.PUT, [owner.key, b"by hand", lease])
    stepper.go_on()
    assert stepper.outcome == "its key was overwritten by a put without its lease"
    assert node.keys_below(owner.prefix) == []


def test_an_owner_learns_that_its_key_is_gone() -> None:
    node = MachineNode()
    owner, stepper = a_watching_owner(node)
    node.guarded(None, Op.DELETE_RANGE, [owner.key])
    stepper.go_on()
    assert stepper.outcome == "its key was deleted"


def test_an_owner_does_not_fetch_the_value_of_its_key() -> None:
    node = MachineNode()
    owner, stepper = a_watching_owner(node)
    node.guarded(None, Op.PUT, [owner.key, b"a large value", 5])
    stepper.go()
    assert stepper.step.request.arguments == range_arguments(owner.key, {"keys_only": True, "revision": 0}, 0)


def test_an_owner_reads_its_key_once_after_many_puts() -> None:
    node = MachineNode()
    owner, stepper = a_watching_owner(node)
    for _ in range(100):
        node.guarded(None, Op.PUT, [owner.key, b"new", 5])
    stepper.go_on()
    assert stepper.is_blocked
    assert len(stepper.asked) == 1


def test_an_owner_that_cannot_delete_its_key_still_learns_of_the_loss() -> None:
    node = MachineNode()
    owner, stepper = a_watching_owner(node)
    node.guarded(None, Op.PUT, [owner.key, b"by hand"])
    stepper.go()
    stepper.go()
    assert stepper.step.request.is_write
    assert stepper.step.timeout < 1
    with pytest.raises(StopIteration, match="its key was overwritten by a put without its lease"):
        stepper.steps.throw(DeadlineExceeded("no answer"))


def test_a_late_delete_of_a_lost_key_spares_the_next_key_of_the_session() -> None:
    node = MachineNode()
    owner, stepper = a_watching_owner(node)
    node.guarded(None, Op.PUT, [owner.key, b"by hand"])
    stepper.go()
    stepper.go()
    node.guarded(None, Op.DELETE_RANGE, [owner.key])
    node.guarded(None, Op.PUT, [owner.key, b"", 5])
    stepper.go_on()
    assert stepper.outcome == "its key was overwritten by a put without its lease"
    assert node.keys_below(owner.prefix) == [owner.key]


def test_readers_share_and_writers_do_not() -> None:
    node = MachineNode()
    kinds = "rrwrrwr"
    makes = {"r": read_lock_of, "w": write_lock_of}
    contenders = [makes[kind](a_lease_deadline(node, 10 + place), "a") for place, kind in enumerate(kinds)]
    steppers = [entering(node, contender) for contender in contenders]

    def owners() -> str:
        for stepper in steppers:
            stepper.go_on()
        return "".join(str(place) for place, stepper in enumerate(steppers) if stepper.outcome and place not in gone)

    gone: set[int] = set()
    scenario = [owners()]
    for place in (1, 0, 2, 3, 4, 5, 6):
        left(node, contenders[place])
        gone.add(place)
        scenario.append(owners())
    assert scenario == ["01", "0", "2", "34", "4", "5", "6", ""]


def test_a_permit_that_comes_free_goes_to_the_first_waiter_and_wakes_no_other() -> None:
    node = MachineNode()
    contenders = [semaphore_of(a_lease_deadline(node, 10 + place), "s", 3) for place in range(8)]
    steppers = [entering(node, contender) for contender in contenders]
    assert [stepper.outcome for stepper in steppers] == [True] * 3 + [None] * 5
    # Whichever owner leaves, only the next one in line wakes.
    for gone, (place, waiter) in enumerate(((1, 3), (3, 4), (0, 5), (2, 6))):
        left(node, contenders[place])
        awake = [number for number in range(waiter, 8) if not steppers[number].is_blocked]
        assert awake == [waiter], gone
        steppers[waiter].go_on()
        assert steppers[waiter].outcome is True
        for stepper in steppers:
            stepper.go_on()
    assert sum(stepper.outcome is True for stepper in steppers) == 7


def test_the_owner_is_the_first_contender_with_its_value() -> None:
    node = MachineNode()
    entering(node, lock_of(a_lease_deadline(node, 0xF), "a", b"me"))
    second = a_lock(node, 1)
    entering(node, second)
    stepper = RecipeStepper(node, second.find_owner())
    stepper.go_on()
    assert (stepper.outcome.key, stepper.outcome.value) == (b"a/f", b"me")
    stepper = RecipeStepper(node, a_lock(node, 2, "nobody").find_owner())
    stepper.go_on()
    assert (stepper.is_done, stepper.outcome) == (True, None)


MIXES: dict[str, Callable[[random.Random, LeaseDeadline], Contender]] = {
    "locks": lambda _, lease_deadline: lock_of(lease_deadline, "a"),
    "read and write locks": lambda randomness, lease_deadline: randomness.choice([read_lock_of, write_lock_of])(
        lease_deadline, "a"
    ),
    "semaphores": lambda _, lease_deadline: semaphore_of(lease_deadline, "a", 3),
}


def may_share(owners: list[Contender]) -> bool:
    if any(owner.prefix.endswith(b"/read/") for owner in owners):
        return all(owner.prefix.endswith(b"/read/") for owner in owners)
    return len(owners) <= owners[0].permits


def ahead_of(contender: Contender, held: dict[bytes, list[Any]]) -> list[bytes]:
    own = held.get(contender.key)
    if own is None:
        return [contender.key] * contender.permits  # it learns of the loss later, and leaves
    return [
        key for key, kv in held.items() if kv[1] < own[1] and any(key.startswith(prefix) for prefix in contender.rivals)
    ]


@pytest.mark.parametrize("mix", MIXES)
@pytest.mark.nightly_but(36)
@pytest.mark.parametrize("seed", range(40))
def test_mutual_exclusion_and_progress_hold_in_any_order(mix: str, seed: int) -> None:
    """Steps, leaves and expired leases in random order: there are never too many owners, and never a deadlock."""
    randomness = random.Random(f"{mix} {seed}")
    node = MachineNode()
    steppers: dict[RecipeStepper, Contender] = {}
    begun = 0
    acquired = 0
    while begun < 40 or steppers:
        held = {kv[0]: kv for kv in node.rig.range(b"a/", b"a0")[0]}
        owners = [
            contender
            for stepper, contender in steppers.items()
            if stepper.outcome and held.get(contender.key, [0, 0])[1] == contender.create_revision
        ]
        assert not owners or may_share(owners)
        free = [stepper for stepper in steppers if not stepper.is_done and not stepper.is_blocked]
        done = [stepper for stepper in steppers if stepper.is_done]
        assert free or done or begun < 40, "nobody can move"
        if not free:
            for stepper, contender in steppers.items():
                assert stepper.is_done or len(ahead_of(contender, held)) >= contender.permits, "nobody tells it to go"
        what = randomness.random()
        if begun < 40 and (what < 0.2 or not steppers):
            begun += 1
            contender = MIXES[mix](randomness, a_lease_deadline(node, begun + 1))
            steppers[RecipeStepper(node, contender.enter())] = contender
        elif free and what < 0.8:
            stepper = randomness.choice(free)
            stepper.go(was_sent_once=randomness.random() < 0.8)
            acquired += stepper.outcome is True
        elif what < 0.9 and steppers and begun < 40:
            # The contender gives up, or its lease ends.
            stepper = randomness.choice(list(steppers))
            contender = steppers[stepper]
            if randomness.random() < 0.5 and contender.lease_deadline.lease in node.leases_left:
                node.expire(contender.lease_deadline.lease)
            else:
                left(node, steppers.pop(stepper))
        elif done:
            stepper = randomness.choice(done)
            assert stepper.error is None or isinstance(stepper.error, LockLost | SessionLost)
            left(node, steppers.pop(stepper))
    assert acquired >= 10
    assert node.keys_below(b"a/") == []
