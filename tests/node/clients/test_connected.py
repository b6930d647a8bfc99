"""The clients that are connected to a member, and those that were recently."""

from __future__ import annotations

from attrs import define

from coord.limits import RECENT_CLIENTS_KEPT
from coord.mvcc.auth.store import Login
from coord.node.clients.connected import RECENT_S, ClientGroup, ConnectedClients

ANN, NOBODY = Login("ann", 3, "10.0.0.7"), Login(address="10.0.0.8")


@define(eq=False)
class ConnectedClient:
    program: str
    login: Login

    def logins(self) -> list[Login]:
        return [self.login]


def test_connections_of_one_program_count_together_and_are_remembered_for_an_hour() -> None:
    now = [0.0]
    connected = ConnectedClients(lambda: now[0])
    first, second, other = ConnectedClient("app", ANN), ConnectedClient("app", ANN), ConnectedClient("", NOBODY)
    for client in (first, second, other):
        connected.add(client)
    assert list(connected.groups(excluded=other)) == [ClientGroup("app", ANN, 2)]
    connected.remove(other)
    connected.remove(first)
    now[0] = 10.0
    assert list(connected.groups(excluded=None)) == [ClientGroup("app", ANN, 1), ClientGroup("", NOBODY, 0, 10.0)]
    now[0] = RECENT_S
    assert list(connected.groups(excluded=None)) == [ClientGroup("app", ANN, 1)]


def test_the_list_of_recent_clients_is_bounded() -> None:
    connected = ConnectedClients(lambda: 0.0)
    for number in range(RECENT_CLIENTS_KEPT + 5):
        client = ConnectedClient(str(number), NOBODY)
        connected.add(client)
        connected.remove(client)
    kept = [group.program for group in connected.groups(excluded=None)]
    assert (len(kept), kept[0]) == (RECENT_CLIENTS_KEPT, "5")
