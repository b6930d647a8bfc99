"""The clients that are connected to a member, and those that were recently."""

from __future__ import annotations

from attrs import define, field

from coord.limits import RECENT_CLIENTS_KEPT
from coord.mvcc.auth.store import Login
from coord.node.clients.connected import PERIOD_S, RECENT_S, ClientGroup, ClientLoad
from coord.node.core.activity import Activity
from tests.server.fake_node import connected_clients

ANN = Login("ann", 3, "10.0.0.7")
NOBODY = Login(address="10.0.0.8")


@define(eq=False)
class ConnectedClient:
    program: str
    login: Login
    activity: Activity = field(factory=Activity)
    peer: str = "10.0.0.7:4711"
    protocol: str = "coord"
    unsent_bytes: int = 0

    @property
    def name(self) -> str:
        return self.program

    def logins(self) -> list[Login]:
        return [self.login]


def test_connections_of_one_program_count_together_and_are_remembered_for_an_hour() -> None:
    now = [0.0]
    connected = connected_clients(lambda: now[0])
    first = ConnectedClient("app", ANN)
    second = ConnectedClient("app", ANN)
    other = ConnectedClient("", NOBODY)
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
    connected = connected_clients(lambda: 0.0)
    for number in range(RECENT_CLIENTS_KEPT + 5):
        client = ConnectedClient(str(number), NOBODY)
        connected.add(client)
        connected.remove(client)
    kept = [group.program for group in connected.groups(excluded=None)]
    assert (len(kept), kept[0]) == (RECENT_CLIENTS_KEPT, "5")


def test_the_busiest_include_short_connections_until_two_periods_are_over() -> None:
    now = [0.0]
    connected = connected_clients(lambda: now[0])
    connected.add(ConnectedClient("steady", ANN, Activity(requests=6)))
    connected.add(ConnectedClient("idle", ANN))
    for _ in range(30):
        short = ConnectedClient("curl", NOBODY, Activity(1, 70, 30))
        connected.add(short)
        connected.remove(short)
    now[0] = PERIOD_S
    connected.tick(now[0], bool)
    assert connected.busiest(3) == [
        ClientLoad("curl", "", "10.0.0.7", 10, 1000),
        ClientLoad("steady", "ann", "10.0.0.7", 2, 0),
    ]
    now[0] = 2 * PERIOD_S
    connected.tick(now[0], bool)
    assert connected.busiest(3) == []


def test_a_period_ends_only_for_connections_with_traffic(monkeypatch) -> None:
    connected = connected_clients(lambda: 0.0)
    clients = [ConnectedClient("app", ANN) for _ in range(10)]
    for client in clients:
        connected.add(client)
    connected.tick(PERIOD_S, bool)
    visited = []
    end_period = Activity.end_period
    used = clients[0].activity
    monkeypatch.setattr(Activity, "end_period", lambda one, exists: visited.append(one) or end_period(one, exists))
    used.add_bytes(7, 3)
    for period, traffic in enumerate([(0, 7, 3), (0, 0, 0), (0, 0, 0)], start=2):
        connected.tick(period * PERIOD_S, bool)
        assert used.traffic == traffic
    assert visited == [used, used]


def test_a_connection_forgets_ended_leases() -> None:
    activity = Activity()
    activity.note_leases(range(10_000))
    activity.end_period(lambda lease: lease == 5)
    assert (len(activity.leases), next(iter(activity.leases))) == (1_025, 5)
