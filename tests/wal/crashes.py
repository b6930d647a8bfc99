"""A workload with all operations of a log, and the check of every state that a power failure can leave."""

from __future__ import annotations

from coord.raft.types import HardState
from coord.testing.sim.disk import SimDisk
from coord.wal.batch import SnapshotMark
from simulators.stores.crash_states import crash_states

from .rig import Rig


def check_recovery(rig: Rig, image: SimDisk) -> None:
    """Recover from a crash state. Then do it again, with and without another power failure."""
    wal, found = rig.recover_on(image)
    rig.model.check(found)
    for disk in (image.image(lambda _: 0), image.image()):
        _, again = rig.recover_on(disk)
        assert (again.hard_state, again.snapshot, again.entries) == (
            found.hard_state,
            found.snapshot,
            found.entries,
        )
    # The log can be used: a new entry is found, and nothing else comes back.
    index = found.last_index + 1
    entry = (index, found.hard_state.term + 1, b"after")
    wal.plan([entry], HardState(found.hard_state.term + 1, 0, found.hard_state.commit)).run()
    _, grown = rig.recover_on(image.image(lambda _: 0))
    assert grown.entries == [*found.entries, entry]


def workload(rig: Rig) -> None:
    """Use a new, a prepared and a recycled segment. Overwrite entries, release segments and install a snapshot."""
    rig.append(700)
    rig.append(100, 900)
    rig.prepare()
    rig.append(1500, 600)
    rig.append(10)
    rig.write([(4, 2, b"new" * 200), (5, 2, b"leader" * 90)], HardState(2, 3, 3))
    rig.append(1200)
    rig.append(1800)
    rig.write((), HardState(2, 3, 5))
    assert rig.release(5)
    rig.append(2000)
    rig.append(2500)
    rig.write((), HardState(3, 1, 8), SnapshotMark(20, 3, b"members"))
    assert rig.release(20)
    rig.append(600, 600, 600, 600, 600, 600, 600, 600, 600)
    rig.append(50)


def check_all_crash_states(rig: Rig, *, random_states: int) -> int:
    """Recover from each crash state at each operation of the workload. Return how many states there were."""
    images = 0

    def observe_disk(_: str) -> None:
        nonlocal images
        for image in crash_states(rig.disk, random_states=random_states, seed=images):
            check_recovery(rig, image)
            images += 1

    rig.recover()
    rig.disk.observer = observe_disk
    workload(rig)
    return images
