"""A power failure may come at any moment of a workload. Each state that it can leave recovers correctly, also twice."""

from __future__ import annotations

import random

import pytest

from coord.errors import DiskFullError
from coord.raft.types import HardState
from coord.testing.sim.disk import SimDisk
from simulators.stores.crash_states import crash_states

from .crashes import check_all_crash_states, check_recovery, workload
from .rig import Rig, random_step


@pytest.mark.slow
def test_every_crash_state_of_a_workload_recovers() -> None:
    rig = Rig()
    assert check_all_crash_states(rig, random_states=40) > 2000
    operations = [operation.split()[0] for operation in rig.disk.operations]
    assert {"create", "write", "sync", "rename"} <= set(operations)
    recycled = [line for line in rig.disk.operations if line.startswith("rename 0")]
    assert len(recycled) >= 2, "the workload should recycle segments"


def test_every_crash_state_of_the_first_start_recovers() -> None:
    rig = Rig()

    def observe_disk(_: str) -> None:
        for image in crash_states(rig.disk):
            _, found = rig.recover_on(image)
            assert (found.entries, found.hard_state) == ([], HardState())

    rig.disk.observer = observe_disk
    rig.recover()
    assert rig.disk.operations


@pytest.mark.slow
def test_every_crash_state_of_a_recovery_recovers() -> None:
    rig = Rig()
    rig.recover()
    workload(rig)
    rig.release(22)
    torn = rig.issue([(rig.model.acknowledged.last_index + 1, 3, b"torn" * 300)])
    images = 0

    def observe_disk(operation: str) -> None:
        nonlocal images
        if not operation.startswith("write"):
            return
        for number, image in enumerate(crash_states(rig.disk, seed=3)):

            def observe_recovery(_: str, image: SimDisk = image) -> None:
                nonlocal images
                for second in crash_states(image, random_states=1, seed=images):
                    check_recovery(rig, second)
                    images += 1

            image.observer = observe_recovery
            rig.recover_on(image)
            assert number < 1000

    rig.disk.observer = observe_disk
    torn()
    assert images > 20


@pytest.mark.slow
def test_random_workloads_survive_random_crashes() -> None:
    for seed in range(150):
        rng = random.Random(seed)
        rig = Rig(disk=SimDisk(seed))
        rig.recover()
        for _ in range(4):
            countdown = rng.randrange(1, 60)

            def fuse(_: str) -> None:
                nonlocal countdown
                countdown -= 1
                if countdown == 0:
                    raise KeyboardInterrupt

            rig.disk.observer = fuse
            try:
                while True:
                    random_step(rig, rng)
            except KeyboardInterrupt:
                rig.disk.observer = None
            if rng.random() < 0.7:
                rig.disk.crash()
            else:
                rig.disk.restart()
            rig.recover()


def test_a_full_disk_and_a_crash_after_it() -> None:
    full = 0
    for seed in range(60):
        rng = random.Random(seed)
        rig = Rig(disk=SimDisk(seed))
        rig.recover()
        rig.disk.write_budget_bytes = rng.randrange(20_000)
        try:
            while True:
                random_step(rig, rng)
        except DiskFullError:
            full += 1
        rig.disk.write_budget_bytes = None
        rig.disk.crash()
        rig.recover()
    assert full == 60
