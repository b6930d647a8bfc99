"""Stops a member whose cluster was replaced, or was made by mistake to replace another one (S49).

A member believes only the answers to its own dials, so that a drill elsewhere can stop nothing. It asks at its start,
when its quorum returns, and whenever it refuses another cluster or is refused by one. `succession_rule.py` decides.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import Final

import trio
from attrs import define, evolve, field, frozen

from coord.errors import DiskFullError, NodeError
from coord.node.identity.keyring import Keyring
from coord.node.identity.succession_rule import between, doubted, joined, learned, merged
from coord.node.peers.probe import Dial, ask_each, probe, status_probe
from coord.node.peers.timeouts import PeerTimeouts
from coord.node.ports import Log
from coord.protocol.peer.cluster_status import ClusterStatus, Interval, Replacement
from coord.protocol.peer.hello import Hello, Refusal, RefusalCode, Welcome
from coord.store.data_directory import DataDirectory
from coord.store.lineage import Lineage

_PAUSE_S: Final = 0.5
"""Between two rounds of questions. Each refused dial asks for another."""


class ClusterStopped(NodeError):
    """This member must stop serving at once. Its data directory says so, and its process starts over and waits."""


@frozen
class _Answer:
    url: str
    status: ClusterStatus
    has_known_key: bool


@define(eq=False, repr=False)
class Succession:
    """Asks the other members for the status of their clusters. `ask` and `run` raise `ClusterStopped`."""

    directory: DataDirectory
    dial: Dial
    log: Log
    wall_clock: Callable[[], float]
    timeouts: PeerTimeouts
    hello: Callable[[], Hello]
    cluster_id: Callable[[], int]
    member_urls: Callable[[], Collection[str]]
    """Returns the peer URLs of the other members."""
    unconfirmed_s: Callable[[], float]
    """Returns how long ago a quorum has last confirmed a read of this member."""
    keyring: Keyring
    may_serve: bool = False
    _started_ms: int = field(init=False)
    _served: Interval | None = None
    _callers: dict[str, None] = field(factory=dict)
    """The addresses of a predecessor from which it has called since the last round."""
    _is_due: trio.Event = field(factory=trio.Event)

    def __attrs_post_init__(self) -> None:
        self._started_ms = self._now_ms()

    def cluster_status(self) -> ClusterStatus:
        """Return what this member says in its answers."""
        return self._own().shifted(-self._now_ms())

    def choices(self) -> list[tuple[int, int]]:
        """Return the clusters over which this one was chosen, each with the number of that choice."""
        own = self.cluster_id()
        return [(one.stopped, one.choice) for one in self.directory.lineage.replacements if one.chosen == own != 0]

    def ask_soon(self) -> None:
        """Have `run` ask the others."""
        self._is_due.set()

    def on_other_cluster(self, urls: Collection[str]) -> None:
        """Note that a member of another cluster with these peer URLs has called.

        This cluster may have dropped the members of its predecessor. It asks them only if they call: a drill that asked
        production would stop itself.
        """
        former = {url for one in self._own().replacements for url in one.old_urls}
        self._callers |= dict.fromkeys(url for url in urls if url in former)
        self.ask_soon()

    def note_quorum(self) -> None:
        """Extend the time of service. Call it each second."""
        # A member that still waits for answers must not let others serve on its word.
        if self.may_serve and (ago_s := self.unconfirmed_s()) * 1000 <= self._break_ms:
            at_ms, before = self._now_ms() - round(ago_s * 1000), self._served
            self._served = joined(before, (at_ms, at_ms), self._break_ms)
            if before is None or at_ms - before[1] > self._break_ms:
                self.ask_soon()  # the break may have been this member's alone

    async def run(self) -> None:
        """Ask whenever that is due, until cancelled."""
        while True:
            await self._is_due.wait()
            self._is_due = trio.Event()
            await self.ask()
            await trio.sleep(_PAUSE_S)

    async def wait_until_asked(self) -> None:
        """Return when clients may be served. Two old members can elect a leader before the third address has answered.

        A member that serves already has waited for that, so its answer is enough.
        """
        await self.ask(until=lambda: self._own().served is not None)
        self.may_serve = True

    async def ask(self, until: Callable[[], bool] = bool) -> None:
        """Ask once at all addresses, and act on the answers. The rest is left to `run` if `until` returns True."""
        if not self.cluster_id():
            return
        members = self.member_urls()
        urls, self._callers = dict.fromkeys(members) | self._callers, {}
        answers: list[_Answer] = []
        missing = set(urls)

        async def ask_at(url: str) -> bool:
            if (answer := await self._answer_at(url)) is not None:
                answers.append(answer)
            missing.remove(url)
            # Until it knows of a quorum, a member must hear all others: one of them may have had no break.
            if self._own().served is not None:
                self._decide(answers, members)
            if missing and until():
                self.ask_soon()
                return True
            return False

        await ask_each(urls, ask_at, until=bool)
        self._decide(answers, members)

    def adopt(self, replacements: Iterable[Replacement]) -> None:
        """Take the choices of an operator."""
        own = self._own()
        self._save(own, merged(own.cluster_id, (*own.replacements, *replacements)))

    async def _answer_at(self, url: str) -> _Answer | None:
        asked_ms = self._now_ms()
        hello = status_probe(self.hello())
        reply = await probe(self.dial, url, hello, self.timeouts.dial_s)
        answer = reply.answer
        if isinstance(answer, Refusal) and answer.code is RefusalCode.OTHER_CLUSTER and answer.status is None:
            # An earlier release tells its cluster only to a node that has none.
            reply = await probe(self.dial, url, evolve(hello, cluster_id=0), self.timeouts.dial_s)
            answer = reply.answer
        is_known = self.keyring.knows(reply.key)
        if isinstance(answer, Welcome) and answer.status is None:
            return _Answer(url, ClusterStatus(answer.cluster_id, asked_ms - 1000 * (answer.release.up_s + 1)), is_known)
        if isinstance(answer, str) or (status := answer.status) is None:
            return None
        if is_known and status.cluster_id == hello.cluster_id and status.served is not None:
            # A delay must not lengthen the time of service, or it would grow with each exchange.
            begin, end = status.served
            self._served = joined(self._served, (begin + self._now_ms(), end + asked_ms), self._break_ms)
        # Each side thus takes the other for a little older. In a tie both would stop, and the higher choice holds.
        return _Answer(url, status.shifted(asked_ms), is_known)

    def _decide(self, answers: list[_Answer], members: Collection[str]) -> None:
        for answer in answers:
            own, other, url = self._own(), answer.status, answer.url
            if other.cluster_id != own.cluster_id and not other.stopped_by and (found := between(own, other)):
                self.log("cluster.successor.met", old=found.old, new=found.new, url=url)
            is_alone, since_ms = len(self.keyring.newest.keys or ()) <= 1, self._now_ms() - self._break_ms
            believed = other if answer.has_known_key else doubted(own, other, is_alone=is_alone, since_ms=since_ms)
            if believed is not None:
                self._save(own, learned(own, believed, is_at_member=url in members))
        answers.clear()

    def _save(self, own: ClusterStatus, replacements: tuple[Replacement, ...]) -> None:
        if replacements == own.replacements:
            return
        why = evolve(own, replacements=replacements).stopped_by
        lineage = Lineage(replacements, own.cluster_id, tuple(self.member_urls())) if why else Lineage(replacements)
        try:
            self.directory.remember_lineage(lineage)
        except DiskFullError:
            # S16: the next answer brings this again. But a member that must stop ends, if it cannot record that.
            if why is not None and own.stopped_by is None:
                raise
            return
        if why is not None and own.stopped_by is None:
            raise ClusterStopped(f"cluster {why.chosen:x} serves in place of this member's cluster {why.stopped:x}")

    def _own(self) -> ClusterStatus:
        self.note_quorum()
        cluster_id, served = self.cluster_id(), self._served
        lasts = served is not None and self._now_ms() - served[1] <= self._break_ms
        replacements = merged(cluster_id, self.directory.lineage.of(cluster_id))
        return ClusterStatus(cluster_id, self._started_ms, replacements, served if lasts else None)

    @property
    def _break_ms(self) -> int:
        return round(self.timeouts.break_s * 1000)

    def _now_ms(self) -> int:
        return round(self.wall_clock() * 1000)
