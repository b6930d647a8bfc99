"""Rotations of the CA among crashes, partitions, joins and removals.

Certificates are names here. After each write of a file, any two members must be able to verify each other.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable, Iterator
from hashlib import sha256
from itertools import count, permutations
from typing import Final

import trio
from attrs import define, field

from coord.errors import ConfigError
from coord.node.members.ca_rotation import CaRotation
from coord.node.node import Node
from coord.protocol.ca_state import CaState, Phase
from coord.protocol.ops import Method
from coord.testing.cluster import Cluster, State, open_cluster
from coord.testing.deterministic import Trace, fork, run_traced
from coord.testing.sim.node import SimHost, peer_url
from simulators.nodes.faults import FAULTS, Nemesis
from simulators.nodes.operator import PAUSE_S, Operator
from simulators.nodes.operator_faults import VOTERS_MIN, have_all_joined, operator_of

_FAULTS: Final = ("kill", "blackout", "pause", "isolate", "split", "one way")
_FAULTS_S: Final = 15.0
_SETTLE_S: Final = 60.0
_FULL_SHARE: Final = 0.1


def _pem(kind: str, name: str) -> str:
    return f"-----BEGIN {kind}-----\n{name}\n-----END {kind}-----\n"


def _names(*texts: str) -> list[str]:
    return [name for text in texts if text for name in text.split("\n")[1].split()]


def first_state(name: str) -> CaState:
    """Return the state of a CA that was never replaced. One whose name has `0.4` cannot cross-sign."""
    return CaState(0, (_pem("CERTIFICATE", name),), (_pem("PRIVATE KEY", name),))


@define(eq=False)
class SimCaFiles:
    """Implements `CaFiles`. The node's certificate was signed by `signed`, which a crash leaves behind `saved`."""

    cas: Cas
    saved: CaState
    signed: CaState
    rotation: CaRotation = field(init=False)
    hint: str = ""

    async def run(self, node: Node) -> None:
        """Do what the node's process does."""
        self.rotation = CaRotation(node, self)
        await self.rotation.run()

    async def read(self) -> CaState:
        """Return the state on the disk."""
        await trio.lowlevel.checkpoint()
        return self.saved

    async def save(self, state: CaState) -> None:
        """Write both files, slowly enough for a crash to come between them."""
        for file in ("saved", "signed"):
            if getattr(self, file) != state:
                await trio.sleep(self.cas.randomness.uniform(0, 0.5))
                if self.cas.is_full():
                    raise ConfigError("the disk is full")
                setattr(self, file, state)
                self.cas.check()

    async def new_successor(self, state: CaState) -> tuple[str, str, str]:
        """Return the arguments of `CaState.begun`."""
        await trio.sleep(self.cas.randomness.uniform(0, 0.2))
        (old,), new = _names(state.signing_key), f"ca{next(self.cas.numbers)}"
        cross = "" if "0.4" in old else _pem("CERTIFICATE", f"{new} {old}")
        return _pem("CERTIFICATE", new), _pem("PRIVATE KEY", new), cross

    def is_trusted_by(self, other: SimCaFiles) -> bool:
        """Return whether the other host verifies this one's certificate."""
        chain = _names(self.signed.signing_key, self.signed.cross)
        return not set(chain).isdisjoint(_names(*other.saved.certificates))


@define(eq=False)
class Cas:
    """The files of all members, by their names."""

    randomness: random.Random
    is_full: Callable[[], bool] = lambda: False
    files: dict[str, SimCaFiles] = field(factory=dict)
    found: list[str] = field(factory=list)
    numbers: Iterator[int] = field(factory=count)

    def equip(self, host: SimHost, state: CaState) -> bytes:
        """Give a host a CA and its key, before it starts. Return that key."""
        settings, key = host.settings, sha256(host.settings.name.encode()).digest()
        assert settings.network is not None
        files = self.files[settings.name] = SimCaFiles(self, state, state)
        settings.options, settings.beside = {**settings.options, "key": key}, files.run
        settings.network.keys[settings.name] = key
        self.check()
        return key

    def check(self) -> None:
        """Note each pair of members that could not link."""
        for (name, one), (other_name, other) in permutations(self.files.items(), 2):
            if not one.is_trusted_by(other):
                self.found.append(f"{other_name} at step {other.saved.step} refuses {name} at {one.signed.step}")

    def agree(self) -> bool:
        """Return whether all members use the same state."""
        return len({state for one in self.files.values() for state in (one.saved, one.signed)}) == 1


@define
class Report:
    """The result of a run."""

    seed: int
    found: list[str] = field(factory=list)
    happened: Counter[str] = field(factory=Counter)
    digest: str = ""

    def __str__(self) -> str:
        happened = " ".join(f"{name}:{times}" for name, times in sorted(self.happened.items()))
        return f"seed {self.seed}: {'FAILED' if self.found else 'ok'}, {happened}; trace {self.digest[:12]}"


def run_rotations(seed: int, show: Callable[[str], None] | None = None) -> Report:
    """Run a seed in which the CA is replaced again and again, among crashes, joins and removals."""
    report = Report(seed)
    report.digest = run_traced(seed, lambda trace: _play(report, trace), 10 * _SETTLE_S, show).digest
    return report


async def _play(report: Report, trace: Trace) -> None:
    randomness = random.Random(report.seed)
    cas = Cas(fork(randomness), found=report.found)
    async with open_cluster(3, seed=report.seed, trace=trace, founds_newest=True) as cluster:
        operator = Operator(cluster, fork(randomness), lambda: False)
        await _require_keys(cas, operator, first_state(("first", "of-0.4")[report.seed % 2]))
        ends_at = trio.current_time() + _FAULTS_S
        cas.is_full = lambda: trio.current_time() < ends_at and cas.randomness.random() < _FULL_SHARE
        faults = {name: FAULTS[name] for name in _FAULTS}
        faults |= {"join": lambda nemesis: _join(cas, nemesis), "remove": lambda nemesis: _remove(cas, nemesis)}
        async with trio.open_nursery() as nursery:
            for _ in range(2):  # two operators, who do not look before they ask
                nursery.start_soon(_rotate_until, cas, Operator(cluster, fork(randomness), lambda: False), ends_at)
            await Nemesis(cluster, fork(randomness), faults, ends_at, report.happened).run(2)
        cluster.heal()
        with trio.move_on_after(_SETTLE_S) as settling:
            while not cas.agree() or (state := cas.files[cluster.names[0]].saved).phase or not state.step:
                await (_step(cas, operator) if cas.agree() else trio.lowlevel.checkpoint())
                await trio.sleep(2.0)
            report.happened["rotations"] = state.step // len(Phase)
        if settling.cancelled_caught:
            report.found.append(f"no rotation ends: { {name: one.saved.step for name, one in cas.files.items()} }")


async def _require_keys(cas: Cas, operator: Operator, state: CaState) -> None:
    cluster = operator.cluster
    for name in cluster.names:
        await cluster.kill(name, power=False)
        cas.equip(cluster.members[name].host, state)
        await cluster.start(name)
    while not all(cluster.node(name).machine.requires_keys for name in cluster.names):
        await operator.request(Method.REQUIRE_KEYS)
        await trio.sleep(PAUSE_S)


async def _rotate_until(cas: Cas, operator: Operator, ends_at: float) -> None:
    while trio.current_time() < ends_at:
        await _step(cas, operator)
        await trio.sleep(operator.randomness.uniform(0, 0.6))


async def _step(cas: Cas, operator: Operator) -> None:
    state = operator.randomness.choice(list(cas.files.values())).saved
    await operator.request(Method.CA_STEP, *state.rank)


async def _join(cas: Cas, nemesis: Nemesis) -> None:
    """As by a token: a member adds the learner with its key, and then gives it the CA."""
    cluster, operator = nemesis.cluster, operator_of(nemesis)
    if len(cluster.names) > VOTERS_MIN or not nemesis.begin_change():
        return
    name = cluster.new_name()

    async def body() -> None:
        while (member := await operator.find(name)) is None or not member.key:
            if member is None:
                await operator.request(Method.MEMBER_ADD, [peer_url(name)], True)
            else:
                await operator.request(Method.MEMBER_KEY, member.id, sha256(name.encode()).digest())
        while not (knowing := _members_with(cluster, member.id)):  # noqa: ASYNC110  # virtual time
            await trio.sleep(PAUSE_S)
        cluster.add(name)
        cas.equip(cluster.members[name].host, cas.files[nemesis.randomness.choice(knowing)].saved)
        await nemesis.wait(0.0, 2.0)
        await operator.start(name)
        await operator.promote(name)

    await nemesis.while_busy(name, body)
    nemesis.is_changing = False


def _members_with(cluster: Cluster, member: int) -> list[str]:
    nodes = {name: cluster.members[name].node for name in cluster.in_state(State.UP)}
    return [name for name, node in nodes.items() if node is not None and member in node.machine.members]


async def _remove(cas: Cas, nemesis: Nemesis) -> None:
    cluster, name = nemesis.cluster, nemesis.victim()
    if name is None or len(cluster.names) <= VOTERS_MIN or not have_all_joined(nemesis) or not nemesis.begin_change():
        return

    async def body() -> None:
        del cas.files[name]  # from its removal on, a rotation need not wait for it
        await operator_of(nemesis).remove(name, must=True)

    await nemesis.while_busy(name, body)
    nemesis.is_changing = False
