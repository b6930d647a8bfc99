"""Lists and closes client connections, on this member or across the cluster.

A user without the role `root` sees only their own connections.
"""

from __future__ import annotations

from collections import Counter
from functools import partial
from typing import Any

from attrs import define

from coord.codec import encode
from coord.errors import InvalidArgument
from coord.limits import LISTED_MAX
from coord.mvcc import slicing
from coord.mvcc.auth.store import Login
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.clients.connected import ConnectedClients, users_of
from coord.node.core.activity import Activity
from coord.node.core.context import Part
from coord.node.core.request import Request
from coord.node.core.sink import ClientSink
from coord.node.core.slow_requests import client_of
from coord.node.peers.fan_out import Answer, FanOut
from coord.node.reads.reader import Reader
from coord.node.watches.watch_broadcaster import WatchBroadcaster
from coord.protocol.connections import ORDERS, Connection, sort_connections
from coord.protocol.ops import Method

_ANSWER_TIMEOUT_S = 1.0
"""How long to wait for the other members' answers. This is twice the usual fan-out timeout, because each member has to
go through all its connections."""


@define(eq=False, repr=False)
class Connections(Part):
    """Handles the cluster-wide requests `connections` and `client-close`, and their per-member counterparts."""

    connected: ConnectedClients
    watches: WatchBroadcaster
    reader: Reader
    fan_out: FanOut

    def of_cluster(self, request: Request, column: str = "", limit: int = 0, is_reversed: bool = False) -> None:
        """Answer with the connections of all members, and name the members that gave no answer."""
        column, limit = _parse(column, limit)
        login = request.sink.login
        sees_all = self._sees_all(request.sink.login)

        def merge(answers: list[Answer]) -> list[Any]:
            results = [answer.result for answer in answers if not answer.problem]
            found = [Connection(*row[: len(Connection._fields)]) for rows, *_ in results for row in rows]
            count = sum(of_member for _, of_member, *_ in results)
            if not sees_all and any(one.user != login.name for one in found):
                # Filter again here, because a lagging member may not know yet that this user has lost the role `root`,
                # and may have returned other users' connections.
                found = [one for one in found if one.user == login.name]
                count = len(found)
            sort_connections(found, column, is_reversed)
            silent = [[answer.name, answer.problem] for answer in answers if answer.problem]
            return [list(map(list, found[:limit])), count, silent]

        done = partial(self.reader.responder.answer_with, request, merge)
        self.fan_out.ask(login, Method.MEMBER_CONNECTIONS, request.arguments, done, timeout_s=_ANSWER_TIMEOUT_S)

    def of_member(self, request: Request, column: str = "", limit: int = 0, is_reversed: bool = False) -> None:
        """Answer with the connections of this member."""
        column, limit = _parse(column, limit)
        sink = request.sink

        def serve() -> Steps[bytes]:
            found = yield from self._visible(sink.login)
            sort_connections(found, column, is_reversed)
            return encode([list(map(list, found[:limit])), len(found), []])

        self.reader.serializable(request, serve)

    def close_in_cluster(self, request: Request, user: str, address: str) -> None:
        """Close the matching client connections on all members.

        The answer has the number of closed connections, and lists the members that did not respond.
        """
        _check_choice(user, address)

        def merge(answers: list[Answer]) -> list[Any]:
            closed = sum(answer.result[0] for answer in answers if not answer.problem)
            return [closed, [[answer.name, answer.problem] for answer in answers if answer.problem]]

        arguments = [user, address, client_of(request.sink)["peer"] or ""]
        done = partial(self.reader.responder.answer_with, request, merge)
        self.fan_out.ask(request.sink.login, Method.MEMBER_CLIENT_CLOSE, arguments, done, timeout_s=_ANSWER_TIMEOUT_S)

    def close_here(self, request: Request, user: str, address: str, own: str = "") -> None:
        """Close the connections of a user, or from an address, at this member."""
        _check_choice(user, address)
        asker = request.sink.login.name
        reason = f"closed by the user {asker}" if asker else "closed by an operator"

        def serve() -> Steps[bytes]:
            closed = 0
            budget = SliceBudget()
            for client, _ in self.connected.opened():
                users = users_of(client)
                host = client.peer.rpartition(":")[0]
                is_chosen = (not user or user in users) and address in ("", client.peer, host, host.strip("[]"))
                if is_chosen and client.activity.is_open and client.peer != own:
                    who = {"client": client.name or None, "user": ",".join(users[:3]) or None, "peer": client.peer}
                    self.log("client.connection.ended", **who, reason=reason)
                    client.drop(reason)
                    closed += 1
                if budget.should_yield(20 if is_chosen else 1):
                    yield
            return encode([closed, []])

        self.reader.serializable(request, serve)

    def _visible(self, login: Login) -> Steps[list[Connection]]:
        """Return the connections of this member that a user may see. Raises `ApiError` if there is no such user."""
        sees_all = self._sees_all(login)
        budget = SliceBudget()
        found = list[Connection]()
        behind = yield from self._lags(budget)
        for client, opened_at in self.connected.opened():
            users = users_of(client)
            activity = client.activity
            if sees_all or login.name in users:
                leases = yield from self._leases(activity, budget)
                who = client.name, ",".join(users[:3]) if sees_all else login.name, client.peer, client.protocol
                window_ms = round(self.connected.window_s(opened_at) * 1000)
                reading = behind[activity], client.unsent_bytes, int(self.connected.clock() - opened_at)
                found.append(
                    Connection(
                        *who, self.options.name, window_ms, *activity.traffic, activity.watches, leases, *reading
                    )
                )
            if budget.should_yield(2):
                yield
        return found

    def _sees_all(self, login: Login) -> bool:
        return not self.machine.auth.is_enabled or self.machine.auth.is_root(login.name)

    def _lags(self, budget: SliceBudget) -> Steps[Counter[Activity]]:
        """Return, for each connection, how many revisions its slowest watch is behind the store."""
        behind = Counter[Activity]()
        for watch_set in self.watches.watch_sets():
            if isinstance(sink := watch_set.sink, ClientSink):
                following = self.machine.revision + 1
                lag = following - self.watches.unsynced.lowest(sink, following)
                behind[sink.activity] = max(behind[sink.activity], lag)
            if budget.should_yield(1 + (len(watch_set.watches) >> 6)):
                yield
        return behind

    def _leases(self, activity: Activity, budget: SliceBudget) -> Steps[int]:
        leases = list(activity.leases)
        count = 0
        at_once = slicing.slice_keys()
        for begin in range(0, len(leases), at_once):
            some = leases[begin : begin + at_once]
            count += sum(lease in self.machine.auth.leases for lease in some)
            if budget.should_yield(len(some) >> 3):
                yield
        return count


def _check_choice(user: str, address: str) -> None:
    if not user and not address:
        raise InvalidArgument("coord: specify the user or the address whose connections should be closed")


def _parse(column: str, limit: int) -> tuple[str, int]:
    if column and column not in ORDERS:
        raise InvalidArgument(f"coord: cannot sort connections by this column: it must be one of {', '.join(ORDERS)}")
    return column or "requests", min(limit or LISTED_MAX, LISTED_MAX)
