"""What a member saves about the others is written on a thread, one write at a time (S48)."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from coord.errors import DiskError, DiskFullError
from coord.node.storage.directory_writer import DirectoryWriter
from tests.node.fake_context import fake_context
from tests.node.held_worker import HeldWorker
from tests.store.test_data_directory import simulated, start


class Rig:
    def __init__(self) -> None:
        self.directory = start(simulated())
        self.worker = HeldWorker()
        self.calls = []
        self.writer = DirectoryWriter(fake_context())
        self.writer.env = SimpleNamespace(directory=self.directory, directory_worker=self.worker)
        self.writer.log = lambda event, **_: self.calls.append(event)
        self.writer.wake = lambda: self.calls.append("wake")

    async def wait_for(self, member: int) -> None:
        self.directory.note_peer(member, 5, 1, 6)
        try:
            await self.writer.wait_for_peer(member)
        except DiskFullError:
            self.calls.append("full")
        else:
            self.calls.append(member)


def test_what_is_learned_during_a_write_goes_into_the_next() -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rig.wait_for, 2)
            await wait_all_tasks_blocked()
            job, done = rig.worker.jobs.pop()
            job()
            nursery.start_soon(rig.wait_for, 3)
            await wait_all_tasks_blocked()
            assert (rig.worker.jobs, rig.calls) == ([], [])
            done(None)
            assert len(rig.worker.jobs) == 1
            await wait_all_tasks_blocked()
            assert rig.calls == [2]
            rig.worker.work()
        assert (rig.worker.jobs, rig.calls, rig.writer.turn()) == ([], [2, 3], False)

    rig = Rig()
    trio.run(main)


def test_a_full_disk_refuses_those_who_wait_and_a_failed_one_ends_the_node() -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rig.wait_for, 2)
            await wait_all_tasks_blocked()
            rig.worker.jobs.pop()[1](DiskFullError("no space"))
        assert (rig.worker.jobs, rig.calls, rig.writer.turn()) == ([], ["node.past.unwritten", "full"], False)
        rig.writer.write()
        rig.worker.jobs.pop()[1](DiskError("broken"))
        assert rig.calls[2:] == ["wake"]
        with pytest.raises(DiskError, match="broken"):
            rig.writer.turn()

    rig = Rig()
    trio.run(main)


def test_a_new_boot_of_a_known_member_is_saved_before_its_hello_is_answered() -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rig.wait_for, 2)
            await wait_all_tasks_blocked()
            assert rig.calls == []
            rig.worker.work()
        assert rig.calls == [2]

    rig = Rig()
    rig.directory.note_peer(2, 5, 0, 7)
    rig.directory.save()
    trio.run(main)
