"""The time since which a contender holds its lock is true, also after compactions and restarts."""

from __future__ import annotations

from random import Random

import pytest

from coord.codec import decode, encode
from coord.mvcc.machine import StateMachine
from coord.mvcc.revisions.restore import restored_lease
from coord.mvcc.slicing import SliceBudget
from coord.mvcc.state_hash import digest_steps
from coord.protocol.entries import encode_version
from coord.protocol.features import LEASE_HOLDERS
from coord.protocol.ops import Resolved
from tests.mvcc.rig import COMPACT, DELETE, GRANT, PUT, Rig, run

LEASES = range(1, 7)


def new_rig(name: str = "ann") -> Rig:
    rig = Rig()
    rig.apply(encode_version(LEASE_HOLDERS.since))
    for lease in LEASES:
        rig.entry([0, GRANT, None, [9, lease]], resolved={0: (Resolved.LEASE, lease, 9, [name, "host:1"])})
    tell_time(rig.machine)
    return rig


def tell_time(machine: StateMachine) -> None:
    """Let the time of a revision be its number, until it is compacted."""
    machine.locks.time_ms = lambda revision: revision * (revision >= machine.compact_revision)


def holding(queue: list[bytes], kind: str) -> list[bytes]:
    if kind != "read_write":
        return queue[: 3 if kind == "semaphore" else 1]
    readers = [key for place, key in enumerate(queue) if all(b"read" in other for other in queue[: place + 1])]
    return readers or queue[:1]


@pytest.mark.parametrize("kind", ["lock", "semaphore", "read_write"])
def test_each_holder_holds_since_the_revision_at_which_it_got_the_lock(kind: str) -> None:
    rig = new_rig()
    random = Random(1)
    machine = rig.machine
    queue = list[bytes]()
    since = dict[bytes, int]()
    for step in range(300):
        lease = random.choice(LEASES)
        key = b"a/%s%x" % ((b"read/" if lease > 2 else b"write/") * (kind == "read_write"), lease)
        before = holding(queue, kind)
        if key in queue:
            queue.remove(key)
            rig.entry([0, DELETE, None, [key]])
        else:
            queue.append(key)
            resolved = {0: (Resolved.PERMITS, 3)} if kind == "semaphore" else None
            rig.entry([0, PUT, None, [key, b"", lease]], resolved=resolved)
        since.update({one: machine.revision for one in (key, *holding(queue, kind)) if one == key or one not in before})
        if random.random() < 0.2:
            rig.entry([0, COMPACT, None, [machine.revision - random.randrange(4)]])
            rig.compact_physically()
        if step % 50 == 0:
            machine.flush_rows()
            run(machine.reload())
            tell_time(machine)
        found = run(machine.locks.queue((b"a", kind == "read_write"), SliceBudget()))
        assert [one.key for one in found.contenders[: found.held]] == holding(queue, kind)
        times = run(machine.locks.since_ms(found, len(queue), machine.compact_revision, SliceBudget()))
        assert times == [since[one] for one in queue], step


def test_holders_are_hashed_and_restored() -> None:
    ann, bob = (run(digest_steps(new_rig(name).machine.copy_state())) for name in ("ann", "bob"))
    assert ann != bob
    leases = new_rig().machine.locks.leases
    without_checkpoint = leases.row(1)
    leases.checkpoint(1, 500)
    assert decode(restored_lease(encode(leases.row(1)))) == without_checkpoint
    assert without_checkpoint[3][0] == "ann"
