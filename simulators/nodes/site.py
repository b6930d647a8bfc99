"""Machines of several related clusters on one network, and what an operator does to them (S49).

A writer on each machine notes which cluster acknowledges, and with which revision. So the checks judge by what clients
get, and not by what members say of themselves.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from io import BytesIO
from itertools import product
from typing import Final

import trio
from attrs import define, evolve, field

from coord.disk import RealDisk
from coord.errors import ApiError, Kind
from coord.mvcc.revisions.revision_floor import SHORT
from coord.node.node import Node
from coord.node.successors.succession import ClusterStopped
from coord.protocol.ops import Method
from coord.store.offline.policy import BY_HAND, Policy
from coord.store.offline.reader import open_member
from coord.store.offline.recover import force_new_cluster
from coord.store.offline.restore import NewCluster, restore
from coord.store.resume_request import requesting
from coord.testing.cluster import PING_TIMEOUTS, TracingLog
from coord.testing.deterministic import Freezer, fork
from coord.testing.programs import Programs
from coord.testing.sim.network import SimNetwork
from coord.testing.sim.node import SimClient, SimHost, SimSettings
from simulators.nodes.data_dirs import export_data_dir, import_data_dir, temp_directory
from simulators.nodes.hosts.rotations import key_of

SETTLE_S: Final = 4.0
"""Clusters that reach each other have chosen within this time, and the chosen one has a leader."""
BREAK_S: Final = 6.0
"""A quorum that is lost for so long has had a break."""
_WRITE_S: Final = 0.3


@define
class Report:
    """The result of a run."""

    seed: int
    story: str
    found: list[str] = field(factory=list)
    happened: Counter[str] = field(factory=Counter)
    lines: int = 0

    def __str__(self) -> str:
        return f"seed {self.seed}: {'FAILED' if self.found else 'ok'}, {self.story}"


@define(eq=False)
class Machine:
    """A host whose node starts over when its cluster stops, as `coord serve` does."""

    host: SimHost
    node: Node | None = None
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    ended: trio.Event | None = None


@define(eq=False)
class Site:
    """All machines of a story, whichever cluster they belong to."""

    report: Report
    randomness: random.Random
    nursery: trio.Nursery
    trace: Callable[..., None]
    network: SimNetwork = field(init=False)
    programs: Programs = field(init=False)
    machines: dict[str, Machine] = field(factory=dict)
    acknowledged: list[tuple[float, int, int]] = field(factory=list)
    """When each acknowledged write began, its cluster, and its revision or fencing token."""
    quiet: set[str] = field(factory=set)
    """Nobody writes at these machines until the next `expect` has let all settle."""
    has_keys: bool = False

    def __attrs_post_init__(self) -> None:
        self.network = SimNetwork(fork(self.randomness), PING_TIMEOUTS)
        self.programs = Programs(self.network, Freezer(), fork(self.randomness))

    def make(self, *names: str) -> None:
        """Set up empty machines with the flags of one cluster."""
        for name in names:
            log = TracingLog(name, self.trace, self.report.happened)
            settings = SimSettings(name, names, self.network, options={"founds_newest": True}, epoch_s=SHORT.min_s)
            if self.has_keys:
                settings.options["key"] = self.network.keys[name] = key_of(name)
            self.machines[name] = Machine(SimHost(self._random64(), settings, log))

    async def found(self, size: int) -> list[str]:
        """Start a cluster, and return the names of its members in any order."""
        names = [f"n{number + 1}" for number in range(size)]
        self.make(*names)
        self.start(*names)
        await self.serving(*names)
        # Else a member would not know its cluster after a power cut.
        await trio.sleep(2.0)
        return self.randomness.sample(names, size)

    def start(self, *names: str) -> None:
        """Start the processes of machines."""
        for name in names:
            self.trace("start", member=name)
            machine = self.machines[name]
            machine.scope = trio.CancelScope()
            machine.ended = trio.Event()
            self.nursery.start_soon(self._run, name, machine, machine.ended)

    async def kill(self, *names: str) -> None:
        """Cut the power of machines."""
        for name in names:
            self.trace("kill", member=name)
            self.network.kill(name)
            self.machines[name].scope.cancel()
        for machine in map(self.machines.__getitem__, names):
            if machine.ended is not None:
                await machine.ended.wait()
            machine.host.lose_power()

    async def serving(self, *names: str) -> int:
        """Wait until these members serve, and return their cluster."""
        with trio.fail_after(30):
            while not all(map(self._serves, names)):  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.05)
        return self.node(names[0]).cluster_id

    def node(self, name: str) -> Node:
        """Return the node of a machine that serves."""
        node = self.machines[name].node
        assert node is not None, f"{name} does not serve"
        return node

    def leader_of(self, name: str) -> Node:
        """Return the node that a member follows, or its own if it leads."""
        own = self.node(name)
        nodes = (machine.node for machine in self.machines.values())
        return next(
            node for node in nodes if node and (node.cluster_id, node.member_id) == (own.cluster_id, own.raft.leader_id)
        )

    def cut(self, some: Collection[str], others: Collection[str]) -> None:
        """Let nothing pass between two groups."""
        self.trace("cut", some=some, others=others)
        for one, other in product(some, others):
            self.network.cut(one, other)
            self.network.cut(other, one)

    def heal(self, some: Collection[str], others: Collection[str]) -> None:
        """Undo `cut`."""
        self.trace("heal", some=some, others=others)
        for one, other in product(some, others):
            self.network.heal(one, other)
            self.network.heal(other, one)

    async def back_up(self, name: str) -> bytes:
        """Return a backup from a member."""
        client = SimClient(self.node(name))
        backup_id, size, data = await client.request(Method.SNAPSHOT, [])
        while not size or len(data) < size:
            await trio.sleep(0.01)
            _, size, chunk = await client.request(Method.SNAPSHOT, [backup_id, len(data)])
            data += chunk
        await client.request(Method.SNAPSHOT, [backup_id, size])
        return bytes(data)

    def recover(self, name: str, policy: Policy = BY_HAND) -> None:
        """Do what `coord recover --force` does."""
        self.trace("recover", member=name)
        host = self.machines[name].host
        with temp_directory() as work:
            export_data_dir(host, work)
            with open_member(RealDisk(), work) as survivor:
                force_new_cluster(RealDisk(), survivor, self._random64, policy=policy, wall_clock=host.wall_clock)
            import_data_dir(work, host)

    def restore(self, name: str, backup: bytes, *, is_alone: bool = False) -> None:
        """Do what `coord snapshot restore` does. With `is_alone`, the new cluster has no other members."""
        self.trace("restore", member=name, is_alone=is_alone)
        host = self.machines[name].host
        if is_alone:
            host.settings = evolve(host.settings, names=(name,), is_existing=False)
        flags = host.settings.flags
        (own,) = (evolve(one, client_urls=flags.client_urls) for one in flags.members if one.id == flags.member_id)
        own = evolve(own, key=self.network.keys[name] if self.has_keys else b"")
        members = NewCluster(flags.token, own, [one for one in flags.members if one.id != own.id])
        with temp_directory() as work:
            restore(RealDisk(), BytesIO(backup).read, "", work, members, self._random64, wall_clock=host.wall_clock)
            import_data_dir(work, host)

    def change_key(self, name: str) -> None:
        """Make a machine that is off a new host at the same address."""
        host = self.machines[name].host
        host.settings.options["key"] = self.network.keys[name] = self.randomness.randbytes(32)
        host.member_keys = None

    def warns_of_split(self, name: str) -> bool:
        """Return whether a machine says that two clusters serve."""
        node = self.machines[name].node
        return node is not None and any(text.startswith(Kind.SPLIT_BRAIN) for text in node.warnings.values())

    def replace(self, name: str, backup: bytes) -> None:
        """Make a successor on a machine, in one of the ways."""
        if self.randomness.random() < 0.5:
            self.recover(name)
        else:
            self.restore(name, backup, is_alone=self.randomness.random() < 0.3)

    async def rejoin(self, name: str) -> None:
        """Start a machine with an empty disk, and wait until it is a voter."""
        await self.kill(name)
        host = self.machines[name].host
        host.wipe()
        host.settings = evolve(host.settings, is_existing=True)
        self.start(name)
        await self.serving(name)
        await trio.sleep(2.0)

    async def try_resume(self, name: str, *, is_forced: bool = False) -> str:
        """Do what `coord recover --resume` does. Return the refusal, or an empty text."""
        self.trace("resume", member=name)
        host = self.machines[name].host
        request = requesting(host.disk, host.directory.path, self._random64(), is_forced=is_forced)
        with trio.fail_after(30), request as refusal:
            while host.directory.lineage.stopped and not refusal():  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.05)
            return refusal()

    async def resume(self, name: str) -> None:
        """Resume a cluster, and check that this works."""
        await trio.sleep(0.1)  # machines that were just started begin to listen
        refusal = await self.try_resume(name)
        assert not refusal, refusal

    async def expect_refusal(self, name: str, why: str) -> None:
        """Check that a resume is refused for this reason."""
        refusal = await self.try_resume(name)
        assert why in refusal, f"a resume must be refused with {why!r}, but got {refusal!r}"

    async def expect(self, serving: Collection[int], why: str, *, since: float | None = None) -> None:
        """Check that these clusters acknowledge writes when all has settled, and no other does. Nor did one `since`."""
        await trio.sleep(SETTLE_S)
        self.quiet.clear()
        settled = trio.current_time()
        await trio.sleep(1.5)
        first = settled if since is None else since
        if others := {cluster for at, cluster, _ in self.acknowledged if at >= first}.difference(serving):
            self.report.found.append(f"{why}: cluster {min(others):x} has served, and must not")
        if silent := set(serving) - {cluster for at, cluster, _ in self.acknowledged if at >= settled}:
            self.report.found.append(f"{why}: cluster {min(silent):x} does not serve")
        new = [token for at, cluster, token in self.acknowledged if at >= first and cluster in serving]
        highest = max((token for _, cluster, token in self.acknowledged if cluster not in serving), default=0)
        if new and min(new) <= highest:
            self.report.found.append(f"{why}: the tokens have fallen from {highest} to {min(new)}")

    async def _run(self, name: str, machine: Machine, ended: trio.Event) -> None:
        with machine.scope:
            while True:
                try:
                    async with trio.open_nursery() as nursery:
                        machine.node = await nursery.start(machine.host.run)
                        await self._write(name, self.node(name))
                except* ClusterStopped:
                    self.network.kill(name)
                    machine.host.restart()
                finally:
                    machine.node = None
        ended.set()

    async def _write(self, name: str, node: Node) -> None:
        client = SimClient(node)
        while True:
            began = trio.current_time()
            with suppress(ApiError), trio.move_on_after(1.0):
                if name not in self.quiet:
                    await client.put(f"{node.cluster_id:x}".encode(), b"")
                    self.acknowledged.append((began, node.cluster_id, client.acknowledged[-1]))
            await trio.sleep(_WRITE_S)

    def _serves(self, name: str) -> bool:
        node = self.machines[name].node
        return node is not None and not any(node.service.health().values())

    def _random64(self) -> int:
        return self.randomness.randrange(1, 2**64)
