"""The requests that `coord ca` sends as root to rotate the CA. Each function is safe to retry after any failure."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from attrs import frozen

from coord.client.requests import Request
from coord.client.sync import for_commands
from coord.command_base.errors import CommandError
from coord.command_base.wait import Wait
from coord.errors import OutcomeUnknown, Unavailable, Unimplemented
from coord.protocol.access.ca_state import Phase, phase_of
from coord.protocol.fields import from_items
from coord.protocol.ops import Method

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient

_SILENCE_S: Final = 3.0
"""A member that has not answered for this long is considered down, and is no longer waited for."""


@frozen
class MemberCa:
    """One member's state in a CA rotation. If `problem` is set, the state is unknown, and `problem` says why."""

    name: str
    problem: str
    step: int
    ca: bytes
    hint: str

    @property
    def rank(self) -> tuple[int, bytes]:
        """A sort key by which a later rotation state compares greater. See `CaState.rank`."""
        return self.step, self.ca


@frozen
class CaStatus:
    """The CA rotation state of all members. `ca-status-result` in coord.cddl describes its fields."""

    own: str
    for_clients: str
    members: list[MemberCa]

    @property
    def rank(self) -> tuple[int, bytes]:
        """The highest `MemberCa.rank` of any member: a sort key that starts with the CA rotation's step number."""
        return max(one.rank for one in self.members)

    @property
    def phase(self) -> Phase:
        """The rotation phase of the most advanced member."""
        return phase_of(self.rank[0])

    @property
    def missing(self) -> list[MemberCa]:
        """The members that are behind the most advanced rotation state, or whose state is unknown."""
        return [one for one in self.members if one.problem or one.rank != self.rank]

    @property
    def why_missing(self) -> str:
        """A message that lists the members in `missing`, each with the reason why it is behind."""
        return "; ".join(
            f"{one.name}: {one.problem or 'it has not received the latest CA yet'}" for one in self.missing
        )


def settled(client: BlockingClient, wait_s: float, after: int = -1) -> CaStatus:
    """Wait until all reachable members are at the same rotation step, and that step is greater than `after`.

    Raises `CommandError` after `wait_s`.
    """
    wait = Wait(wait_s)
    while True:
        status = _status(client)
        waited_s = wait.waited_s
        is_lagging = status.rank[0] <= after or any(not one.problem or one.name == status.own for one in status.missing)
        if not is_lagging and (not status.missing or waited_s >= min(_SILENCE_S, wait_s)):
            return status
        if waited_s >= wait_s:
            why = status.why_missing or f"{status.own} has not changed its CA"
            raise CommandError(f"gave up after {wait_s:g} s: {why}", hint="run the same command again to resume")
        wait.pause()


def take_step(client: BlockingClient, status: CaStatus, wait_s: float) -> CaStatus:
    """Start a CA rotation or advance it by one step, and wait until all reachable members have caught up."""
    try:
        for_commands.send(client, Request(Method.CA_STEP, list(status.rank), lambda *_: None))
    except Unavailable, OutcomeUnknown:
        # The step may have been taken anyway, by an attempt whose response was lost or by another command. Fail only if
        # it was not.
        if _status(client).rank[0] == status.rank[0]:
            raise
    return settled(client, wait_s, status.rank[0])


def _status(client: BlockingClient) -> CaStatus:
    def read(_: object, wire: Any) -> CaStatus:
        own, for_clients, members, *_ = wire
        return CaStatus(own, for_clients, [from_items(MemberCa, *row) for row in members])

    with suppress(Unimplemented):
        return for_commands.send(client, Request(Method.CA_STATUS, [], read))
    text = "this command works only on clusters created by 'coord init'"
    raise CommandError(
        text,
        hint="in other clusters, put both the old and the new CA into the CA files, and then renew the certificates",
    )
