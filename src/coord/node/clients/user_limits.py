"""Answers requests about how close users are to their limits, and about which leases a user owns.

A user without the role `root` sees only their own usage.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from heapq import nlargest
from itertools import islice
from typing import Any

from attrs import define

from coord.codec import encode
from coord.limits import LISTED_MAX
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.clients.limiter import Account, Limiter
from coord.node.core.context import Part
from coord.node.core.request import Request
from coord.node.peers.fan_out import Answer, FanOut
from coord.node.reads.reader import Reader
from coord.node.watches.watch_broadcaster import WatchBroadcaster
from coord.protocol.access.user_limits import NO_LIMITS, Limits, LimitUse
from coord.protocol.ops import Method


@define(eq=False, repr=False)
class UserLimits(Part):
    """The handlers of `limit-use`, `member-limit-use` and `user-leases`."""

    limiter: Limiter
    watches: WatchBroadcaster
    reader: Reader
    fan_out: FanOut

    def of_cluster(self, request: Request, user: str = "") -> None:
        """Answer with each limit's highest usage on any member, and list the members that did not respond."""
        login = request.sink.login
        user = self._visible(login.name, user)

        def merge(answers: list[Answer]) -> list[Any]:
            found: dict[tuple[str, str], LimitUse] = {}
            for row in (row for answer in answers if not answer.problem for row in answer.result[0]):
                one = LimitUse(*row[: len(LimitUse._fields)])
                if (other := found.get(one[:2])) is not None:
                    busier = one if one.use > other.use else other
                    one = busier._replace(delayed=one.delayed + other.delayed, refused=one.refused + other.refused)
                found[one[:2]] = one
            return [_fullest(list(found.values())), [[one.name, one.problem] for one in answers if one.problem]]

        done = partial(self.reader.responder.answer_with, request, merge)
        self.fan_out.ask(login, Method.MEMBER_LIMIT_USE, [user], done)

    def of_member(self, request: Request, user: str = "") -> None:
        """Answer with how much of their limits users are using at this member."""
        user = self._visible(request.sink.login.name, user)

        def serve() -> Steps[bytes]:
            found = list[LimitUse]()
            budget = SliceBudget()
            for name in [user] if user else list(self.machine.auth.limits):
                found += self._use_of(name)
                if budget.should_yield(4):
                    found = nlargest(LISTED_MAX, found, key=lambda one: one.share)
                    yield
            return encode([_fullest(found), []])

        self.reader.serializable(request, serve)

    def leases(self, request: Request, user: str) -> None:
        """Answer with up to `LISTED_MAX` lease ids of a user, and their total number.

        The user need not exist any more.
        """

        def serve() -> bytes:
            owned = self.machine.auth.leases.by_user.get(user, {})
            return encode([list(islice(owned, LISTED_MAX)), len(owned)])

        self.reader.queue(request, serve)

    def nearest(self) -> dict[str, LimitUse]:
        """Return, for each kind of limit, the usage of the user who is closest to it. Idle users are left out."""
        auth = self.machine.auth
        found = dict[str, LimitUse]()
        for user in auth.limits.keys() & {*self.limiter.accounts, *auth.leases.by_user}:
            for one in self._use_of(user):
                found[one.name] = max(one, found.get(one.name, one), key=lambda use: use.share)
        return found

    def _visible(self, asker: str, user: str) -> str:
        """Return the name of the user whose limits are shown to `asker`, or an empty string for all users.

        Raises `ApiError` if `asker` may not see that user, or if the user does not exist.
        """
        auth = self.machine.auth
        if auth.is_enabled and not auth.is_root(asker):
            user = user or asker
            auth.check(asker, Method.USER_GET, [user])
        if user:
            auth.roles_of(user)  # raises for an unknown user, who must not appear to have no limits
        return user

    def _use_of(self, user: str) -> Iterator[LimitUse]:
        auth = self.machine.auth
        account = self.limiter.accounts.get(user) or Account(user)
        counts = len(auth.leases.by_user.get(user, ())), self.watches.by_user[user], len(account.connections)
        uses = (*map(round, account.rates), *counts)
        for name, limit, use in zip(Limits._fields, auth.limits.get(user, NO_LIMITS), uses, strict=True):
            if limit:
                yield LimitUse(user, name, limit, use, self.options.name, account.delayed[name], account.refused[name])


def _fullest(found: list[LimitUse]) -> list[list[Any]]:
    return [list(one) for one in nlargest(LISTED_MAX, found, key=lambda one: one.share)]
