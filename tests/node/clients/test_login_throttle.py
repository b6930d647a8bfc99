"""A client that tries thousands of passwords keeps no other from logging in."""

from __future__ import annotations

import pytest

from coord.errors import ResourceExhausted
from coord.limits import LOGINS_PENDING_MAX
from coord.node.clients.login_throttle import WRONG_PER_S, LoginThrottle
from tests.node.held_worker import HeldWorker


def test_login_attempts_are_served_round_robin_by_address() -> None:
    worker = HeldWorker()
    order = list[str]()
    throttle = LoginThrottle(worker)

    def ask(address: str, count: int) -> None:
        for _ in range(count):
            throttle.submit(address, lambda: order.append(address), lambda error: None)

    ask("a", 4)
    ask("b", 2)
    ask("c", 1)
    while worker.jobs:
        assert len(worker.jobs) == 1, "the order is decided as late as possible"
        worker.work()
    assert order == list("aabcaba")


def test_one_address_cannot_fill_the_queue() -> None:
    worker = HeldWorker()
    throttle = LoginThrottle(worker)

    def fill(address: str) -> int:
        for taken in range(LOGINS_PENDING_MAX + 1):
            try:
                throttle.submit(address, list, lambda error: None)
            except ResourceExhausted:
                return taken
        raise AssertionError("there is no limit")

    taken = [fill(address) for address in "abc"]
    assert taken[0] == pytest.approx(LOGINS_PENDING_MAX / 2, abs=2)
    assert taken[1] == pytest.approx(LOGINS_PENDING_MAX / 4, abs=2)
    assert taken[2] > 0
    while worker.jobs:
        worker.work()
    assert fill("d") == taken[0]


def test_an_address_with_wrong_passwords_waits_for_the_next_second_and_others_do_not() -> None:
    worker = HeldWorker()
    order = list[str]()
    throttle = LoginThrottle(worker)
    for _ in range(3 * WRONG_PER_S):
        throttle.submit("guesser", lambda: order.append("guesser"), lambda error: throttle.count_failure("guesser"))
    for second in (1, 2):
        for _ in range(10):
            throttle.submit("user", lambda: order.append("user"), lambda error: None)
        while worker.jobs:
            worker.work()
        assert (order.count("guesser"), order.count("user")) == (second * WRONG_PER_S, second * 10)
        throttle.tick(second)
