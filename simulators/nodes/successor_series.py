"""Series of cuts, recoveries, restores, joins and resumes, beside clients that hold a lock (S49, S55).

After each meeting, `Site.expect` checks that one cluster goes on, and that its tokens exceed those of all others.
Where keys cannot prove the choice (S52), all members must warn until an operator has stopped one side.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final

import trio
from attrs import define, evolve, field

from coord.errors import ApiError, CoordError
from coord.protocol.locks import LockState, contender_key
from coord.protocol.ops import Method, Op
from coord.store.offline.policy import BY_HAND, RECOVER_HOST
from coord.testing.sim.node import SimClient, peer_url
from simulators.nodes.hosts.rotations import key_of
from simulators.nodes.site import BREAK_S, SETTLE_S, Site

_REPLACEMENTS: Final = 2
_POLL_S: Final = 15.0
"""A successor has asked the old addresses within this time."""
_HOLDER_S: Final = 4.0
"""A holder has given up its try after this time."""


@define
class _Side:
    """A cluster, and the machines that have its data."""

    cluster_id: int
    names: list[str]
    knows_other: bool = True
    """Whether it knows enough of the other side's keys to stop for that while it serves."""


@define(eq=False)
class _Series:
    site: Site
    serving: _Side = field(init=False)
    stopped: _Side = field(factory=lambda: _Side(0, []))
    backups: list[tuple[set[bytes], bytes]] = field(factory=list)
    """Each with the keys of the members that it names."""
    contenders: list[tuple[bytes, int]] = field(factory=list)
    """Keys in the queue of a lock whose leases outlast the story, each with its token."""

    async def play(self) -> None:
        site = self.site
        names = await site.found(3)
        self.serving = _Side(await site.serving(*names), names)
        if site.has_keys:
            await self._request(self.serving, Method.REQUIRE_KEYS)
        for name in names:
            site.nursery.start_soon(self._hold_lock, name)
        for _ in range(_REPLACEMENTS):
            for step in (self._repair, self._replace, *[self._resume] * site.randomness.randint(0, 2)):
                await step()
                if site.report.found:
                    return
        if not site.report.happened["locks"]:
            site.report.found.append("nobody has held the lock")

    async def _repair(self) -> None:
        """Give up the stopped cluster, bring the other to three members, and make a backup."""
        await self.site.kill(*self.stopped.names)
        while len(self.serving.names) < 3:
            await self._join(self.serving)
        await trio.sleep(BREAK_S)
        await self._contend()
        self.backups.append((self._keys(self.serving), await self.site.back_up(self.serving.names[0])))

    async def _replace(self) -> None:
        """Make a successor behind a cut, and end the cut."""
        site = self.site
        draw = site.randomness
        old = self.serving
        first = old.names.pop(draw.randrange(len(old.names)))
        site.cut([first], old.names)
        site.quiet.add(first)
        await site.kill(first)
        await trio.sleep(_HOLDER_S)
        await site.serving(*old.names)
        old.knows_other = knows_old = True
        if draw.random() < 0.4:
            site.recover(first, RECOVER_HOST if site.has_keys else BY_HAND)
        else:
            # A successor asks only the addresses that its backup names.
            keys, backup = draw.choice([one for one in self.backups if one[0] & self._keys(old)])
            knows_old = not site.has_keys or keys >= self._keys(old)
            if site.has_keys and draw.random() < 0.5:
                site.change_key(first)
                old.knows_other = False
            site.restore(first, backup, is_alone=True)
        site.start(first)
        new = _Side(await site.serving(first), [first], knows_old)
        if has_writes := draw.random() < 0.5:
            site.quiet.clear()
        for _ in range(draw.choice((0, 0, 1, 2))):
            await self._join(new, cut_from=old.names)
        if has_break := draw.random() < 0.3:
            await site.kill(*old.names)
            site.start(*old.names)
        await trio.sleep(BREAK_S)
        site.network.heal()
        self.stopped = new
        if has_writes or has_break or len(new.names) > 1:
            self._swap()
            await self._end_split()
        await self._expect("a successor has met its predecessor")

    async def _resume(self) -> None:
        """Resume the stopped cluster while the other is down or cut off, and bring that back."""
        site = self.site
        name, *fellows = site.randomness.sample(self.stopped.names, len(self.stopped.names))
        await site.expect_refusal(name, "still runs")
        is_cut = site.randomness.random() < 0.4
        if is_cut:
            site.cut(self.serving.names, self.stopped.names)
        else:
            first, *later = self.serving.names
            await site.kill(first)
            if later:
                await site.expect_refusal(name, "still runs")
            await site.kill(*later)
        if fellows:
            await site.kill(*fellows)
            await site.expect_refusal(name, "no quorum")
            site.start(*fellows)
        since = trio.current_time()
        await site.resume(name)
        await site.serving(name, *fellows)
        self._swap()
        await self._ask_for_old_locks(name)
        await trio.sleep(2.0)
        if is_cut:
            # The first host of a successor is the only one that the old cluster knows.
            gone = self.stopped.names[:1] if len(self.stopped.names) > 2 and self.stopped.knows_other else []
            site.report.happened["first hosts gone"] += len(gone)
            await site.kill(*gone)
            site.network.heal()
            await trio.sleep(_POLL_S if gone else SETTLE_S)
            await self._end_split()
            await self._expect("a cluster was resumed behind a cut")
            site.start(*gone)
            await trio.sleep(SETTLE_S)
        else:
            site.start(*self.stopped.names)
            await self._expect("a cluster was resumed", since)

    async def _end_split(self) -> None:
        """Stop and start the nodes of a side that must stop, if it cannot believe the other."""
        site = self.site
        if self.stopped.knows_other:
            return
        await trio.sleep(_POLL_S)
        if all(site.machines[name].node for name in self.stopped.names):
            site.report.happened["split brains"] += 1
            if silent := [name for name in self.stopped.names + self.serving.names if not site.warns_of_split(name)]:
                site.report.found.append(f"two clusters serve, and {silent} do not say so")
            await site.kill(*self.stopped.names)
            site.start(*self.stopped.names)

    async def _expect(self, why: str, since: float | None = None) -> None:
        await self.site.expect([self.serving.cluster_id], why, since=since)
        if any(map(self.site.warns_of_split, self.serving.names)):
            self.site.report.found.append(f"{why}: a member still says that two clusters serve")

    async def _contend(self) -> None:
        client = SimClient(self.site.node(self.serving.names[0]))
        for _ in range(2):
            lease = len(self.contenders) + 1
            await client.write(Op.LEASE_GRANT, [3600, lease])
            await client.put(key := contender_key(b"long job/", lease), b"", lease)
            self.contenders.append((key, client.acknowledged[-1]))

    async def _ask_for_old_locks(self, name: str) -> None:
        for key, token in self.contenders:
            state, _ = await self._request(_Side(0, [name]), Method.LOCK_WAIT, key, token, 0, 1, True)
            if state != LockState.ABSENT:
                self.site.report.found.append(f"a contender has kept the token {token} through a resume")

    def _keys(self, side: _Side) -> set[bytes]:
        return {self.site.network.keys.get(name) or key_of(name) for name in side.names}

    async def _join(self, side: _Side, cut_from: list[str] | None = None) -> None:
        site = self.site
        node = site.node(side.names[0])
        present = {site.node(name).member_id for name in side.names}
        if absent := sorted(node.machine.members.keys() - present):
            await self._request(side, Method.MEMBER_REMOVE, absent)
        name = f"n{len(site.machines) + 1}"
        site.make(name)
        site.cut([name], cut_from or ())
        if site.quiet:
            site.quiet.add(name)
        host = site.machines[name].host
        host.settings = evolve(host.settings, names=(*side.names, name), is_existing=True)
        (member, *_), _ = await self._request(side, Method.MEMBER_ADD, [peer_url(name)], False)
        if site.has_keys:
            await self._request(side, Method.MEMBER_KEY, member, key_of(name))
            host.member_keys = node.keyring.newest
        site.start(name)
        await site.serving(name)
        await trio.sleep(3.0)
        side.names.append(name)
        site.nursery.start_soon(self._hold_lock, name)

    async def _request(self, side: _Side, method: Method, *arguments: Any) -> Any:
        for _ in range(10):
            with suppress(ApiError):
                return await SimClient(self.site.node(side.names[0])).request(method, list(arguments))
            await trio.sleep(1.0)
        raise AssertionError(f"{method.name} is refused")

    async def _hold_lock(self, name: str) -> None:
        """Take the lock again and again, at one machine."""
        site = self.site
        while True:
            await trio.sleep(3.0)
            if name in site.quiet or site.machines[name].node is None:
                continue
            began = trio.current_time()
            with suppress(CoordError), trio.move_on_after(1.0):
                async with (
                    site.programs.client([name], f"at-{name}", timeout=0.5) as client,
                    client.lock("job", ttl=2) as lock,
                ):
                    cluster_id = (await client.range_response("job")).header.cluster_id
                    await client.put("work", b"", fence=lock)
                    site.acknowledged.append((began, cluster_id, lock.fence))
                    site.report.happened["locks"] += 1
                    await trio.sleep(0.3)

    def _swap(self) -> None:
        self.serving, self.stopped = self.stopped, self.serving


async def series(site: Site) -> None:
    """A cluster that was set up by hand."""
    await _Series(site).play()


async def series_with_keys(site: Site) -> None:
    """A cluster from `coord init`."""
    site.has_keys = True
    await _Series(site).play()
