"""Bugs planted in clients, and in the check of their sequence numbers. The simulators of programs must find them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

if TYPE_CHECKING:
    from simulators.programs.exactly_once_sim import Plan


def _mutant(name: str, rule: str, *patches: tuple[str, str, str], seeds_max: int = 60, setting: str = "once") -> Mutant:
    return Mutant(name, rule, tuple(Patch(*patch) for patch in patches), seeds_max, setting=setting)


_WAITS: Final = "coord.node.locks.waits"
_QUEUE: Final = "coord.node.locks.queue"
_LOCK_STEPS: Final = "coord.client.recipes.lock.contender"

MUTANTS: Final = (
    _mutant(
        "accept an unknown client id",
        "S17",
        (
            "coord.mvcc.writes.apply",
            "        elif client:\n            # S17",
            "        elif client and self.clients.register(client) is None:\n"
            "            record = self.clients.use(client, 0, (context.applied.index, 0))\n"
            "            known = record.lookup(write)\n"
            "        elif client:\n            # S17",
        ),
        setting="forgotten clients",
    ),
    # A write with unknown outcome under a forgotten id is sent again under a new one.
    _mutant(
        "send again what is in doubt under a new id",
        "S17",
        (
            "coord.client.core.client_core",
            "    def _handle_expired(self, call: Call) -> None:\n        if call.is_in_doubt:\n",
            "    def _handle_expired(self, call: Call) -> None:\n        if False:\n",
        ),
        setting="a_forgotten_client_is_in_doubt",
        seeds_max=5,
    ),
    _mutant(
        "recognize retries by the highest sequence number",
        "S18",
        (
            "coord.mvcc.writes.exactly_once",
            "        kept = self.answers.get(number)\n        if kept is not None:\n",
            "        kept = self.answers.get(number)\n"
            "        if kept is None and self.answers and number < max(self.answers):\n"
            '            return SequenceClosed("coord: a later number was seen")\n'
            "        if kept is not None:\n",
        ),
        (
            "coord.mvcc.writes.exactly_once",
            "is_open = first >= max(self.low, 1) and",
            "is_open = first > max(self.low - 1, 0, *self.answers) and",
        ),
    ),
    _mutant(
        "give each retry a new sequence number",
        "S18",
        (
            "coord.client.core.client_core",
            "        if call.is_write:\n            call.doubt = why\n",
            "        if call.is_write:\n            call.doubt = why\n"
            "            if call.sequence is not None:\n"
            "                call.sequence.close(call.number)\n"
            "                call.number = call.sequence.issue()\n",
        ),
    ),
    _mutant(
        "close the sequence numbers below an answered one",
        "S18",
        ("coord.client.core.sequence", "        if number != self.low:\n", "        if number < self.low:\n"),
        setting="long waits",
    ),
    _mutant(
        "apply a retried write again",
        "S18",
        ("coord.mvcc.writes.apply", "known = record.lookup(write)", "known = None"),
    ),
    _mutant(
        "take the refusal of a retry for final",
        "S19",
        (
            "coord.client.core.retry",
            "    if is_in_doubt:\n        why",
            "    if is_in_doubt and refusal is None:\n        why",
        ),
        setting="a_retry_is_refused",
        seeds_max=5,
    ),
    _mutant(
        "forget that an attempt was not answered",
        "S19",
        ("coord.client.core.client_core", "        if call.is_write:\n            call.doubt = why\n", ""),
        setting="a_forgotten_client_is_in_doubt",
        seeds_max=5,
    ),
    _mutant(
        "count a lease from when its renewal was answered",
        "S20",
        (
            "coord.client.recipes.lease.keepalive",
            "session.lease_deadline.acknowledged(sent_at, ttl_s)",
            "session.lease_deadline.acknowledged(self.clock(), ttl_s)",
        ),
        setting="an_acknowledgement_is_late",
        seeds_max=5,
    ),
    _mutant(
        "own by what a retried write did once",
        "S20",
        (_WAITS, "        if not self._has_key(wait):\n", "        if False:\n"),
        setting="a_retried_write_is_answered_from_the_record",
        seeds_max=5,
    ),
    # A paused program is not notified of the loss, and neither is one that is cut off.
    _mutant(
        "trust a lease until a node reports its end",
        "S24",
        (
            "coord.client.recipes.lease.deadline",
            "            if self.clock() >= self.expires_at:\n",
            "            if False:\n",
        ),
        setting="an_acknowledgement_is_late",
        seeds_max=5,
    ),
    _mutant(
        "leave suspended time out of a lease deadline",
        "S24",
        ("coord.client.clock", "else time.clock_gettime(BOOT_TIME)\n", "else time.monotonic()\n"),
        setting="the_holders_machine_sleeps",
        seeds_max=5,
    ),
    _mutant(
        "repeat a wait without a ReadIndex",
        "S20",
        ("coord.node.dispatch", "        if wait.is_serializable:\n", "        if True:\n"),
        setting="a_repeated_wait_meets_an_outdated_member",
        seeds_max=5,
    ),
    _mutant(
        "take the end of a wait for the lock",
        "S25",
        (_LOCK_STEPS, "while status.state == LockState.QUEUED:", "while False:"),
        (_LOCK_STEPS, "if status.state == LockState.OWNED:", "if status.state in (0, 1):"),
        setting="a_waiter_keeps_its_place_after_kill",
        seeds_max=5,
    ),
    _mutant(
        "give out one permit too many",
        "S25",
        (
            _QUEUE,
            "self._order[permits - 1] if len(self._order) >= permits",
            "self._order[permits] if len(self._order) > permits",
        ),
        setting="owners",
    ),
    _mutant(
        "obey only a waiter's own permits",
        "S25",
        (_QUEUE, "return min(limits, default=math.inf)", "return math.inf"),
        setting="semaphores",
    ),
    _mutant(
        "take a party that has left for finished",
        "barrier",
        ("coord.client.recipes.barrier", "IF_PASSED if count.version < self._round.size else ", ""),
        setting="owners",
    ),
    _mutant(
        "keep a waiter at a member that is not current",
        "S30",
        ("coord.node.effects", "    if node.locks.load:\n", "    if False:\n"),
        setting="the_disk_of_a_waiters_member_hangs",
        seeds_max=5,
    ),
    _mutant(
        "keep the queues of locks over a snapshot",
        "S6",
        ("coord.node.effects", "    node.locks.restart()\n", ""),
        setting="a_release_comes_in_a_snapshot",
        seeds_max=5,
    ),
    _mutant(
        "release in the background without a guard",
        "S26",
        (_LOCK_STEPS, "delete_key(self.key, KeyFence(self.key, self.create_revision))", "delete_key(self.key, None)"),
        setting="a_late_release_frees_no_holder",
        seeds_max=5,
    ),
    _mutant(
        "repeat a release without its guard",
        "S26",
        ("coord.client.recipes.lease.keys", ".lease, delete.fence)", ".lease)"),
        setting="a_repeated_release_frees_no_holder",
        seeds_max=5,
    ),
    _mutant(
        "adopt a released key",
        "S26",
        (
            "coord.node.service",
            "        self.node.locks.add(sink, request_id, wait)\n",
            "        found = self.machine.index.state(wait.key)[2]\n"
            "        self.node.locks.add(sink, request_id, wait._replace(create_revision=found))\n",
        ),
        setting="a_late_release_frees_no_holder",
        seeds_max=5,
    ),
    _mutant(
        "let a delete overtake a cancelled put",
        "S26",
        ("coord.client.core.exactly_once", "and _only_deletes(call)", "and False"),
        setting="a_cancelled_put_arrives_late",
        seeds_max=5,
    ),
    _mutant(
        "keep waiters at a member whose disk hangs",
        "S30",
        ("coord.node.effects", "    if node.locks.load:\n", "    if False:\n"),
        setting="the_disk_of_a_waiters_member_hangs",
        seeds_max=5,
    ),
    _mutant(
        "give up a release that failed",
        "S26",
        ("coord.client.recipes.lease.keys", "if not isinstance(error, FenceLost | ClientClosed):", "if False:"),
        setting="a_release_outlasts_an_outage",
        seeds_max=5,
    ),
    _mutant(
        "return before the contender's key is gone",
        "S26",
        (
            "coord.client.recipes.lease.keys",
            "await run(self._driver, remove_keys(reservers), timeout_s or self._driver.cleanup_timeout_s, when_sent)",
            "self._nursery.start_soon(self._retry_delete, reservers[0])",
        ),
        setting="a_wait_that_times_out_leaves_no_key",
        seeds_max=5,
    ),
    _mutant(
        "leave the contender's key to its lease",
        "S26",
        (
            "coord.client.recipes.lease.keys",
            "await run(self._driver, remove_keys(reservers), timeout_s or self._driver.cleanup_timeout_s, when_sent)",
            "pass",
        ),
        setting="owners",
    ),
    _mutant(
        "run the other branch where a fence is lost",
        "S27",
        (
            "coord.mvcc.writes.apply",
            "                self._check_guard(guard)\n",
            "                try:\n"
            "                    self._check_guard(guard)\n"
            "                except FenceLost:\n"
            "                    if op != _TXN:\n"
            "                        raise\n"
            "                    arguments = [[], arguments[2], []]\n",
        ),
        setting="a_late_transaction_is_fenced",
        seeds_max=5,
    ),
    _mutant(
        "send a write without its fence",
        "S27",
        ("coord.client.fence", "    return [fence.key, fence.fence]\n", "    return None\n"),
        setting="a_late_put_is_fenced",
        seeds_max=5,
    ),
    _mutant(
        "register no more once the session is lost",
        "S28",
        (
            "coord.client.recipes.registration.registration",
            "        await self._keep_under(self._session)\n",
            "        await self._keep_under(self._session)\n        self._scope.cancel()\n",
        ),
        setting="an_instance_outlives_its_session",
        seeds_max=5,
    ),
    _mutant(
        "forget the lease of a session that is closed in an outage",
        "S26",
        ("coord.client.recipes.lease.holder", "self._keepalive.revocations.add(lease)", "pass"),
        setting="a_session_is_closed_in_an_outage",
        seeds_max=5,
    ),
    # The node of a program is paused, and its renewals wait for it.
    _mutant(
        "never send a renewal to another node",
        "S30",
        (
            "coord.client.driver",
            "            attempt_deadline=now + attempt_timeout,\n",
            "            attempt_deadline=now + attempt_timeout if is_write else NEVER,\n",
        ),
        setting="the_node_of_a_session_stalls",
        seeds_max=5,
    ),
    _mutant(
        "resume point runs ahead of delivered events",
        "S30",
        (
            "coord.client.core.client_core",
            "                connection.refusals = 0\n                if call.subscription is not None and not",
            "                connection.refusals = 0\n"
            "                for watched in connection.subscriptions.values():\n"
            "                    watched.state.advance(reply[1])\n"
            "                if call.subscription is not None and not",
        ),
        setting="watches_that_share_a_connection_miss_nothing",
        seeds_max=5,
    ),
    _mutant(
        "resume from the last event, however old",
        "S30",
        ("coord.client.core.watch_state", "if revision >= self.next_revision and not self._fragments:", "if False:"),
        setting="an_idle_watch_outlives_compactions",
        seeds_max=5,
    ),
    _mutant(
        "answer a request for progress before the start of all watches",
        "S40",
        ("coord.node.watches.progress", "self._is_ahead(sink, sent_revision) or ", ""),
        setting="progress_waits_for_the_start_of_a_watch",
        seeds_max=2,
    ),
    _mutant(
        "take the progress of other watches for one that starts later",
        "S40",
        ("coord.client.core.client_core", " and result + 1 >= call.subscription.state.start_revision:", ":"),
        setting="progress_waits_for_the_start_of_a_watch",
        seeds_max=2,
    ),
)

_LOSSES: Final = ("crash", "kill", "reset links", "drop answers", "drop all answers", "delay", "pause")

PLANS: Final[dict[str, dict[str, Any]]] = {
    "once": {"faults": _LOSSES, "tracks": 3, "tasks": 10},
    "forgotten clients": {"faults": _LOSSES, "tracks": 3, "tasks": 3, "programs": 4, "client_records_max": 2},
    "long waits": {"faults": _LOSSES, "tracks": 3, "tasks": 10, "timeout": 30.0, "client_records_max": 10_000},
}
"""Limits a drawn plan to what the bug needs, so that it is found soon."""
OWNERS: Final = ("pause program", "cut off", "kill program", "drop all answers", "kill", "pause")


def hunt(seed: int, setting: str) -> SeedResult:
    """Run one seed of a simulator of programs, or a scenario."""
    from simulators.nodes.scenarios import safety as scenarios
    from simulators.programs import (
        exactly_once_scenarios,
        exactly_once_sim,
        lock_scenarios,
        recipe_scenarios,
        recipe_sim,
        watch_scenarios,
    )

    report: exactly_once_sim.Report | recipe_sim.Report
    modules = exactly_once_scenarios, lock_scenarios, recipe_scenarios, watch_scenarios
    scenario = next((module.SCENARIOS[setting] for module in modules if setting in module.SCENARIOS), None)
    options: dict[str, Any] = {**exactly_once_scenarios.OPTIONS, **lock_scenarios.OPTIONS}
    # Below, any exception counts as the bug.
    assert scenario or setting in (*PLANS, "owners", "semaphores"), f"there is no setting {setting!r}"
    try:
        if scenario:
            scenarios.play(scenario, seed, **options.get(setting, {}))
            return SeedResult(1, "")
        if setting in ("owners", "semaphores"):
            drawn = recipe_sim.Plan.of(seed)
            if setting == "semaphores":
                drawn.kinds = ("semaphore",)
                drawn.programs = 4
            drawn.faults = OWNERS
            drawn.margin_s = 0  # a longer lease would expire in fewer faults
            drawn.tracks = 3
            drawn.seconds = 20.0
            report = recipe_sim.run(seed, plan=drawn)
        else:
            report = exactly_once_sim.run(seed, plan=_plan(seed, setting))
    except Exception as error:
        return SeedResult(0, f"a run failed: {error!r}")
    found = [what for what in report.found if not what.startswith(exactly_once_sim.VACUOUS)]
    return SeedResult(report.lines, found[0] if found else "")


def _plan(seed: int, setting: str) -> Plan:
    from simulators.programs.exactly_once_sim import Plan

    plan = Plan.of(seed)
    plan.size = 3
    plan.seconds = 4.0
    plan.timeout = min(plan.timeout, 3.0)
    for name, value in PLANS[setting].items():
        if hasattr(plan, name):
            setattr(plan, name, value)
        else:
            plan.options[name] = value
    return plan
