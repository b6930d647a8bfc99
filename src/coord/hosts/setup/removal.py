"""Removes this host's own member from the cluster, for `coord leave`.

The removal also revokes the host's key, so the response to the request may never arrive.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING, Final

from attrs import define

from coord.command_base.errors import CommandError, NotYetError, describe_error
from coord.command_base.wait import Wait
from coord.config import Url
from coord.config.addresses import parse_url
from coord.disk import RealDisk
from coord.errors import ApiError, ClientError, ConnectionFailed, Kind, NodeError
from coord.files.members_file import read_members
from coord.hosts.setup import checks, copies, exchange, keys
from coord.hosts.setup.host import Host
from coord.hosts.setup.progress import Progress, Stage
from coord.protocol.entries import Member
from coord.store.data_directory import read_data_directory
from coord.text.shell import for_shell
from coord.transport.tls.der import key_in

if TYPE_CHECKING:
    from coord.client.admin.overview import MemberOverview
    from coord.client.sync.client import BlockingClient

_CHECK_TIMEOUT_S: Final = 10.0
"""How long to keep retrying before a removal has been sent. That is long enough for an election, and short enough that
the operator soon learns of a member that is down."""
_REQUEST_S: Final = 5.0
_VOTERS_MIN: Final = 3


class Outcome(Enum):
    """The result of trying to remove this host's member, which says why the host may now be cleaned up."""

    REMOVED = auto()
    LAST = auto()
    """This host's member is the only voter, so the cluster ends when it leaves."""
    NOT_JOINED = auto()
    COPY = auto()
    """This host is a clone. The real member runs on another host, and stays in the cluster."""


@define(eq=False)
class Removal:
    """One attempt to remove the member of a host."""

    host: Host
    progress: Progress
    _is_open: bool = False
    """True if a removal request was sent and its outcome is unknown, so that it may still take effect."""

    def run(self) -> Outcome:
        """Remove the member, unless that costs the quorum. Raises `CommandError` if it may still be a member."""
        host = self.host
        is_member = self.progress.stage in (Stage.MEMBER, Stage.DONE)
        if copies.runs_elsewhere(host.config):
            return Outcome.COPY
        if self.progress.command == "init" and not is_member:
            # `coord init` was interrupted before it created any join token, so the cluster has no other member.
            return Outcome.LAST
        listed = self._listed()
        others = [url for url in listed if url not in host.config.advertise_client_urls]
        if not others and not host.is_running():
            if not is_member:
                return Outcome.NOT_JOINED
            if listed or self.progress.command == "init":
                return Outcome.LAST
        host.say(f"Checking that the cluster can keep its quorum without {host.config.name}")
        wait = Wait(host.wait_s)
        while True:
            try:
                return self._try(others)
            except NotYetError:
                # Once a removal has been sent, it may take effect at any time, so use the full timeout. Before that,
                # give up sooner.
                if wait.is_over or (not self._is_open and wait.waited_s >= _CHECK_TIMEOUT_S):
                    raise
            wait.pause()

    def _try(self, others: Sequence[Url]) -> Outcome:
        """Make one attempt at the removal, through the other members first and then through the local node.

        The local node is a poor choice, because it exits when it is removed, and may not know if it was removed
        already.
        """
        host = self.host
        problems = []
        for urls in filter(None, (others, [host.local_url] if host.is_running() else [])):
            try:
                return self._ask(urls)
            except (ApiError, ClientError) as error:
                if keys.is_key_refused(error) and self._has_key():
                    return Outcome.REMOVED
                problems.append(describe_error(error)[0])
                if isinstance(error, ApiError) and error.kind is Kind.UNHEALTHY:
                    self._is_open = False
                    raise self._costs_quorum(problems[-1]) from None
                if self._is_open and not isinstance(error, ConnectionFailed):
                    break
        state = "did not confirm the removal of" if self._is_open else "could not be asked to remove"
        text = f"the cluster {state} {host.config.name}: {'; '.join(problems) or 'this host knows no other member'}"
        hint = (
            "try again when a majority of the members is running; --force leaves without the cluster's confirmation, "
            "but the other members may need this one for a quorum"
        )
        raise (NotYetError if problems else CommandError)(text, hint=hint)

    def _costs_quorum(self, why: str) -> NotYetError:
        hint = (
            "start the members that are down, or first remove those that are permanently lost; --force leaves anyway, "
            "and the cluster then stops serving"
        )
        return NotYetError(f"the cluster would lose its quorum without {self.host.config.name}: {why}", hint=hint)

    def _ask(self, urls: Sequence[Url]) -> Outcome:
        with self.host.client(urls, _REQUEST_S) as client:
            members = client.member_list().members
            seen = {one.id: one for one in client.overview().members}
            running = {one.id for one in seen.values() if one.is_reachable}
            if (own := self._own(members, running)) is None:
                return Outcome.REMOVED
            if not self._is_open and self._is_copy(own, seen.get(own.id)):
                return Outcome.COPY
            if voters := [one for one in members if not one.is_learner and one is not own]:
                # The leader also checks that the quorum survives, but for one election timeout it still counts a dead
                # member as alive.
                down = [one.name for one in voters if one.id not in running]
                if 2 * len(down) >= len(voters) and not own.is_learner:
                    raise self._costs_quorum(f"{', '.join(down)} cannot be reached")
                self._remove(client, own, len(voters))
                return Outcome.REMOVED
        if learners := [one.name for one in members if one is not own and one.id in running]:
            hint = (
                "wait until the learners have finished joining, or run 'coord leave' on them first; --force leaves "
                "anyway, and the cluster then ceases to exist"
            )
            raise CommandError(
                f"{own.name} is the only voter, so leaving would strand these learners: {', '.join(learners)}",
                hint=hint,
            )
        return Outcome.LAST

    def _is_copy(self, own: Member, seen: MemberOverview | None) -> bool:
        """Return whether this host is a clone of the member `own`, judging by how the cluster sees that member.

        Raises `CommandError` if that remains unclear. This check is needed because a clone cannot always reach its
        original directly: the original may have moved, or its host name may resolve to the clone.
        """
        host = self.host
        hint = (
            "if this host is the member, start its node, or run 'coord member remove "
            f"{for_shell(own.name)}' on another member, and try again; if the member has moved here, run 'coord "
            "renumber' instead. If this host is a clone, --force cleans up only this host, and does not remove the "
            "member"
        )
        if seen is None or not seen.is_reachable:
            # A clone has all files of its original, so only the IP address in the cluster's member list can tell the
            # two apart. A host name cannot, because it may resolve to the clone here.
            urls = [parse_url(url) for url in own.peer_urls]
            if own.is_learner or any(url.is_bindable and checks.is_local(url.host) for url in urls):
                return False
            raise CommandError(
                f"this host may be a clone of the member {own.name}, which is down: the cluster knows that member at "
                f"{urls[0].host}, which is not an IP address of this host",
                hint=hint,
            )
        if not host.is_running():
            return True
        if not seen.problem:
            try:
                exchange.request(host.local_url, host.context(), "/readyz/linearizable_read")
            except CommandError as error:
                text = (
                    f"this host may be a clone: the cluster reports {own.name} as ready, but the node on this host is "
                    f"not ready ({error.text})"
                )
                raise NotYetError(text, hint=hint) from None
        return False

    def _remove(self, client: BlockingClient, own: Member, voters: int) -> None:
        stays_open = keys.requires_keys(client) is False
        if not self._is_open:
            self.host.say(f"Removing {self.host.config.name} from the cluster")
        self._is_open = True
        # If this member is the leader, the cluster transfers the leadership before removing it.
        client.member_remove(own.id)
        if voters < _VOTERS_MIN and not own.is_learner:
            self.host.say(
                "Warning: the cluster can no longer tolerate the failure of any voter. Add a host with 'coord invite'."
            )
        if stays_open:
            self.host.say(keys.STAYS_OPEN)

    def _own(self, members: Sequence[Member], running: set[int]) -> Member | None:
        """Return this host's member, or None if it is not in `members`.

        It is matched mainly by key or member id, because a member that replaced it may have the same address.
        """
        host = self.host
        member_id = 0
        key = key_in(host.root().cert.encode())
        with suppress(NodeError):
            member_id = read_data_directory(RealDisk(), Path(host.config.data_dir))[0].member
        for one in members:
            is_here = any(parse_url(url).plain == host.peer_url.plain for url in one.peer_urls)
            if one.key == key or one.id == member_id or (is_here and not one.key and one.id not in running):
                return one
        return None

    def _has_key(self) -> bool:
        """Return whether this host has a file with the private key that identifies it to the cluster.

        If so, the cluster's rejection of that key shows that the member was removed. Without the file, root's
        certificate is made with a fresh key, whose rejection shows nothing.
        """
        files = self.host.config.host_files
        return files is not None and files.key.exists()

    def _listed(self) -> list[Url]:
        """Return the client URLs in the node's members file, which lists the members that it last knew."""
        with suppress(ValueError):
            members = read_members(Path(self.host.config.members_file))
            return [parse_url(url) for one in members.values() for url in one.client_urls]
        return []
