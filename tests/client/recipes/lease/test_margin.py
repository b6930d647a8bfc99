"""A session's margin gives its holders time to stop (S24). In virtual time, on a node with a real state machine."""

from __future__ import annotations

from typing import Any

import pytest
import trio

import coord
from coord.client.client import Client
from coord.client.recipes.election import Leadership
from coord.client.recipes.lease.deadline import LeaseDeadline
from coord.errors import LeadershipLost, LockLost
from coord.limits import LEASE_TTL_S_MAX
from coord.types import LeaseId
from tests.client.recipes.async_rig import ONE, run_scenario
from tests.client.recipes.machine_node import MachineNode
from tests.client.trio_fakes import Network


def granted_s(node: MachineNode) -> list[int]:
    return [node.rig.machine.lease_ttl(lease) for lease in node.leases_left]


def test_a_margin_lengthens_the_lease_and_changes_no_timer(caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session(6, margin=60) as session:
            async with session.lock("a") as lock:
                assert (granted_s(node), session.ttl_s) == ([66], 6)
                await trio.sleep(21)
                assert len(node.renewals) == 10
                assert lock.remaining_s == session.remaining_s == pytest.approx(4.4, abs=0.1)
            assert lock.remaining_s == 0 < session.remaining_s
        async with session.again(), session._holder.clone() as replacement:
            assert (granted_s(node), replacement.lease_deadline.ttl_s) == ([66, 66], 6)

    run_scenario(scenario)
    assert not caplog.records


def test_a_slow_grant_is_renewed_before_the_session_begins() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async def resume() -> None:
            await trio.sleep(3)
            network.resume(ONE)

        network.stop(ONE)
        network.nursery.start_soon(resume)
        async with opened[0].session(6, margin=60) as session:
            assert session.remaining_s == pytest.approx(5.4, abs=0.1)
            assert node.renewals == [[session.lease]]
        assert session.remaining_s == 0

    run_scenario(scenario)


def test_the_remaining_time_is_not_negative_if_the_deadline_passes_while_it_is_read() -> None:
    times = iter([9.0, 11.0])
    assert LeaseDeadline(lambda: next(times), LeaseId(7), expires_at=10.0).remaining_s == 0


def test_during_the_margin_the_leadership_is_lost_and_its_key_stays() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        terms: list[Leadership] = []
        stopped: list[float] = []

        @coord.elected("primary", ttl=10, margin=20)
        async def serve(client: Client, leadership: Leadership) -> None:
            terms.append(leadership)
            if len(terms) > 1:
                assert node.keys_below(b"primary/") == [leadership.key]
                return
            began_at = trio.current_time()
            network.stop(ONE)
            try:
                await trio.sleep_forever()
            finally:
                network.resume(ONE)
                with trio.CancelScope(shield=True):
                    await trio.sleep(20)
                    assert leadership.remaining_s == 0
                    for fence in (None, leadership):
                        with pytest.raises(LeadershipLost):
                            await client.put("late", b"", fence=fence)
                    assert (await client.get(leadership.key)) is not None
                    stopped.append(trio.current_time() - began_at)

        await serve(opened[0])
        assert stopped == [pytest.approx(9 + 20, abs=0.1)]
        assert len(terms) == 2
        assert node.keys_below(b"late") == []

    run_scenario(scenario)


def test_a_block_that_ends_during_the_margin_raises_and_the_lease_stays_until_the_close() -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        async with opened[0].session(10, margin=20) as session:

            async def hold() -> None:
                async with session.lock("quick"):
                    network.stop(ONE)
                    await trio.sleep_forever()

            with pytest.raises(LockLost):
                await hold()
            network.resume(ONE)
            await trio.sleep(20)
            assert session.is_lost
            assert node.leases_left == [session.lease]
        assert node.keys_below(b"quick/") == []

    run_scenario(scenario)


@pytest.mark.parametrize(
    ("ttl", "margin", "kind", "text"),
    [
        (10, -1, ValueError, "0 or more seconds, not -1"),
        (10, 1.5, TypeError, "margin must be an integer, not float"),
        (10, True, TypeError, "margin must be an integer, not bool"),
        (0, 1, ValueError, "a TTL of at least 1 second, not 0"),
        (1, LEASE_TTL_S_MAX, ValueError, f"at most {LEASE_TTL_S_MAX} seconds, not {LEASE_TTL_S_MAX + 1}"),
    ],
)
def test_a_bad_margin_is_refused_before_any_request(ttl: int, margin: Any, kind: type[Exception], text: str) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        with pytest.raises(kind, match=text):
            opened[0].session(ttl, margin=margin)
        with pytest.raises(kind, match=text):
            await coord.elected("primary", ttl=ttl, margin=margin)(never)(opened[0])
        assert node.grants == 0

    async def never(client: Client, leadership: Leadership) -> None:
        raise AssertionError

    run_scenario(scenario)


@pytest.mark.parametrize(("ttl", "margin"), [(1, LEASE_TTL_S_MAX - 1), (0, 0), (LEASE_TTL_S_MAX + 1, 0)])
def test_without_a_margin_or_within_the_limits_the_cluster_judges_the_ttl(ttl: int, margin: int) -> None:
    async def scenario(node: MachineNode, network: Network, opened: list[Client]) -> None:
        assert "not entered" in opened[0].session(ttl, margin=margin).why_lost

    run_scenario(scenario)
