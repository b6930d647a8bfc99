"""Bugs planted in how clients leave an isolated member (S30). Their scenarios must find them."""

from __future__ import annotations

from typing import Final

from simulators.mutants.hunt import Mutant, Patch, SeedResult

SEEDS_MAX: Final = 3
_RECONNECT: Final = "client.connection.reconnect"
_BALLAST: Final = "client.connection.ballast"
_ANNOUNCER: Final = "node.clients.leader_announcer"
_READINESS: Final = "node.reads.readiness"


def _mutant(name: str, scenario: str, module: str, old: str, new: str, rule: str = "S30") -> Mutant:
    return Mutant(name, rule, (Patch(f"coord.{module}", old, new),), SEEDS_MAX, setting=scenario)


MUTANTS: Final = (
    _mutant(
        "keep isolation secret",
        "holders_use_a_balancer_random",
        _ANNOUNCER,
        "if self.reader.readiness.is_isolated != self.is_isolated:",
        "if False:",
    ),
    _mutant(
        "trust a member that only hears",
        "a_member_only_hears",
        _READINESS,
        "(not self.leader_id() or self.is_cut_off)",
        "not self.leader_id()",
    ),
    _mutant(
        "call a stalled disk isolated",
        "a_disk_stalls",
        _READINESS,
        " and (not self.leader_id() or self.is_cut_off)",
        "",
        rule="S54",
    ),
    _mutant(
        "replace each isolated standby",
        "an_idle_client_has_a_standby",
        "client.core.calls",
        "return self.is_leaving or self.refusals",
        "return self.is_leaving or self.is_isolated or self.refusals",
    ),
    _mutant(
        "leave a stale hello uncorrected",
        "a_hello_is_stale",
        _ANNOUNCER,
        "            send(isolation_notice(self.is_isolated))\n",
        "",
    ),
    _mutant(
        "take the notice for the answer to a login",
        "a_member_only_hears",
        _RECONNECT,
        ", protocol.IsolationNotice)",
        ")",
    ),
    _mutant(
        "keep refusals after a dropped dial",
        "no_member_has_a_leader",
        _RECONNECT,
        "driver.core.active.refusals = 0",
        "pass",
    ),
    _mutant(
        "dial isolated members without a backoff",
        "no_member_has_a_leader",
        _RECONNECT,
        "rotation.isolated_in_row += 1",
        "rotation.isolated_in_row = 1",
    ),
    _mutant(
        "back off beyond the end of a lease",
        "a_member_only_hears",
        _RECONNECT,
        "min(pause_s, driver.lease_remaining_s() / _ISOLATED_DIVISOR)",
        "pause_s",
    ),
    _mutant(
        "dial ever faster as a lease runs out",
        "a_holder_finds_no_leader",
        _RECONNECT,
        "if pauses < _ISOLATED_CAPPED_MAX:",
        "if True:",
    ),
    _mutant(
        "abort slow dials for an isolated member",
        "the_healthy_member_is_far",
        _RECONNECT,
        "self._back_off(connection.endpoint)\n            return False",
        "self._back_off(connection.endpoint)\n            link.abort()\n            return True",
        rule="S45",
    ),
    _mutant(
        "send a lone write to an isolated member",
        "a_write_follows_an_answer",
        "client.driver",
        "if channel.connection.is_isolated or ",
        "if ",
    ),
    _mutant(
        "send a write from one isolated member to the next",
        "the_quorum_was_lost_long_before",
        "client.core.client_core",
        "call.is_write_or_renewal and not self._has_hope():",
        "False:",
        rule="S19",
    ),
    _mutant(
        "close each dial that finds an isolated member",
        "holders_use_a_balancer_fewest",
        _BALLAST,
        "self.links.append(link)",
        "link.abort()",
    ),
    _mutant(
        "leave the last client without help",
        "the_last_client_has_no_room_for_ballast",
        _RECONNECT,
        "self.nursery.start_soon(self._help_others, connection.endpoint)",
        "pass",
    ),
    _mutant(
        "dial only once for each refusal of a read",
        "programs_have_no_session",
        "client.core.calls",
        " or call.refusal is not None for",
        " for",
    ),
    _mutant(
        "add ballast in each search",
        "ballast_is_bounded_and_ends_with_the_isolation",
        _BALLAST,
        "if len(self.links) == BALLAST_MAX:",
        "if False:",
    ),
    _mutant(
        "hold ballast after the isolation",
        "ballast_is_bounded_and_ends_with_the_isolation",
        _BALLAST,
        "while not any(map(_ends_isolation, messages)):",
        "while True:",
    ),
    _mutant(
        "hold ballast at a full member",
        "a_full_member_gets_its_room_back",
        _RECONNECT,
        "self._ballast.drop()",
        "pass",
    ),
    _mutant(
        "hold ballast without a balancer",
        "a_client_knows_the_members",
        _RECONNECT,
        "BALLAST_MAX if self.driver.core.rotation.may_have_balancer else 0",
        "BALLAST_MAX",
    ),
)


def hunt(seed: int, setting: str = "") -> SeedResult:
    """Run one seed of a scenario."""
    from coord.testing.cluster import innermost
    from simulators.nodes.scenarios.safety import play
    from simulators.programs.isolation_scenarios import ISOLATION_SCENARIOS

    try:
        play(ISOLATION_SCENARIOS[setting], seed, founds_newest=True)
    except Exception as error:
        return SeedResult(0, repr(innermost(error)))
    return SeedResult(1, "")
