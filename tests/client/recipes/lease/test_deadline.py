"""The local deadline of a lease never comes after the cluster's own (S20, S24)."""

from __future__ import annotations

import os

import pytest

from coord.client.recipes.lease.deadline import LeaseDeadline, safety_margin_s
from coord.errors import SessionLost
from coord.types import LeaseId


class Clock:
    now = 50.0

    def __call__(self) -> float:
        return self.now


def a_lease_deadline(sent_at: float = 50.0, ttl_s: int = 10) -> tuple[LeaseDeadline, Clock]:
    clock = Clock()
    lease_deadline = LeaseDeadline(clock, LeaseId(7))
    lease_deadline.acknowledged(sent_at, ttl_s)
    return lease_deadline, clock


@pytest.mark.parametrize(("ttl_s", "margin"), [(1, 0.3), (3, 0.3), (10, 1.0), (60, 6.0)])
def test_the_margin_is_a_tenth_and_at_least_300_ms(ttl_s: int, margin: float) -> None:
    assert safety_margin_s(ttl_s) == pytest.approx(margin)


def test_the_deadline_counts_from_the_first_send_and_not_from_the_answer() -> None:
    """S20: the answer may have been delayed for long, or be a recorded one."""
    lease_deadline, clock = a_lease_deadline(sent_at=46.0)
    assert lease_deadline.remaining_s == pytest.approx(5.0)
    clock.now = 54.0
    lease_deadline.acknowledged(51.0, 10)
    assert lease_deadline.remaining_s == pytest.approx(6.0)


def test_a_reordered_acknowledgement_does_not_shorten_the_lease() -> None:
    lease_deadline, clock = a_lease_deadline()
    clock.now = 56.0
    lease_deadline.acknowledged(55.0, 10)
    lease_deadline.acknowledged(52.0, 10)
    assert lease_deadline.expires_at == pytest.approx(64.0)


def test_a_lease_stays_lost_after_its_deadline() -> None:
    """S24: a lost lease stays lost, even if a late answer arrives after a pause of the process."""
    lease_deadline, clock = a_lease_deadline()
    clock.now = 58.99
    lease_deadline.check()
    clock.now = 59.0
    lease_deadline.acknowledged(58.0, 10)
    assert lease_deadline.is_lost
    assert lease_deadline.remaining_s == 0.0
    with pytest.raises(SessionLost, match=r"session 7 is lost: no renewal .* \(TTL 10 s\)"):
        lease_deadline.check()
    clock.now = 50.0
    assert lease_deadline.is_lost


def test_a_ttl_of_zero_ends_the_lease_at_once() -> None:
    lease_deadline, _ = a_lease_deadline()
    lease_deadline.acknowledged(50.0, 0)
    with pytest.raises(SessionLost, match="its lease has expired or was revoked"):
        lease_deadline.check()


def test_a_forked_child_has_lost_the_lease_and_the_parent_has_not() -> None:
    """S21."""
    lease_deadline, _ = a_lease_deadline()
    child = os.fork()
    if not child:
        os._exit(0 if lease_deadline.is_lost else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert not lease_deadline.is_lost
