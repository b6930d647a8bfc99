"""S50: a job that runs at most once refuses the periods whose records a restore may have lost."""

from __future__ import annotations

from types import SimpleNamespace

import pytest
import trio
from attrs import evolve

from coord.client.admin.locks import LocksResponse
from coord.client.recipes.jobs.clocks import Correction, Skew, unknown_until
from coord.client.recipes.jobs.periods import schedule_of
from coord.client.recipes.jobs.zones import zone_of
from coord.errors import RunFailed
from coord.mvcc.revisions.revision_floor import SHORT
from coord.store.offline.policy import ETCD_RUNBOOK
from coord.testing.sim.node import SimClient
from simulators.nodes.site import BREAK_S, Site
from simulators.nodes.upgrades.versions import set_old_version
from tests.node.successors.test_used_successors import play, recover_behind_a_cut
from tests.simulation.recipes.test_jobs import succeed

DAY_S = 86400
YEAR_S = 365 * DAY_S
ALL = ("n1", "n2", "n3")


class Payments:
    """A daily job. The true time is `days` after noon of the site's first day."""

    def __init__(self, site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
        self.site = site
        self.days = 0
        self.set_clocks()
        clock = SimpleNamespace(time=lambda: self.epoch_s + trio.current_time())
        monkeypatch.setattr("coord.client.recipes.session.time", clock)

    @property
    def epoch_s(self) -> float:
        return SHORT.min_s + (self.days + 0.5) * DAY_S

    def set_clocks(self, ahead_s: float = 0) -> None:
        for machine in self.site.machines.values():
            machine.host.settings = evolve(machine.host.settings, epoch_s=self.epoch_s + ahead_s)

    def next_day(self, ahead_s: float = 0) -> None:
        self.days += 1
        self.set_clocks(ahead_s)

    async def pay(self, at: str = "n1", *, at_most_once: bool = True, name: str = "pay", cron: str = "") -> bool:
        """Return whether the job has run."""
        async with self.site.programs.client([at], "payer") as client, client.session() as session:
            try:
                schedule = {"cron": cron} if cron else {"every": "1d"}
                return await session.once(name, succeed, **schedule, timezone="UTC", at_most_once=at_most_once)
            except RunFailed as error:
                assert "the cluster was restored" in str(error)  # noqa: PT017
                return False

    async def lose_a_payment(self, *, command_ahead_s: float = 0, node_ahead_s: float = 0, is_alone=True) -> None:
        await SimClient(self.site.node("n1")).put(b"dated", b"")
        backup = await self.site.back_up("n1")
        assert await self.pay()
        await self.site.kill(*ALL)
        self.set_clocks(command_ahead_s)
        self.site.restore("n1", backup, is_alone=is_alone)
        self.set_clocks(node_ahead_s)
        self.site.start("n1")
        await self.site.serving("n1")


def keep_old_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let a restore keep the version of its data, as a recovery does, and as a restore by 1.0 did."""
    monkeypatch.setattr("coord.store.offline.restore.OLDEST_PEER", 0)


async def set_version(site: Site, version: int, at: str = "n1") -> None:
    await set_old_version(site.leader_of(at), version)
    await trio.sleep(2)


@pytest.mark.slow
def test_the_later_firing_of_a_changed_schedule_is_refused_too(monkeypatch):
    old = "0 11 * * *"
    new = "0 13 * * *"

    async def scenario(site):
        payments = Payments(site, monkeypatch)
        for cron in (old, new):
            await payments.pay(name="moved", cron=cron)
        payments.next_day()
        await payments.lose_a_payment()
        payments.days += 1 / 12
        payments.set_clocks()
        assert not await payments.pay(name="moved", cron=new)
        payments.next_day()
        assert await payments.pay(name="moved", cron=new)

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("version", [4, 5, 6])
def test_the_period_of_a_restore_runs_only_on_purpose_and_the_next_one_as_usual(monkeypatch, version):
    async def scenario(site):
        await set_version(site, version)
        keep_old_version(monkeypatch)
        payments = Payments(site, monkeypatch)
        await payments.lose_a_payment()
        assert site.node("n1").machine.version == version
        assert not await payments.pay()
        assert await payments.pay(at_most_once=False)
        payments.next_day()
        assert await payments.pay()

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("version", [5, 6])
def test_members_that_join_know_the_time_also_through_changes_of_the_version(monkeypatch, version):
    async def scenario(site):
        await set_version(site, version)
        keep_old_version(monkeypatch)
        payments = Payments(site, monkeypatch)
        await payments.lose_a_payment(is_alone=False)
        for name in ALL[1:]:
            await site.rejoin(name)
        await site.kill("n1")
        await trio.sleep(3)
        assert not await payments.pay("n2")
        site.start("n1")
        await trio.sleep(3)
        for changed in (5, 6):
            await set_version(site, changed)
            assert not await payments.pay()
        (stored_ms,) = {site.node(name).machine.restored_ms for name in ALL}
        assert stored_ms > payments.epoch_s * 1000

    play(scenario)


@pytest.mark.slow
def test_a_second_restore_has_its_own_time(monkeypatch):
    async def scenario(site):
        payments = Payments(site, monkeypatch)
        await payments.lose_a_payment()
        await trio.sleep(2)
        payments.next_day()
        await payments.lose_a_payment()
        assert not await payments.pay()

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("ahead_s", [YEAR_S, -YEAR_S])
def test_the_clock_of_the_command_does_not_count(monkeypatch, ahead_s):
    async def scenario(site):
        payments = Payments(site, monkeypatch)
        await payments.lose_a_payment(command_ahead_s=ahead_s)
        assert not await payments.pay()
        payments.next_day()
        assert await payments.pay()

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("is_corrected", [False, True])
@pytest.mark.parametrize("ahead_s", [YEAR_S, -YEAR_S])
def test_a_wrong_clock_of_the_node_repeats_nothing_and_costs_one_period_at_most(monkeypatch, ahead_s, is_corrected):
    async def scenario(site):
        payments = Payments(site, monkeypatch)
        await payments.lose_a_payment(command_ahead_s=ahead_s, node_ahead_s=ahead_s)
        await trio.sleep(2)
        stays_s = 0 if is_corrected else ahead_s
        payments.set_clocks(stays_s)
        assert not await payments.pay()
        payments.next_day(stays_s)
        await payments.pay()
        payments.next_day(stays_s)
        assert await payments.pay()

    play(scenario)


def test_a_recovery_that_reads_no_clock_for_its_revision_has_a_time_too(monkeypatch):
    async def scenario(site):
        payments = Payments(site, monkeypatch)
        await site.kill(*ALL)
        site.recover("n1", ETCD_RUNBOOK)
        site.start("n1")
        await site.serving("n1")
        assert not await payments.pay()

    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("version", [5, 6])
def test_a_resumed_cluster_refuses_what_the_other_one_may_have_run(monkeypatch, version):
    async def scenario(site):
        await set_version(site, version)
        payments = Payments(site, monkeypatch)
        await recover_behind_a_cut(site)
        payments.next_day()
        assert await payments.pay()
        site.heal(["n1"], ["n2", "n3"])
        await trio.sleep(2 * BREAK_S)
        await site.kill("n1")
        await site.resume("n2")
        await site.serving("n2", "n3")
        assert not await payments.pay("n2")
        assert bool(site.node("n2").machine.restored_ms) == (version == 6)
        payments.next_day()
        assert await payments.pay("n2")

    play(scenario)


MINUTES = schedule_of(60, None, zone_of("UTC"))
RESTORED_S = 6030


def until_s(now_s: int, leader_s: int, noted: Correction | None = None, skew: Skew = Skew()) -> float:  # noqa: B008
    of_leader = LocksResponse(None, [], False, leader_s * 1000, RESTORED_S * 1000)
    return unknown_until(of_leader, noted, MINUTES, now_s, skew)[0]


def test_a_leader_with_a_wrong_clock_neither_frees_nor_blocks_a_period():
    assert until_s(6040, 6040 + YEAR_S) == until_s(6040, 0) == RESTORED_S


def test_a_caller_that_is_behind_does_not_run_the_period_that_others_had_begun():
    assert until_s(5990, 6040) >= 6000
    assert until_s(40, 6040, skew=Skew(behind_s=6000, is_certain=True)) == RESTORED_S


def test_the_correction_of_a_caller_with_a_wrong_clock_misleads_no_other():
    for wrong_ms in (0, YEAR_S * 1000):
        assert until_s(6040, 6040, Correction(RESTORED_S * 1000, RESTORED_S * 1000, wrong_ms)) == RESTORED_S


def test_the_correction_for_an_earlier_restore_does_not_count():
    assert until_s(6040, 6040, Correction(1, 1, 1)) == RESTORED_S
