"""Stops a member whose cluster was replaced, or was made by mistake to replace another one (S49).

A member believes only the answers to its own dials, so that a drill elsewhere can stop nothing. It asks at its start,
when its quorum returns, and whenever it refuses another cluster or is refused by one. A successor also asks from
time to time. `succession_rule.py` decides.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial
from itertools import islice
from math import inf
from typing import Final

import trio
from attrs import define, evolve, field, frozen

from coord.errors import DiskFullError, Kind, NodeError
from coord.limits import PEER_LINKS_MAX
from coord.mvcc.revisions.revision_floor import LONG, first_revision
from coord.node.core.ports import Log
from coord.node.core.timeouts import PeerTimeouts
from coord.node.identity.keyring import Keyring
from coord.node.peers.probe import Dial, ask_each, probe, status_probe
from coord.node.successors.own_cluster import OwnCluster
from coord.node.successors.succession_rule import (
    between,
    claim_of,
    doubted,
    floor_of,
    joined,
    learned,
    merged,
    proof_of,
    resumed,
    was_resumed,
    with_floor,
)
from coord.protocol.features import REVISION_FLOORS
from coord.protocol.peer.choice import NO_CHOICE, Choice
from coord.protocol.peer.cluster_status import ClusterStatus, Interval, Replacement
from coord.protocol.peer.hello import Hello, Refusal, RefusalCode, Welcome
from coord.store.data_directory import DataDirectory
from coord.store.lineage import Lineage

_PAUSE_S: Final = 0.5
"""Between two rounds of questions. Each refused dial asks for another."""
_POLL_S: Final = 10.0
"""Between two rounds of a successor. Its predecessor may be resumed, and does not know its newer members."""
_SPLIT_POLL_S: Final = 1.0
"""Between two rounds while another cluster serves too, so that the warning ends with that."""
_WARNING: Final = "split brain"
_AHEAD_OF_CLOCK_MAX: Final = 10**12
"""An unknown key must not use up the revisions."""


class ClusterStopped(NodeError):
    """This member must stop serving at once. Its data directory says so, and its process starts over and waits."""


@frozen
class _Answer:
    url: str
    status: ClusterStatus
    key: bytes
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
    cluster: OwnCluster | None = None
    """None in a stopped member."""
    warnings: dict[str, str] = field(factory=dict)
    may_serve: bool = False
    also_serving: dict[str, int] = field(factory=dict)
    """By peer URL: the related cluster that says there that it serves."""
    _started_ms: int = field(init=False)
    _served: Interval | None = None
    _callers: dict[str, None] = field(factory=dict)
    """The addresses of a predecessor from which it has called since the last round."""
    _other_revision: int = 0
    """The highest that a cluster has shown for which this one has stopped."""
    _other_choice: Choice = NO_CHOICE
    """The same for its choice."""
    _is_due: trio.Event = field(factory=trio.Event)
    _is_saving: bool = False
    _error: BaseException | None = None
    """A failure of the disk, which ends the node (law 7)."""

    def __attrs_post_init__(self) -> None:
        self._started_ms = self._now_ms()

    def cluster_status(self) -> ClusterStatus:
        """Return what this member knows of its cluster. The times count from now."""
        return self._own().shifted(-self._now_ms())

    def answer(self, hello: Hello) -> ClusterStatus:
        """Return the status for the answer to a probe."""
        status = self.cluster_status()
        if self.cluster is None:
            return status
        if hello.cluster_id == status.cluster_id:
            if self.cluster.is_leading():
                self.ask_soon()  # S55: that member may know of a floor, which only a leader can propose
        elif status.served is not None and not REVISION_FLOORS.is_on(hello.release.knows):
            # A successor of release 0.5 would yield to a long service, even if it has been used.
            status = evolve(status, served=(status.served[1], status.served[1]))
        former = [url for one in self._predecessors() for url in one.old_urls if url in hello.peer_urls]
        if former and hello.cluster_id not in (0, status.cluster_id) and not self._has_met():
            # The old cluster may stop on this answer, and then never dials a link. This cluster must still hear of
            # the meeting. Else its newer members would not ask the old ones, and would miss a resume.
            self.on_other_cluster(former)
        # Else the old cluster could stop for a write that a power cut undoes, and this one could then yield too.
        return evolve(status, is_used=self.cluster.is_used(is_durable=True))

    def floor(self) -> int:
        """Return the revision that this cluster must reach before it takes a write (S55)."""
        replacements = self.directory.lineage.replacements
        return floor_of(self.cluster_id(), replacements) if replacements else 0

    def first_revision(self) -> int:
        """Return where this cluster began after a recovery or a restore that read the clock, or 0 (S55)."""
        return max((one.first_revision for one in self._predecessors()), default=0)

    def choices(self) -> list[tuple[int, int]]:
        """Return the clusters over which this one was chosen, each with the number of that choice."""
        own = self.cluster_id()
        replacements = self.directory.lineage.replacements
        return [(one.stopped, one.choice.to_wire()) for one in replacements if one.chosen == own != 0]

    def ask_soon(self) -> None:
        """Have `run` ask the others."""
        self._is_due.set()

    def on_other_cluster(self, urls: Collection[str]) -> None:
        """Note that a member of another cluster with these peer URLs has called.

        This cluster may have dropped the members of its predecessor. It asks them only once they have called: a drill
        that asked production would stop itself.
        """
        former = self._former_urls()
        self._callers |= dict.fromkeys(url for url in urls if url in former)
        if self._predecessors() and len(self._callers) < PEER_LINKS_MAX:
            self._callers |= dict.fromkeys(islice(urls, 1))  # see `_decide`
        self.ask_soon()

    def note_quorum(self) -> None:
        """Extend the time of service. Call it each second."""
        # A member that still waits for answers must not let others serve on its word.
        if self.may_serve and (ago_s := self.unconfirmed_s()) * 1000 <= self._break_ms:
            at_ms = self._now_ms() - round(ago_s * 1000)
            before = self._served
            self._served = joined(before, (at_ms, at_ms), self._break_ms)
            if before is None or at_ms - before[1] > self._break_ms:
                self.ask_soon()  # the break may have been this member's alone

    async def run(self) -> None:
        """Ask whenever that is due, until cancelled."""
        while True:
            poll_s = _POLL_S if self._predecessors() else inf
            with trio.move_on_after(_SPLIT_POLL_S if self.also_serving else poll_s):
                await self._is_due.wait()
            self._is_due = trio.Event()
            if self._error is not None:
                raise self._error
            # Until then it would report an old revision. `wait_until_asked` follows the replay.
            if self.cluster is None or self.cluster.has_replayed():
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
        # The cluster that was met may be a later one than that of the backup, at the same addresses.
        has_met = self._has_met()
        met = (url for one in self._predecessors() if has_met for url in one.old_urls)
        own_urls = self.hello().peer_urls
        urls = dict.fromkeys(
            [*members, *self._callers, *self.also_serving, *(url for url in met if url not in own_urls)]
        )
        self._callers = {}
        answers: list[_Answer] = []
        missing = set(urls)
        decided = 0

        def decide() -> None:
            nonlocal decided
            first = decided
            decided = len(answers)
            self._decide(answers, members, first)

        async def ask_at(url: str) -> bool:
            if (answer := await self._answer_at(url)) is not None:
                answers.append(answer)
            else:
                self._note_serving(url, 0)
            missing.remove(url)
            # Until it knows of a quorum, a member must hear all others: one of them may have had no break.
            if self._own().served is not None:
                decide()
            if missing and until():
                self.ask_soon()
                return True
            return False

        await ask_each(urls, ask_at, until=bool)
        decide()

    async def why_not_resume(self) -> str:
        """Return why this stopped cluster could not serve, or would not be the only one. Else return an empty text."""
        lineage = self.directory.lineage
        members = self.member_urls()
        former = (url for one in self._predecessors() for url in one.old_urls)
        asked = await ask_each([*members, *lineage.other_urls, *former], self._answer_at)
        answers = [answer for answer in asked.values() if answer is not None]
        self._decide(answers, members)
        own = self._own()
        # This comes first, so that nobody stops the other cluster in vain.
        running = {one.url for one in answers if one.has_known_key and one.status.cluster_id == own.cluster_id}
        for needed, voters in lineage.quorums:
            absent = [urls[0] for urls in voters if running.isdisjoint(urls)]
            if (lacking := needed - len(voters) + len(absent)) > 0:
                return (
                    f"cluster {own.cluster_id:x} would have no quorum: start {lacking} more of its voters with their "
                    f"data, at {', '.join(absent)}. If they are lost, 'coord recover' makes a cluster of this member"
                )
        chosen = {one.chosen for one in own.replacements} - {0, own.cluster_id}
        if others := [one for one in answers if one.status.cluster_id in chosen and not one.status.stopped_by]:
            urls = ", ".join(sorted(one.url for one in others))
            return f"cluster {others[0].status.cluster_id:x} still runs at {urls}: stop all its nodes first"
        return ""

    def resume(self) -> None:
        """Choose this stopped cluster over all that it has stopped for. A full disk leaves it stopped."""
        own = self._own()
        highest = max(own.revision, self._other_revision, self.directory.lineage.other_revision)
        self._save(own, resumed(own, first_revision(highest, self.wall_clock()), self._other_choice))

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
            started_ms = asked_ms - 1000 * (answer.release.up_s + 1)
            return _Answer(url, ClusterStatus(answer.cluster_id, started_ms), reply.key, is_known)
        if isinstance(answer, str) or (status := answer.status) is None:
            return None
        if is_known and status.cluster_id == hello.cluster_id and status.served is not None:
            # A delay must not lengthen the time of service, or it would grow with each exchange.
            begin, end = status.served
            self._served = joined(self._served, (begin + self._now_ms(), end + asked_ms), self._break_ms)
        if not is_known:
            status = evolve(status, revision=min(status.revision, LONG.floor(self.wall_clock()) + _AHEAD_OF_CLOCK_MAX))
        # Each side thus takes the other for a little older. In a tie both would stop, and the higher choice holds.
        return _Answer(url, status.shifted(asked_ms), reply.key, is_known)

    def _decide(self, answers: list[_Answer], members: Collection[str], first: int = 0) -> None:
        """Act on the answers of one round, from the position `first` on."""
        for answer in answers[first:]:
            own = self._own()
            other = answer.status
            is_at_member = answer.url in members
            is_at_known = is_at_member or answer.url in {*self._former_urls(), *self.directory.lineage.other_urls}
            # 1. A recovery drops the old members, so its backups lack their addresses.
            # 2. This cluster is restored from such a backup, and the oldest cluster stops for it.
            # 3. An operator resumes that one, which calls from addresses that are unknown here.
            # A drill calls from such addresses too. So nothing counts there but the operator's choice.
            if not is_at_known and not (answer.has_known_key and was_resumed(own, other)):
                self._note_serving(answer.url, 0)
                continue
            found = between(own, other)
            serving = 0
            if found and not other.stopped_by and (is_at_member or found.new == own.cluster_id):
                self.log("cluster.successor.met", old=found.old, new=found.new, url=answer.url)
                serving = other.cluster_id if other.served else 0
            self._note_serving(answer.url, serving)
            believed = other if answer.has_known_key else self._doubted(own, answer, answers)
            if believed is not None:
                after = evolve(own, replacements=learned(own, believed, is_at_member=is_at_member))
                self._save(own, with_floor(after, believed, self.wall_clock()), answer)

    def _doubted(self, own: ClusterStatus, answer: _Answer, answers: list[_Answer]) -> ClusterStatus | None:
        other = answer.status
        fellows = [one for one in answers if one.status.cluster_id == other.cluster_id]
        agreeing = [one for one in fellows if claim_of(own, one.status) == claim_of(own, other)]
        return doubted(
            own,
            # Else one host could put its own revision into the answer of a majority.
            evolve(other, revision=min(one.status.revision for one in agreeing)),
            proof_of(own, answer.key, {one.key for one in agreeing}),
            is_alone=len(self.keyring.newest.keys or ()) <= 1,
            is_starting=not self.may_serve,
            since_ms=self._now_ms() - self._break_ms,
        )

    def _note_serving(self, url: str, cluster_id: int) -> None:
        """Note which related cluster serves at a URL, or 0. The member stays ready, because that may be a lie (S52)."""
        self.also_serving.pop(url, None)
        self.warnings.pop(_WARNING, None)
        if cluster_id:
            self.also_serving[url] = cluster_id
        if self.also_serving:
            at, other = min(self.also_serving.items())
            self.warnings[_WARNING] = (
                f"{Kind.SPLIT_BRAIN}: cluster {other:x} at {at} grants the same locks as this cluster "
                f"{self.cluster_id():x}. Run 'systemctl stop coord' on all hosts of the one that you give up. "
                "If that host is not yours, block its address"
            )

    def _save(self, own: ClusterStatus, replacements: tuple[Replacement, ...], answer: _Answer | None = None) -> None:
        before = self.directory.lineage
        why = evolve(own, replacements=replacements).stopped_by
        lineage = before.serving(replacements)
        if why is not None:
            lineage = self._stopped_lineage(own, replacements, answer)
        if replacements == own.replacements and lineage.other_urls == before.other_urls:
            return
        if why is not None and self.cluster is not None:
            # The exception takes some turns of the loop to end the node. An unused successor could acknowledge its
            # first write in them, after it has yielded.
            self.cluster.halt()
            self.directory.remember_lineage(lineage)  # if the disk is full, that error ends the node
            raise ClusterStopped(f"cluster {why.chosen:x} serves in place of this member's cluster {why.stopped:x}")
        if self.cluster is not None and self.may_serve:
            # S54: its loop must not wait for the disk. Until the write has ended, it is as if no answer had come.
            if not self._is_saving:
                self._is_saving = True
                job = partial(self.directory.replace_lineage, before, lineage)
                self.cluster.env.directory_worker.submit(job, self._on_saved)
            return
        with suppress(DiskFullError):  # S16: the next answer brings this again
            self.directory.remember_lineage(lineage)
        self._on_saved(None)

    def _on_saved(self, error: BaseException | None) -> None:
        self._is_saving = False
        if not isinstance(error, DiskFullError):
            self._error = self._error or error
        if self.cluster is not None:
            self.cluster.on_choice()
            self.ask_soon()  # a member that has only now heard of a meeting has not asked the other cluster yet

    def _stopped_lineage(
        self, own: ClusterStatus, replacements: tuple[Replacement, ...], answer: _Answer | None
    ) -> Lineage:
        """Return the lineage with all that a resume will need."""
        lineage = evolve(self.directory.lineage, replacements=replacements, stopped=own.cluster_id)
        if self.cluster is not None:
            quorums = self.cluster.quorums()
            lineage = evolve(lineage, member_urls=own.member_urls, quorums=quorums, revision=own.revision)
        chosen = {one.chosen for one in replacements if one.stopped == own.cluster_id}
        if answer is None or answer.status.cluster_id not in chosen:
            return lineage
        self._other_revision = max(self._other_revision, lineage.other_revision, answer.status.revision)
        self._other_choice = max(self._other_choice, claim_of(own, answer.status))
        urls = dict.fromkeys((*lineage.other_urls, answer.url, *answer.status.member_urls))
        return evolve(lineage, other_urls=tuple(urls)[:PEER_LINKS_MAX], other_revision=self._other_revision)

    def _own(self) -> ClusterStatus:
        self.note_quorum()
        cluster_id = self.cluster_id()
        served = self._served
        lasts = served is not None and self._now_ms() - served[1] <= self._break_ms
        replacements = merged(cluster_id, self.directory.lineage.of(cluster_id))
        status = ClusterStatus(cluster_id, self._started_ms, replacements, served if lasts else None)
        if (cluster := self.cluster) is None:
            return evolve(status, revision=self.directory.lineage.revision)
        urls = tuple(self.member_urls())
        return evolve(status, is_used=cluster.is_used(), revision=cluster.machine.revision, member_urls=urls)

    def _has_met(self) -> bool:
        return any(one.choice != NO_CHOICE for one in self._predecessors())

    def _former_urls(self) -> set[str]:
        return {url for one in self.directory.lineage.of(self.cluster_id()) for url in one.old_urls}

    def _predecessors(self) -> list[Replacement]:
        own = self.cluster_id()
        return [one for one in self.directory.lineage.of(own) if one.new == own]

    @property
    def _break_ms(self) -> int:
        return round(self.timeouts.break_s * 1000)

    def _now_ms(self) -> int:
        return round(self.wall_clock() * 1000)
