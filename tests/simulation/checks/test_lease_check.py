"""P10, kept and broken by hand-written histories."""

from __future__ import annotations

import random

import pytest

from coord.protocol.ops import Op
from coord.testing.checks.history import Kind, Operation, Outcome
from simulators.checks.leases import LeaseDurations, check_durations, check_leases
from simulators.model.replay import replay
from tests.simulation.checks.histories import PerfectServer

LEASE = 0xBEEF
TTL_S = 10


def scenario() -> PerfectServer:
    """Return a lease of ten seconds with two keys, granted at about 0 and renewed at 5."""
    server = PerfectServer(random.Random(1))
    server.do("holder", Kind.WRITE, [0, int(Op.LEASE_GRANT), None, [TTL_S, LEASE]])
    server.put(b"a", b"1", LEASE)
    server.put(b"b", b"2", LEASE)
    server.now = 5.0
    renew(server)
    return server


def renew(server: PerfectServer) -> Operation:
    return server.do("holder", Kind.RENEWAL, [LEASE])


def problems(server: PerfectServer) -> list[str]:
    return check_leases(server.history, replay(server.ledger))


def test_a_lease_that_ends_after_its_time_is_accepted() -> None:
    server = scenario()
    server.now = 15.1
    server.expire(LEASE)
    assert problems(server) == []
    assert replay(server.ledger).model.now == {}
    assert renew(server).result == [[LEASE, 0]]
    assert problems(server) == []


@pytest.mark.parametrize("at", [8.0, 14.9])
def test_a_lease_that_ends_early_is_found(at: float) -> None:
    server = scenario()
    server.now = at
    server.expire(LEASE)
    assert any("s early" in what for what in problems(server))


def test_a_lease_that_was_never_renewed_counts_from_its_grant() -> None:
    server = scenario()
    server.history.operations = [one for one in server.history.operations if one.kind is not Kind.RENEWAL]
    server.now = 9.0
    server.expire(LEASE)
    assert any("s early" in what for what in problems(server))


def test_a_given_clock_drift_is_allowed() -> None:
    server = scenario()
    server.now = 14.1
    server.expire(LEASE)
    assert check_leases(server.history, replay(server.ledger), drift=0.1) == []


def test_a_lease_that_is_gone_is_not_renewed() -> None:
    server = scenario()
    server.do("holder", Kind.WRITE, [0, int(Op.LEASE_REVOKE), None, [LEASE]])
    renewal = renew(server)
    assert problems(server) == []
    renewal.result = [[LEASE, TTL_S]]
    assert any("gone since" in what for what in problems(server))


def test_a_lease_that_exists_is_not_reported_as_gone() -> None:
    server = scenario()
    renew(server).result = [[LEASE, 0]]
    assert any("before it was" in what for what in problems(server))


def test_a_lease_that_was_never_granted_is_not_renewed() -> None:
    server = scenario()
    server.do("holder", Kind.RENEWAL, [77]).result = [[77, 5]]
    assert any("which never was" in what for what in problems(server))


def test_a_ttl_is_the_granted_one() -> None:
    server = scenario()
    renew(server).result = [[LEASE, TTL_S + 5]]
    assert any("not 10 s" in what for what in problems(server))


# ---- how long they last (S23)


def busy(ends: float, *changes: float, quiet: tuple[float, float] = (0.0, 0.0)) -> PerfectServer:
    """Return a cluster that commits all the time except in `quiet`, and whose leader changes at `changes`.

    It has a lease of 10 s, which is renewed at 0 and 5, and expires at `ends`.
    """
    server = PerfectServer(random.Random(1))
    server.do("holder", Kind.WRITE, [0, int(Op.LEASE_GRANT), None, [TTL_S, LEASE]])
    while server.now < ends:
        if server.now > 5.0 and server.history.count(Kind.RENEWAL, Outcome.DONE) == 0:
            renew(server)
        server.now += 0.05
        server.term = 1 + sum(at <= server.now for at in changes)
        if not quiet[0] < server.now < quiet[1]:
            server.put(b"k", b"v")
    server.expire(LEASE)
    return server


def durations(server: PerfectServer) -> LeaseDurations:
    found = check_durations(server.history, replay(server.ledger), server.ledger)
    assert found.checked
    return found


@pytest.mark.parametrize(
    ("ends", "changes"),
    [
        (15.4, ()),
        (19.9, (9.9,)),  # no renewal was missed: the full TTL again
        (16.6, (14.0,)),  # counted from the checkpoint 1.25 s before
        (24.0, (9.0, 14.0)),
    ],
)
def test_a_lease_that_lasts_as_long_as_it_may_is_accepted(ends: float, changes: tuple[float, ...]) -> None:
    found = durations(busy(ends, *changes))
    assert found.found == []
    assert found.lengthened == bool(changes)


@pytest.mark.parametrize(("ends", "changes"), [(15.9, ()), (24.0, (14.0,)), (18.0, (12.0,)), (24.8, (9.0, 14.0))])
def test_a_lease_that_lasts_for_too_long_is_found(ends: float, changes: tuple[float, ...]) -> None:
    (found,) = durations(busy(ends, *changes)).found
    assert f"over {len(changes)} changes of leaders" in found


def test_a_lease_that_never_ends_is_found() -> None:
    server = busy(15.4)
    last = len(server.ledger.entries)
    del server.ledger.entries[last]
    assert durations(server).found == []
    server.now = 15.4
    while server.now < 16.0:
        server.put(b"k", b"v")
    assert len(durations(server).found) == 1


def test_time_without_commits_does_not_count_against_a_lease() -> None:
    assert durations(busy(18.0, quiet=(7.0, 9.8))).found == []
    assert len(durations(busy(18.0, quiet=(2.0, 4.8))).found) == 1


def test_a_lease_with_an_unanswered_renewal_is_not_checked() -> None:
    server = busy(17.0)
    server.call("holder", Kind.RENEWAL, [LEASE])
    assert check_durations(server.history, replay(server.ledger), server.ledger) == LeaseDurations()
