"""Two clusters on one network, of which one was recovered or restored from the other (S49).

    python -m simulators.nodes.sim --seeds 0:100 --successors

A seed draws a story, and its sizes, links and times.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import permutations, product
from typing import Final

import trio
from attrs import evolve

from coord.codec import decode
from coord.errors import CoordError
from coord.protocol.ops import PEER_SUBPROTOCOL, PeerFrame
from coord.protocol.peer.hello import RefusalCode
from coord.testing.deterministic import Trace, run_traced
from coord.testing.memory_links import MemoryLink
from coord.testing.sim.node import SimClient, peer_url
from simulators.nodes.site import BREAK_S, SETTLE_S, Report, Site
from simulators.nodes.successor_series import series, series_with_keys

_DURATION_S_MAX: Final = 600.0


async def old_members_return(site: Site) -> None:
    """All hosts lose power. One is recovered or restored, perhaps twice, and then the others boot again."""
    draw = site.randomness
    first, *others = await site.found(draw.choice((3, 5)))
    old = await site.serving(first)
    backup = await site.back_up(first)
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
    old = await site.serving(first)
    backup = await site.back_up(first)
    await site.kill(first)
    await site.serving(*others)
    is_cut_off = draw.random() < 0.7
    site.cut([first], others if is_cut_off else ())
    site.replace(first, backup)
    site.quiet.add(first)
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
    """The old quorum has a break near the recovery, or none, and the successor is unused when they meet."""
    draw = site.randomness
    first, *others = await site.found(3)
    old = await site.serving(first)
    site.cut([first], others)
    await site.kill(first)
    site.recover(first)
    site.quiet.add(first)
    site.start(first)
    new = await site.serving(first)
    # The two verdicts race if the break is about as long as its limit, or begins as the clusters meet.
    away_s = draw.choice((BREAK_S, draw.uniform(2.0, BREAK_S)))
    meets_after_s = draw.uniform(0.0, 2 * BREAK_S)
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


async def first_write_at_the_meeting(site: Site) -> None:
    """A successor gets its first write while it learns of an old quorum without a break."""
    first, *others = await site.found(3)
    old = await site.serving(first)
    site.cut([first], others)
    await site.kill(first)
    await site.serving(*others)
    site.recover(first)
    site.quiet.add(first)
    site.start(first)
    new = await site.serving(first)
    client = SimClient(site.node(first))
    answered = trio.Event()

    def note_answer(link: MemoryLink, message: bytes) -> None:
        if link.peer == first and decode(message)[0] == PeerFrame.REFUSAL and len(decode(message)) > 5:
            answered.set()

    await trio.sleep(2.0)
    site.network.on_send = note_answer
    site.network.heal()
    await answered.wait()
    await trio.sleep(site.randomness.uniform(0.0, 0.002))
    with trio.move_on_after(1.0):
        await client.put(b"first", b"")
    await site.expect([new if client.acknowledged else old], "the first write came at the meeting")


async def drill(site: Site) -> None:
    """A backup, or a copy of a directory, is brought up at other addresses. Production may have had a break."""
    draw = site.randomness
    names = await site.found(3)
    production = await site.serving(*names)
    backup = await site.back_up(names[0])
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
    if not is_copy and draw.random() < 0.5:
        site.quiet.add("d1")
    site.start("d1")
    trial = await site.serving("d1")
    if not is_copy and not site.quiet:
        await site.rejoin("d2")
    await trio.sleep(1.0)
    if draw.random() < 0.7:
        await site.kill(*names)
        site.start(*names)
    site.network.heal()
    await site.expect([production, trial], "a drill runs")
    if any(site.machines[name].host.directory.lineage.replacements for name in names):
        site.report.found.append("production has taken note of a drill")


async def late_hellos(site: Site) -> None:
    """The hellos of a member arrive when it has started again, perhaps several times."""
    draw = site.randomness
    network = site.network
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
            await site.kill(*chosen[1])
            await site.resume(site.randomness.choice(stopped[1]))
            site.start(*chosen[1])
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
    first_write_at_the_meeting,
    series,
    series_with_keys,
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
        {
            name: report.happened[name]
            for name in ("node.cluster.stopped", "node.cluster.resumed", "locks", "split brains", "first hosts gone")
        }
    )
    return report
