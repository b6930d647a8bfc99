"""The steps of `coord recover` on a host that was set up by `coord init` or `coord join`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from attrs import define, evolve

from coord.command_base.errors import CommandError
from coord.config import Url
from coord.config.addresses import parse_url
from coord.disk import RealDisk
from coord.errors import ApiError, ConnectionFailed, DeadlineExceeded, NodeError, Unavailable
from coord.files.members_file import MemberUrls, read_members
from coord.hosts.certs.cluster_ca import fingerprint_of
from coord.hosts.recovery_check import TO_GIVE_UP
from coord.hosts.setup import exchange, keys, membership
from coord.hosts.setup.host import Host
from coord.hosts.setup.progress import Progress, Stage, read_progress
from coord.protocol.access.invites import Token
from coord.protocol.entries import Member
from coord.store.offline.reader import OfflineMember, open_member
from coord.store.offline.recover import check_can_hand_over

_ELECTIONS: Final = 3
"""If the cluster has a quorum, it answers a linearizable request within this many election timeouts."""


def serving_members(host: Host) -> list[str]:
    """Return the names of the members in this host's members file that are currently serving with a quorum."""

    def is_ready(url: Url) -> bool:
        try:
            exchange.request(url, context, "/readyz/linearizable_read")
        except CommandError:
            return False
        # Confirm with a linearizable request, because a node still reports ready for a moment after it has lost its
        # quorum.
        try:
            with host.client([url]) as client:
                client.member_list(timeout=_ELECTIONS * host.config.election_timeout_ms / 1000)
        except Unavailable, DeadlineExceeded:
            return False
        except ApiError, ConnectionFailed:
            # An error other than a lost quorum or a timeout still counts as serving. For example, the cluster may no
            # longer accept this host's certificate key.
            pass
        return True

    def serves(member: MemberUrls) -> bool:
        return any(is_ready(host.local_url if url == host.url else url) for url in map(parse_url, member.client_urls))

    members = {}
    context = host.context()
    with suppress(ValueError):
        members = read_members(Path(host.config.members_file))
    with ThreadPoolExecutor() as pool:
        return [name for name, is_up in zip(members, pool.map(serves, members.values()), strict=True) if is_up]


@define(eq=False)
class Recovery(Host):
    """One run of `coord recover`."""

    def check_quorum_is_lost(self) -> None:
        """Raise `CommandError` if the cluster still has a quorum.

        Call this before stopping the local node, because the quorum may depend on that node.
        """
        self.say("Checking that the quorum is lost")
        serving = serving_members(self)
        # If only this node is serving and a recovery is in progress, an interrupted run has already started the new
        # cluster. That is no reason to refuse.
        if serving and not (self._progress().lost and serving == [self.config.name]):
            hint = f"'coord invite --replace NAME' replaces a dead member, and 'coord invite' adds one. {TO_GIVE_UP}"
            text = f"nothing was changed, because the cluster still has a quorum: it is running on {', '.join(serving)}"
            raise CommandError(text, hint=hint)

    def recover(
        self,
        confirm: Callable[[OfflineMember], None],
        force: Callable[[OfflineMember], None],
        show: Callable[[Sequence[Token]], None],
    ) -> None:
        """Turn this host's member into a single-member cluster, and `show` a join token for each lost member.

        `confirm` is called first and may raise to abort. `force` then rewrites the data directory.
        """
        was_running = self.is_running()
        with self.stopped(), self.keeping_owner():
            try:
                self._recover_data(confirm, force)
            except CommandError, NodeError, KeyboardInterrupt:
                if was_running and self.systemd:
                    self.systemd.start()
                elif was_running:
                    self.say(
                        f"The node is now stopped. To start it again, run 'coord {self._progress().command}' with the "
                        "same --dir."
                    )
                raise
            self.start(lambda: self._invite(show))

    def on_this_host(self, member: Member) -> Member:
        """Return the surviving member with this host's name, peer URLs and key.

        They differ if the data volume was moved to a new host, or if the host was renumbered without a quorum. New
        members would then dial the old address, and refuse this host's key.
        """
        urls = self.config.initial_advertise_peer_urls
        if (peer_urls := tuple(map(str, urls))) != member.peer_urls:
            member = evolve(member, peer_urls=peer_urls, given_urls=())
        # Replace the member's public key only if the cluster has one on record. A member without one registers its key
        # by itself, once the cluster version allows that.
        if member.key and (files := self.config.host_files) is not None:
            member = evolve(member, key=fingerprint_of(files.key))
        return evolve(member, name=self.config.name)

    def _recover_data(self, confirm: Callable[[OfflineMember], None], force: Callable[[OfflineMember], None]) -> None:
        with open_member(RealDisk(), Path(self.config.data_dir)) as survivor:
            # Do not recover twice. An interrupted run may already have removed the lost members, and the new cluster
            # may have been serving since.
            dropped = set(self._progress().lost) - {one.name for one in survivor.machine.members.values()}
            if survivor.is_just_made or (survivor.is_alone and dropped):
                self.say(f"{self.config.name} was already recovered, so its data is left unchanged")
                return
            confirm(survivor)
            # If the recovery failed for this reason only later, the progress file would already be root's, and the
            # node's user could no longer start the old member.
            check_can_hand_over(RealDisk(), survivor.path)
            machine = survivor.machine
            # Save the names of the lost members first. The new cluster does not list them, so a rerun could not find
            # them out.
            lost = {one.name for one in machine.members.values() if one.name and one.id not in machine.removed}
            # `lost` still has the names of all members, so take out the one that this host will use. That is normally
            # the surviving member's name. But if its data was moved to the host of a lost member, this host keeps its
            # own name, and the survivor's former name needs a new host.
            lost.discard(
                self.config.name if self.config.name in lost else machine.members[survivor.identity.member].name
            )
            self._save(lost=sorted(lost | set(self._progress().lost)))
            force(survivor)

    def _invite(self, show: Callable[[Sequence[Token]], None]) -> None:
        with self.client([self.local_url]) as client:
            self.say(f"{self.config.name} serves at {self.url}. {self.how_to_use}")
            if keys.requires_keys(client) is False:
                self.say(keys.STAYS_OPEN_TO_LOST)
            present = {one.name for one in self.retry(client.member_list).members}
            if names := [name for name in self._progress().lost if name not in present]:
                tokens = self.retry(lambda: membership.invite_anew(client, self.root().tls(), names))
                self.say(
                    f"The commands below are for {', '.join(names)}, in this order. Run each on a different host, "
                    "which must be new or have an empty data directory. Each can be used once, and expires in an "
                    "hour:"
                )
                show(tokens)
        # Mark this host's setup as done. If `coord init` or `coord join` left steps unfinished, they concerned the
        # cluster before the recovery, and must not be resumed.
        self._save(lost=(), stage=Stage.DONE, record="")

    def _progress(self) -> Progress:
        return read_progress(self.layout.progress) or Progress("init")

    def _save(self, **changes: Any) -> None:
        evolve(self._progress(), **changes).save(self.layout.progress)
