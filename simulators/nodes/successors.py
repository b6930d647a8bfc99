"""Two clusters on one network, of which one was recovered or restored from the other (S49).

    python -m simulators.nodes.sim --seeds 0:100 --successors

A seed draws a story, and its sizes, links and times. A writer on each machine notes which cluster acknowledges. So the
checks judge by what clients get, and not by what members say of themselves.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from io import BytesIO
from itertools import permutations, product
from typing import Final

import trio
from attrs import define, evolve, field

from coord.codec import decode
from coord.disk import RealDisk
from coord.errors import ApiError, CoordError
from coord.node.identity.succession import ClusterStopped
from coord.node.node import Node
from coord.protocol.ops import PEER_SUBPROTOCOL, Method, PeerFrame
from coord.protocol.peer.hello import RefusalCode
from coord.store.offline.reader import open_member
from coord.store.offline.recover import force_new_cluster, resume_cluster
from coord.store.offline.restore import NewCluster, restore
from coord.testing.cluster import PING_TIMEOUTS, TracingLog
from coord.testing.deterministic import Freezer, Trace, fork, run_traced
from coord.testing.programs import Programs
from coord.testing.sim.network import SimNetwork
from coord.testing.sim.node import SimClient, SimHost, SimSettings, peer_url
from coord.transport.memory import MemoryLink
from simulators.nodes.data_dirs import export_data_dir, import_data_dir, temp_directory

SETTLE_S: Final = 4.0
"""Clusters that reach each other have chosen within this time, and the chosen one has a leader."""
BREAK_S: Final = 6.0
"""A quorum that is lost for so long has had a break."""
_WRITE_S: Final = 0.3
_DURATION_S_MAX: Final = 300.0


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
    acknowledged: list[tuple[float, int]] = field(factory=list)
    """When each acknowledged write began, and its cluster."""

    def __attrs_post_init__(self) -> None:
        self.network = SimNetwork(fork(self.randomness), PING_TIMEOUTS)
        self.programs = Programs(self.network, Freezer(), fork(self.randomness))

    def make(self, *names: str) -> None:
        """Set up empty machines with the flags of one cluster."""
        for name in names:
            log = TracingLog(name, self.trace, self.report.happened)
            self.machines[name] = Machine(SimHost(self._random64(), SimSettings(name, names, self.network), log))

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
            machine.scope, machine.ended = trio.CancelScope(), trio.Event()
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

    def recover(self, name: str) -> None:
        """Do what `coord recover --force` does."""
        self.trace("recover", member=name)
        host = self.machines[name].host
        with temp_directory() as work:
            export_data_dir(host, work)
            with open_member(RealDisk(), work) as survivor:
                force_new_cluster(RealDisk(), survivor, self._random64, wall_clock=trio.current_time)
            import_data_dir(work, host)

    def restore(self, name: str, backup: bytes, *, is_alone: bool = False) -> None:
        """Do what `coord snapshot restore` does. With `is_alone`, the new cluster has no other members."""
        self.trace("restore", member=name, is_alone=is_alone)
        host = self.machines[name].host
        if is_alone:
            host.settings = evolve(host.settings, names=(name,))
        flags = host.settings.flags
        (own,) = (evolve(one, client_urls=flags.client_urls) for one in flags.members if one.id == flags.member_id)
        members = NewCluster(flags.token, own, [one for one in flags.members if one.id != own.id])
        with temp_directory() as work:
            restore(RealDisk(), BytesIO(backup).read, "", work, members, self._random64, wall_clock=trio.current_time)
            import_data_dir(work, host)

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

    def resume(self, name: str) -> None:
        """Do what `coord recover --resume` does."""
        self.trace("resume", member=name)
        host = self.machines[name].host
        resume_cluster(host.disk, host.directory.path)

    async def expect(self, serving: Collection[int], why: str, *, since: float | None = None) -> None:
        """Check that these clusters acknowledge writes when all has settled, and no other does. Nor did one `since`."""
        await trio.sleep(SETTLE_S)
        settled = trio.current_time()
        await trio.sleep(1.5)
        first = settled if since is None else since
        if others := {cluster for at, cluster in self.acknowledged if at >= first}.difference(serving):
            self.report.found.append(f"{why}: cluster {min(others):x} has served, and must not")
        if silent := set(serving) - {cluster for at, cluster in self.acknowledged if at >= settled}:
            self.report.found.append(f"{why}: cluster {min(silent):x} does not serve")

    async def _run(self, name: str, machine: Machine, ended: trio.Event) -> None:
        with machine.scope:
            while True:
                try:
                    async with trio.open_nursery() as nursery:
                        machine.node = await nursery.start(machine.host.run)
                        await self._write(self.node(name))
                except* ClusterStopped:
                    self.network.kill(name)
                    machine.host.restart()
                finally:
                    machine.node = None
        ended.set()

    async def _write(self, node: Node) -> None:
        client = SimClient(node)
        while True:
            began = trio.current_time()
            with suppress(ApiError), trio.move_on_after(1.0):
                await client.put(f"{node.cluster_id:x}".encode(), b"")
                self.acknowledged.append((began, node.cluster_id))
            await trio.sleep(_WRITE_S)

    def _serves(self, name: str) -> bool:
        node = self.machines[name].node
        return node is not None and not any(node.service.health().values())

    def _random64(self) -> int:
        return self.randomness.randrange(1, 2**64)


async def old_members_return(site: Site) -> None:
    """All hosts lose power. One is recovered or restored, perhaps twice, and then the others boot again."""
    draw = site.randomness
    first, *others = await site.found(draw.choice((3, 5)))
    old, backup = await site.serving(first), await site.back_up(first)
    await site.kill(first, *others)
    site.replace(first, backup)
    site.start(first)
    new = await site.serving(first)
    if draw.random() < 0.3:
        backup = await site.back_up(first)
        await site.kill(first)
        site.restore(first, backup)
        site.start(first)
        new = await site.serving(first)
    successors = [first]
    if len(others) > 2 and len(site.node(first).machine.members) > 1 and draw.random() < 0.5:
        # The new cluster grows, and the old members reach only its new member.
        await site.rejoin(grown := others.pop())
        successors.append(grown)
        site.cut([first], others)
    # Those that do not reach the successor may serve until a fellow member tells them.
    unaware = others[1:] if draw.random() < (0.7 if len(others) > 3 else 0.3) else []
    site.cut(successors, unaware)
    # On a slow link, the old members elect a leader before the successor has answered.
    delay_s = draw.choice((0.0, 1.6))
    for one, other in product(successors, others):
        site.network.slow(one, other, delay_s)
    since = trio.current_time()
    for name in draw.sample(others, len(others)):
        site.start(name)
        await trio.sleep(draw.choice((0.0, 0.0, 0.5)))
    await site.expect([new], "the old members have returned", since=None if unaware else since)
    await _choice_lasts(site, chosen=(new, successors), stopped=(old, others))


async def recovery_by_mistake(site: Site) -> None:
    """One host is recovered or restored, while the others serve on through elections and restarts."""
    draw = site.randomness
    first, *others = await site.found(draw.choice((3, 5)))
    old, backup = await site.serving(first), await site.back_up(first)
    await site.kill(first)
    await site.serving(*others)
    is_cut_off = draw.random() < 0.7
    site.cut([first], others if is_cut_off else ())
    site.replace(first, backup)
    since = trio.current_time()
    site.start(first)
    is_alone = len(site.machines[first].host.settings.names) == 1
    if is_cut_off:
        await site.serving(first)
        for name in others if len(others) > 2 else ():
            await site.kill(name)
            site.start(name)
            await site.serving(*others)
        if len(others) > 2 and draw.random() < 0.5:
            # A member that has just started meets the successor alone, and stops before it hears of its quorum.
            await site.kill(lone := others[0])
            site.cut([lone], others[1:])
            site.heal([lone], [first])
            site.start(lone)
            await trio.sleep(draw.uniform(1.5, 3.0))
        site.network.heal()
    await site.expect([old], "a recovery was a mistake", since=None if is_cut_off or is_alone else since)
    if site.report.found:
        return
    await site.serving(*others)
    new = site.machines[first].host.directory.lineage.stopped
    await _choice_lasts(site, chosen=(old, others), stopped=(new, [first]))


async def break_behind_a_cut(site: Site) -> None:
    """The old quorum has a break near the recovery, or none, and both clusters serve before they meet."""
    draw = site.randomness
    first, *others = await site.found(3)
    old = await site.serving(first)
    site.cut([first], others)
    await site.kill(first)
    site.recover(first)
    site.start(first)
    new = await site.serving(first)
    # The two verdicts race if the break is about as long as its limit, or begins as the clusters meet.
    away_s, meets_after_s = draw.choice((BREAK_S, draw.uniform(2.0, BREAK_S))), draw.uniform(0.0, 2 * BREAK_S)
    site.cut(others[:1], others[1:])

    async def meet() -> None:
        await trio.sleep(meets_after_s)
        site.heal([first], others)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(meet)
        await trio.sleep(away_s)
        site.heal(others[:1], others[1:])
    await trio.sleep(SETTLE_S)
    is_open = away_s < BREAK_S or meets_after_s < BREAK_S
    has_stopped = site.machines[first].host.directory.lineage.stopped
    await site.expect([old if is_open and has_stopped else new], "the old quorum was lost for a while")


async def drill(site: Site) -> None:
    """A backup, or a copy of a directory, is brought up at other addresses. Production may have had a break."""
    draw = site.randomness
    names = await site.found(3)
    production, backup = await site.serving(*names), await site.back_up(names[0])
    site.make("d1", "d2")
    is_copy = draw.random() < 0.5
    if is_copy:
        copy = site.machines["d1"].host = site.machines[names[0]].host.image()
        copy.settings = evolve(copy.settings, location="d1")
        site.recover("d1")
        # It dials production, because it has the same members. It would wait if it found them at its first start.
        site.cut(["d1"], names)
    else:
        site.restore("d1", backup)
    site.start("d1")
    trial = await site.serving("d1")
    if not is_copy:
        await site.rejoin("d2")
    if has_break := draw.random() < 0.7:
        await site.kill(*names)
        site.start(*names)
    site.network.heal()
    await site.expect([production, trial] if has_break or not is_copy else [production], "a drill runs")
    if any(site.machines[name].host.directory.lineage.replacements for name in names):
        site.report.found.append("production has taken note of a drill")


async def late_hellos(site: Site) -> None:
    """The hellos of a member arrive when it has started again, perhaps several times."""
    draw, network = site.randomness, site.network
    held: list[tuple[str, bytes]] = []

    def hold(link: MemoryLink, message: bytes) -> None:
        if link.name == "n1" and decode(message)[0] == PeerFrame.HELLO:
            held.append((link.peer, message))

    async def deliver(to: str, hello: bytes) -> None:
        await trio.sleep(draw.uniform(0.0, 1.0))
        async with await network.dial("n1", peer_url(to), PEER_SUBPROTOCOL) as link:
            link.send(hello)
            await trio.sleep(draw.uniform(0.1, 1.0))

    names = await site.found(draw.choice((2, 3, 5)))
    cluster = await site.serving(*names)
    network.on_send = hold
    for _ in range(draw.randint(2, 3)):
        late = list(held)
        await site.kill("n1")
        site.start("n1")
        await trio.sleep(draw.uniform(0.1, 0.5))
    async with trio.open_nursery() as nursery:
        for to, hello in late:
            nursery.start_soon(deliver, to, hello)
    await site.expect([cluster], "hellos were late")
    await site.serving(*names)
    codes = {line["code"] for one in site.machines.values() for line in one.host.log.of("peer.hello.refused")}
    if site.report.happened["peer.member.copied"] or RefusalCode.COPIED in codes:
        site.report.found.append("a late hello was taken for that of a copy")
    elif RefusalCode.EARLIER_START not in codes:
        site.report.found.append("no hello was late")


async def _choice_lasts(site: Site, chosen: tuple[int, Sequence[str]], stopped: tuple[int, Sequence[str]]) -> None:
    """Restart one side while the other is down, and then reverse the choice. Each side is a cluster and its members."""
    if site.report.found:
        return
    site.network.heal()
    for one, other in permutations(site.machines, 2):
        site.network.slow(one, other, 0.0)
    await site.kill(*chosen[1], *stopped[1])
    site.start(*stopped[1])
    await site.expect([], "the stopped cluster has restarted alone", since=trio.current_time())
    site.start(*chosen[1])
    await site.expect([chosen[0]], "all have restarted", since=trio.current_time())
    async with site.programs.client(list(site.machines), "client", timeout=10) as client:
        for _ in range(site.randomness.randint(1, 2)):
            with suppress(CoordError):
                await client.get("any")
            site.resume(site.randomness.choice(stopped[1]))
            chosen, stopped = stopped, chosen
            await trio.sleep(SETTLE_S)
            await site.expect([chosen[0]], "the choice was reversed")
            if site.report.found:
                return
            try:
                await client.put("any", b"")
                if (await client.range_response("any", serializable=True)).header.cluster_id != chosen[0]:
                    site.report.found.append("a client uses the cluster that has stopped")
            except CoordError as error:
                site.report.found.append(f"a client does not follow the choice: {error}")


STORIES: Final[Sequence[Callable[[Site], Awaitable[None]]]] = (
    old_members_return,
    recovery_by_mistake,
    break_behind_a_cut,
    drill,
    late_hellos,
)


def run_successors(seed: int, show: Callable[[str], None] | None = None, story: str = "") -> Report:
    """Run a seed. Unless a story is named, the seeds take them in turn. Raises what a node raises."""
    play = next(one for one in STORIES if one.__name__ == story) if story else STORIES[seed % len(STORIES)]
    report = Report(seed, play.__name__.replace("_", " "))

    async def main(trace: Trace) -> None:
        async with trio.open_nursery() as nursery:
            await play(Site(report, random.Random(seed), nursery, trace))
            nursery.cancel_scope.cancel()

    report.lines = run_traced(seed, main, _DURATION_S_MAX, show).lines
    report.happened = Counter(
        {name: report.happened[name] for name in ("node.cluster.stopped", "node.cluster.resumed")}
    )
    return report
