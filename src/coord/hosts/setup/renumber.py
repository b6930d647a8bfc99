"""The steps of `coord renumber`, which moves a member to a new address.

The nodes do the rest by themselves: see `node/membership/moves.py`.
"""

from __future__ import annotations

import tomllib
from collections.abc import Sequence
from typing import Final

from attrs import define, evolve

from coord.client.sync.client import BlockingClient
from coord.command_base.errors import CommandError, NotYetError
from coord.command_base.wait import Wait
from coord.config import ServeConfig, Url, read_file
from coord.config.addresses import parse_url
from coord.errors import WAITS_FOR, ConnectionFailed, DeadlineExceeded, FailedPrecondition, OutcomeUnknown, Unavailable
from coord.files.atomic_file import write_atomically
from coord.hosts.profile_edits import replace_text, update_profile
from coord.hosts.setup import checks, copies, exchange
from coord.hosts.setup.host import Host
from coord.hosts.setup.layout import LOOPBACK
from coord.hosts.setup.progress import Stage, read_progress
from coord.protocol.entries import Member
from coord.text.shell import for_shell

QUORUM_WAIT_S: Final = 10.0
"""How long to wait for a quorum before assuming that the other hosts are down, or have not been renumbered yet."""
_WITHOUT_KEY: Final = (
    "the key of this host's certificate is not registered with the cluster, so changing its address needs a quorum of "
    "the other members at their known addresses: renumber one host at a time. If most hosts have already moved "
    "permanently, stop all nodes, and run 'coord recover' only on the one with the newest data"
)


def moved_urls(config: ServeConfig, address: str, listen: str, *, is_service: bool) -> dict[str, list[str]]:
    """Return the URL settings that change when the host moves to `address`. Ports and other hosts' URLs are kept."""

    def moved(urls: Sequence[Url], old: str, new: str) -> list[Url]:
        return [evolve(url, host=new) if url.host == old and not url.path else url for url in urls]

    def listening(urls: Sequence[Url]) -> list[Url]:
        old = config.listen_peer_urls[0]
        return list(urls) if old.is_unspecified else moved(urls, old.host, listen)

    def distinct(urls: Sequence[Url]) -> list[str]:
        covered = {url.port for url in urls if url.host == checks.ALL_INTERFACES}
        return list(dict.fromkeys(str(url) for url in urls if url.is_unspecified or url.port not in covered))

    old = config.initial_advertise_peer_urls[0].host
    local = [url for url in config.listen_client_urls if url.host == LOOPBACK and is_service]
    peers = [parse_url(url.given) if url.given else url for url in config.initial_advertise_peer_urls]
    changes = {
        "listen-client-urls": (config.listen_client_urls, [*listening(config.listen_client_urls), *local]),
        "listen-peer-urls": (config.listen_peer_urls, listening(config.listen_peer_urls)),
        "listen-metrics-urls": (config.listen_metrics_urls, listening(config.listen_metrics_urls)),
        "advertise-client-urls": (config.advertise_client_urls, moved(config.advertise_client_urls, old, address)),
        "initial-advertise-peer-urls": (peers, moved(peers, old, address)),
    }
    return {key: distinct(new) for key, (before, new) in changes.items() if set(new) != set(before)}


@define(eq=False)
class Renumbering(Host):
    """One run of `coord renumber`. Its `settings` and `config` already have the new address."""

    def run(self, old: Host, seeds: Sequence[Url]) -> None:
        """Restart the node at its new address. `old` is this host with its previous settings.

        `seeds` are peer URLs at which other members may now be found, in case they have moved too.
        """
        self.say(f"Checking ports and clock for {self.config.name} at {self.peer_url.host}")
        self._check(old)
        with self.stopped():
            if old.peer_url != self.peer_url:
                # Refuse if this host is a clone and the real member still runs at the old address. That check is only
                # reliable once the local node has stopped.
                copies.refuse_copy(old.config)
            self._write(old, seeds)
            self.start(self._finish)

    def check_ready(self) -> None:
        """Raise `NotYetError` unless the node is alive. Readiness is not required, as a quorum may take a long time."""
        exchange.request(self.local_url, self.context(), "/livez")

    def _check(self, old: Host) -> None:
        found = read_progress(self.layout.progress)
        config = self.config
        if found is not None and found.stage is not Stage.DONE:
            hint = "run that command again at the old address, or run 'coord leave' and start over"
            raise CommandError(f"'coord {found.command}' has not finished on this host", hint=hint)
        if not checks.has_data(config):
            hint = (
                "mount the data disk. Only if the data is lost and the other members are serving, run 'coord leave' "
                f"and join again with a token from 'coord invite --replace {for_shell(config.name)}'"
            )
            raise CommandError(f"{config.data_dir} is empty, so this host has no member to renumber", hint=hint)
        checks.check_clock()
        with checks.holding_ports(config, checks.listen_urls(old.config) if self.is_running() else ()):
            pass

    def _write(self, old: Host, seeds: Sequence[Url]) -> None:
        """Write the other members' new peer URLs (`seeds`), root's client profile, and the node's new settings.

        The settings are written last, because a rerun after an interruption reads the old address from them.
        """
        layout = self.layout
        files = self.config.host_files
        if seeds and files is not None:
            write_atomically(files.seeds, "".join(f"{url}\n" for url in seeds), 0o644, self.owner())
        if layout.profile.exists():
            self._write_profile(old)
        if self.settings != old.settings:
            replace_text(layout.settings, self.settings)
            self.say(f"Wrote {layout.settings}")

    def _write_profile(self, old: Host) -> None:
        path = self.layout.profile
        try:
            before = tomllib.loads(read_file(str(path))).get("endpoints", [])
        except ValueError as error:
            self.say(f"Warning: {path} was not updated, because it is not valid TOML: {error}")
            return
        given = before.split(",") if isinstance(before, str) else before
        endpoints = list(dict.fromkeys((*self.endpoints, *(one for one in given if one not in old.endpoints))))
        if endpoints != given:
            update_profile(path, {"endpoints": endpoints})
            self.say(f"Wrote {path}")

    def _finish(self) -> None:
        with self.client([self.local_url]) as client:
            own, others = self.retry(lambda: _members(client, is_linearizable=False))
            if others and not own.key:
                self._update_without_key(own, others)
            elif not self._wait_for_quorum():
                return
            self.retry(super().check_ready)
            self.retry(lambda: self._update(client))
        if (files := self.config.host_files) is not None:
            files.seeds.unlink(missing_ok=True)
        self.say(f"{self.config.name} serves at {self.url}, and the cluster has its new address. {self.how_to_use}")

    def _wait_for_quorum(self) -> bool:
        """Wait for a quorum, and return whether there is one.

        Under systemd, give up after a short time and let the service wait on its own. Without systemd, wait
        indefinitely.
        """
        if Wait(min(QUORUM_WAIT_S, self.wait_s)).until(lambda: not self._lacks_quorum()):
            return True
        self.say(
            f"{self.config.name} is running at {self.peer_url.host}, and is waiting for a quorum. Start the other "
            f"members. If they have new addresses too, run "
            f"'coord renumber --member {for_shell(self.peer_url.authority)}' on each. "
            "This node then completes its address change automatically."
        )
        return not self.systemd and Wait().until(lambda: not self._lacks_quorum())

    def _lacks_quorum(self) -> bool:
        try:
            super().check_ready()
        except NotYetError as error:
            return WAITS_FOR in error.text
        return False

    def _update(self, client: BlockingClient) -> None:
        """Make sure that the cluster has this member's new peer URLs, and check that it has the new client URLs.

        Normally the other members discover a moved member, and the leader publishes its address. That does not work for
        a single-member cluster, or for a member without a registered key.
        """
        own, _ = _members(client, is_linearizable=True)
        self._set_peer_urls(client, own)
        if own.client_urls != tuple(map(str, self.config.advertise_client_urls)):
            raise NotYetError("the leader has not published the new client URL yet")

    def _update_without_key(self, own: Member, others: Sequence[Member]) -> None:
        def update() -> None:
            try:
                self._set_peer_urls(client, own)
            except (Unavailable, OutcomeUnknown, DeadlineExceeded, ConnectionFailed) as error:
                raise NotYetError(f"{_WITHOUT_KEY} ({error})") from None

        urls = [parse_url(url) for one in others for url in one.client_urls]
        with self.client(urls or [self.local_url]) as client:
            self.retry(update)

    def _set_peer_urls(self, client: BlockingClient, own: Member) -> None:
        urls = self.config.initial_advertise_peer_urls
        if tuple(parse_url(url).plain for url in own.peer_urls) != urls:
            try:
                client.member_update(own.id, [f"https://{url.authority}" for url in urls])
            except FailedPrecondition as error:
                text = (
                    f"the cluster still lists another member at {self.peer_url.authority}: renumber that member, or "
                    "remove it if it is permanently lost"
                )
                raise NotYetError(f"{text} ({error.text})") from None


def _members(client: BlockingClient, *, is_linearizable: bool) -> tuple[Member, list[Member]]:
    """Return the member that the client is connected to, and a list of all other members."""
    listed = client.member_list(linearizable=is_linearizable)
    own = next((one for one in listed.members if one.id == listed.header.member_id), None)
    if own is None:
        raise NotYetError("the node is not in its own member list yet")
    return own, [one for one in listed.members if one is not own]
