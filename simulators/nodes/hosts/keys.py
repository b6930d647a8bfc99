"""Hosts as `coord init` and `coord join` make them, which join, move and are removed among other faults (S52).

`--keys` plays a cluster that requires keys, with users and four of the usual faults. Every second seed has a restore or
a recovery. Two operators replace the CA all the time (`rotations.py`), and this file adds these faults:

- join: A host joins in the steps of a token. It may crash after its first start.
- removal: A member is removed. The leader often dies before the new key for logins is committed.
- absence: A member is down while a host joins and takes the lead, and another member is removed.
- renumber: A host gets a new address and its old one again, with crashes.
- return: A removed host starts with a copy of its disk from before the removal.
- pose: A removed host runs at the address of a member that is down, with a copy of that member's disk.

Besides the usual checks, a run fails if:

- a member that has applied a removal accepts that host's key, also after a restore (`removed_hosts.py`);
- a posing host sends or gets a message;
- any message of a removed host contains a key that signs logins after its removal, or the key of a later CA;
- two members could not verify each other's certificates at any moment, or the last rotation does not end;
- a member that was absent or has moved is not ready within 30 s.

Simulated certificates are only names, and a join has no token. `tests/integration/hosts/test_removed_host.py` tries the
real files of a removed host.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final

import trio
from attrs import define, evolve, field

from coord.mvcc.machine import StateMachine
from coord.node.successors.succession import ClusterStopped
from coord.protocol.features import NEWEST
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster, State
from coord.testing.deterministic import fork
from coord.testing.sim.node import SimHost, peer_url
from simulators.nodes.clones import clone_machine, run_clone
from simulators.nodes.convergence import RECOVERY_TIMEOUT_S
from simulators.nodes.faults import Fault, Nemesis
from simulators.nodes.hosts.removed_hosts import RemovedHost, RemovedHosts
from simulators.nodes.hosts.rotations import Cas, first_state, key_of
from simulators.nodes.operator import PAUSE_S, Operator
from simulators.nodes.operator_faults import VOTERS_MIN, have_all_joined, operator_of

JOINS: Final = "joins with a key"
REMOVALS: Final = "removals of a key"
ROTATIONS: Final = "rotations of the CA"
MISSED: Final = "changes that a member missed"
LATE_KEYS: Final = "leader changes between a removal and the new login key"
RETURNS: Final = "starts of a removed host"
POSES: Final = "poses as a member"
MOVES: Final = "renumberings"
KEY_EVENTS: Final = (JOINS, REMOVALS, ROTATIONS, MISSED, LATE_KEYS, RETURNS, POSES, MOVES)
_AWAY_S_MAX: Final = 10.0
"""The quorum may need the member that is away."""


async def require_keys(cluster: Cluster, randomness: random.Random, found: list[str]) -> Hosts:
    """Give each member a key and the CA, and let only these keys count. Errors will go to `found`."""
    cas = Cas(fork(randomness), found=found)
    operator = Operator(cluster, fork(randomness), lambda: False)
    state = first_state(randomness.choice(("first", "of-0.4")))
    for name in cluster.names:
        await cluster.kill(name, power=False)
        cas.equip(cluster.members[name].host, state)
        await cluster.start(name)
    while not all(cluster.node(name).machine.requires_keys for name in cluster.names):
        await operator.request(Method.CLUSTER_VERSION, NEWEST)
        await operator.request(Method.REQUIRE_KEYS)
        await trio.sleep(PAUSE_S)
    return Hosts(cluster, operator, cas, RemovedHosts(cluster, cas.made, found))


@define(eq=False)
class Hosts:
    """The hosts of a cluster that requires keys."""

    cluster: Cluster
    operator: Operator
    cas: Cas
    removed: RemovedHosts
    happened: Counter[str] = field(factory=Counter)

    def faults(self) -> dict[str, Fault]:
        """Return the faults that only such a cluster has."""
        changes = {"join": self._join, "removal": self._remove, "absence": self._miss, "renumber": self._renumber}
        faults: dict[str, Fault] = {kind: partial(self._change, one) for kind, one in changes.items()}
        return faults | {"return": partial(self._try, self._return), "pose": partial(self._try, self._pose)}

    def start(self, nursery: trio.Nursery, is_over: Callable[[], bool]) -> None:
        """Start two operators who replace the CA, and the checks."""
        for _ in range(2):
            nursery.start_soon(self.cas.rotate, Operator(self.cluster, fork(self.operator.randomness), is_over))
        nursery.start_soon(self.removed.watch, is_over)

    async def finish(self) -> Counter[str]:
        """End the last rotation, and check once more. Return what has happened."""
        self.cluster.heal()
        self.happened[ROTATIONS] = await self.cas.finish(self.operator)
        self.removed.check_secrets()
        return self.happened

    # ---- changes of the members

    async def _change(self, change: Callable[[Nemesis], Awaitable[None]], nemesis: Nemesis) -> None:
        leader = self.cluster.members[self.cluster.leader_now() or self.cluster.names[0]].node
        # `coord init` makes its first token only after it has enabled authentication.
        if (
            leader is not None
            and leader.machine.auth.is_enabled
            and have_all_joined(nemesis)
            and nemesis.begin_change()
        ):
            await change(nemesis)
            nemesis.is_changing = False

    async def _join(self, nemesis: Nemesis) -> None:
        """As by a token: a member adds the learner with its key, and gives it the CA and the members' keys."""
        cluster = self.cluster
        operator = evolve(self.operator, randomness=fork(nemesis.randomness))
        if len(cluster.names) > VOTERS_MIN + 1:
            return
        name = cluster.new_name()
        while (member := await operator.find(name)) is None or not member.key:
            await nemesis.wait(0.0, 0.3)
            if member is None:
                await operator.request(Method.MEMBER_ADD, [peer_url(name)], True)
            else:
                await operator.request(Method.MEMBER_KEY, member.id, key_of(name))
        while not (knowing := self._having(lambda machine: machine.has_key("", key_of(name)))):  # noqa: ASYNC110
            await trio.sleep(PAUSE_S)
        giver = nemesis.randomness.choice(knowing)
        cluster.add(name)
        self.cas.equip(cluster.members[name].host, self.cas.files[giver].saved)
        cluster.members[name].host.member_keys = cluster.node(giver).keyring.newest

        async def body() -> None:
            await nemesis.wait(0.0, 1.0)
            await operator.start(name)
            if nemesis.randomness.random() < 0.5:
                await nemesis.wait(0.0, 0.2)
                await cluster.kill(name)
                await operator.start(name)
            await operator.promote(name)
            self.happened[JOINS] += 1

        await nemesis.while_busy(name, body)

    async def _remove(self, nemesis: Nemesis) -> None:
        cluster = self.cluster
        name = nemesis.victim()
        if name is None or len(cluster.names) <= VOTERS_MIN:
            return
        node = cluster.node(name)
        copy = clone_machine(cluster, name)
        files = self.cas.files.pop(name)  # from its removal on, a rotation need not wait for it
        copy.settings = evolve(copy.settings, location=name, on_node=lambda name, node: None, beside=files.run)
        host = RemovedHost(name, node.cluster_id, node.member_id, copy)
        self.removed.hosts.append(host)

        async def body() -> None:
            async with trio.open_nursery() as nursery:
                if nemesis.randomness.random() < 0.6:
                    nursery.start_soon(self._crash_leader, nemesis, host)
                await operator_of(nemesis).remove(name, must=True)
                host.is_gone = True
                host.cas_before = min(host.cas_before, len(self.cas.made))
            self.happened[REMOVALS] += 1

        await nemesis.while_busy(name, body)

    async def _crash_leader(self, nemesis: Nemesis, host: RemovedHost) -> None:
        """Kill the leader as soon as it has applied a removal, or when it has just proposed the new key."""
        cluster = self.cluster
        while not (host.is_gone or (name := cluster.leader_now()) in self._having(host.is_removed_in)):  # noqa: ASYNC110
            await trio.sleep(0.002)
        await trio.sleep(nemesis.randomness.choice((0.0, 0.02, 0.1)) * nemesis.randomness.random())
        if host.is_gone or name is None or name in nemesis.busy:
            return

        async def body() -> None:
            await cluster.kill(name)
            self.happened[LATE_KEYS] += not self._having(lambda one: host.is_removed_in(one) and one.auth.token_key)
            await nemesis.wait(0.01, 2.0)
            await cluster.start(name)

        await nemesis.while_busy(name, body)

    async def _miss(self, nemesis: Nemesis) -> None:
        """A member is down while a host joins and takes the lead, and another is removed."""
        cluster = self.cluster
        name = nemesis.victim()
        is_done = trio.Event()
        if name is None:
            return

        async def stay_away() -> None:
            before = cluster.names
            await cluster.kill(name)
            with trio.move_on_after(_AWAY_S_MAX):
                await is_done.wait()
            self.happened[MISSED] += len(set(before) ^ set(cluster.names))
            await cluster.start(name)

        nemesis.busy.add(name)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(nemesis.while_busy, name, stay_away)
            await self._join(nemesis)
            await operator_of(nemesis).move(cluster.names[-1])
            await self._remove(nemesis)
            is_done.set()
        await self._expect(f"{name} has not come back", lambda: self._is_ready(name))

    async def _renumber(self, nemesis: Nemesis) -> None:
        """A host gets a new address, and then its old one, by which other faults know it."""
        cluster = self.cluster
        name = nemesis.victim()
        if name is None:
            return
        member = cluster.node(name).member_id

        async def move_to(url: str) -> None:
            cluster.members[name].host.settings.moved_to = url
            for _ in range(nemesis.randomness.randint(1, 2)):
                await cluster.kill(name)
                await cluster.start(name)
                await nemesis.wait(0.0, 0.5)

            def has_url(machine: StateMachine) -> bool:
                return member in machine.members and machine.members[member].peer_urls == (url,)

            await self._expect(f"the log lacks {url}", lambda: name in self._having(has_url) and self._is_ready(name))

        for url in (f"http://{name}:8380", peer_url(name)):
            await nemesis.while_busy(name, partial(move_to, url))
        cluster.members[name].host.settings.moved_to = ""
        self.happened[MOVES] += 1

    # ---- what a removed host tries

    async def _try(self, attempt: Callable[[Nemesis, RemovedHost], Awaitable[None]], nemesis: Nemesis) -> None:
        if not self.removed.hosts:
            await self._change(self._remove, nemesis)
        if gone := [host for host in self.removed.hosts if host.is_gone]:
            await attempt(nemesis, nemesis.randomness.choice(gone))

    async def _return(self, nemesis: Nemesis, host: RemovedHost) -> None:
        """It starts with a copy of its disk that has not heard of the removal."""
        if host.name in nemesis.busy:
            return
        copy = host.copy.image()
        copy.member_keys = host.copy.member_keys
        copy.log = host.copy.log
        self.happened[RETURNS] += 1
        await nemesis.while_busy(host.name, partial(self._run, nemesis, copy))

    async def _pose(self, nemesis: Nemesis, host: RemovedHost) -> None:
        """It runs at the address of a member that is down. It even has that member's disk, and lacks only the key."""
        cluster = self.cluster
        name = nemesis.victim()
        if name is None:
            return

        async def body() -> None:
            await cluster.kill(name)
            copy = clone_machine(cluster, name)
            key = key_of(host.name)
            place = f"{host.name}-as-{name}"
            options = {**copy.settings.options, "key": key}
            copy.settings = evolve(copy.settings, location=place, moved_to=peer_url(name), options=options)
            cluster.network.keys[place] = key
            self.removed.posers.add(place)
            self.happened[POSES] += 1
            await self._run(nemesis, copy)
            await cluster.start(name)

        await nemesis.while_busy(name, body)

    async def _run(self, nemesis: Nemesis, copy: SimHost) -> None:
        try:
            async with trio.open_nursery() as nursery:  # a process needs a task of its own
                nursery.start_soon(run_clone, self.cluster, copy, nemesis.randomness.uniform(1.0, 3.0))
        except* ClusterStopped:
            self.cluster.trace("stopped by a successor", place=copy.settings.location)

    # ---- helpers

    def _having(self, condition: Callable[[StateMachine], object]) -> list[str]:
        nodes = {name: self.cluster.members[name].node for name in self.cluster.in_state(State.UP)}
        return [name for name, node in nodes.items() if node is not None and condition(node.machine)]

    def _is_ready(self, name: str) -> bool:
        node = self.cluster.members[name].node if name in self.cluster.members else None
        return name not in self.cluster.members or (node is not None and node.readiness.why_not_ready() is None)

    async def _expect(self, complaint: str, condition: Callable[[], bool]) -> None:
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            while not condition():  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.05)
            return
        self.cas.found.append(f"{complaint} after {RECOVERY_TIMEOUT_S:g} s")
