"""Who is connected to a member, and who was lately."""

from __future__ import annotations

from attrs import define

from coord.limits import GUESTS_KEPT
from coord.mvcc.auth.store import Login
from coord.node.clients.connected import LATELY_S, Guests, Visit

ANN, NOBODY = Login("ann", 3, "10.0.0.7"), Login(address="10.0.0.8")


@define(eq=False)
class Guest:
    program: str
    login: Login

    def logins(self) -> list[Login]:
        return [self.login]


def test_connections_of_one_program_count_together_and_are_remembered_for_an_hour() -> None:
    now = [0.0]
    guests = Guests(lambda: now[0])
    first, second, other = Guest("app", ANN), Guest("app", ANN), Guest("", NOBODY)
    for guest in (first, second, other):
        guests.come(guest)
    assert list(guests.visits(but=other)) == [Visit("app", ANN, 2)]
    guests.go(other)
    guests.go(first)
    now[0] = 10.0
    assert list(guests.visits(but=None)) == [Visit("app", ANN, 1), Visit("", NOBODY, 0, 10.0)]
    now[0] = LATELY_S
    assert list(guests.visits(but=None)) == [Visit("app", ANN, 1)]


def test_a_stream_of_strangers_does_not_fill_the_memory() -> None:
    guests = Guests(lambda: 0.0)
    for number in range(GUESTS_KEPT + 5):
        guest = Guest(str(number), NOBODY)
        guests.come(guest)
        guests.go(guest)
    kept = [visit.program for visit in guests.visits(but=None)]
    assert (len(kept), kept[0]) == (GUESTS_KEPT, "5")
