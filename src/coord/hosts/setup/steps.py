"""The steps of `coord init` and `coord join`, in order. No step overwrites a file that an operator may have edited."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from hashlib import sha256
from pathlib import Path
from typing import Final

from attrs import define, evolve, field

from coord.client.connection.profile import render_profile
from coord.command_base.errors import CommandError
from coord.config import ServeConfig, load, read_file
from coord.config.addresses import parse_url
from coord.errors import ConnectionCause, ConnectionFailed, DeadlineExceeded, Unavailable
from coord.files.atomic_file import write_atomically
from coord.files.members_file import MemberUrls, read_members, render_members
from coord.hosts.certs.cluster_ca import new_ca, new_host_key
from coord.hosts.profile_edits import update_profile, with_values
from coord.hosts.setup import checks, exchange, membership
from coord.hosts.setup.foreground import run_beside
from coord.hosts.setup.host import Host, give, make_directory
from coord.hosts.setup.progress import Progress, Stage, read_progress
from coord.hosts.setup.recovery import serving_members
from coord.hosts.setup.saved import Backup
from coord.protocol.access.ca_state import parse_ca_state
from coord.protocol.access.invites import Token, ca_pin
from coord.store.data_directory import IDENTITY_NAME
from coord.text.shell import for_shell
from coord.transport.tls.context import certificates_in

_ENDS_CLUSTER: Final = "but the cluster ceases to exist if this is its last member"
_VOTERS: Final = 3


@define(eq=False)
class Setup(Host):
    """One run of `coord init` or `coord join`."""

    _progress: Progress = field(init=False)

    def public_files(self) -> dict[Path, str]:
        """Return the content of the non-secret files to write, by path: the settings and the systemd units."""
        units = self.systemd.files(self.layout.settings, checks.places_of(self.config)) if self.systemd else {}
        return {self.layout.settings: self.settings, **units}

    # ---- init

    def init(
        self, show: Callable[[Sequence[Token]], None], backup: Backup | None = None, ca: tuple[str, str] | None = None
    ) -> None:
        """Create a new cluster, and `show` join tokens for two more hosts. `ca` is a saved CA's certificate and key."""
        is_restore = backup is not None
        with self._begin("init", replaces=is_restore), self.keeping_owner() if is_restore else nullcontext():
            self._check_ca(ca)
            if backup is not None:
                self._restore(backup, ca)
            if self._progress.stage is Stage.DONE:
                self._start_again()
                return
            if self._progress.stage is Stage.MEMBER:
                self.start(lambda: self._invite(show))
                return
            if self._progress.token_sha256:
                hint = "run it again with --from to finish it, or undo it with 'coord leave'"
                raise CommandError("'coord init --from' has not finished on this host", hint=hint)
            with self._checked():
                if self._progress.stage is Stage.BEGUN:
                    self._reach(Stage.BEGUN)
                    self._write_ca(*(ca or new_ca()))
                    self._write_host_key(new_host_key()[0])
                self._write_files()
                self._reach(Stage.WRITTEN)
            self.say("Creating the cluster, with TLS and authentication")
            # Run the node once with settings that bootstrap the cluster. `initial-cluster-state = "new"` is only ever
            # set in memory, never in a file, so only this process can bootstrap a cluster. Until authentication is
            # enabled, the node requires a certificate from every client.
            founder = self._founder
            quiet = evolve(founder, backup_dir="", archive_dir="", audit=False, audit_strict=False, log_level="error")
            run_beside(lambda: self.run_node(quiet), self._secure, keeps_running=False)
            if self.systemd:
                give(Path(self.config.data_dir), self.owner())
            self._reach(Stage.MEMBER)
            self.start(lambda: self._invite(show))

    @property
    def _founder(self) -> ServeConfig:
        """The node's configuration, changed so that it bootstraps a new single-member cluster."""
        # Mark `initial-cluster` as set explicitly, so that it takes precedence over any file with earlier members.
        sources = {**self.config.sources, "initial-cluster": "coord init"}
        return evolve(self.config, initial_cluster_state="new", sources=sources)

    def _secure(self) -> None:
        self.retry(self.check_ready)
        with self.client([self.local_url]) as client:
            if self.config.host_files is not None:
                self.retry(lambda: membership.require_keys(client))
            self.retry(lambda: membership.enable_authentication(client))

    def _check_ca(self, ca: tuple[str, str] | None) -> None:
        if ca is None or not self.layout.ca.exists():
            return
        own = self.config.ca_files[0]
        # Refuse a `--ca` that differs from the CA that this host already has. Compare with both the current and the
        # original CA file, because the CA may have been rotated since the first run. Test for containment, because a
        # file written by an earlier release may also have the CA's issuers.
        if not any("".join(ca[0].split()) in "".join(read_file(str(one)).split()) for one in (own, self.layout.ca)):
            hint = (
                f"leave out --ca to keep this host's CA; to use the other CA, first run 'coord leave', {_ENDS_CLUSTER}"
            )
            raise CommandError(
                f"the CA given with --ca differs from the one that this host already has in {own}", hint=hint
            )

    def _restore(self, backup: Backup, ca: tuple[str, str] | None) -> None:
        """Restore the backup into the data directory, unless an earlier run did so.

        A host that was already set up keeps its keys and settings.
        """
        data = Path(self.config.data_dir)
        is_set_up = self.layout.ca.exists()
        # The identity file shows that the data is complete, because an interrupted restore does not leave one.
        if checks.has_data(self.config) and (data / IDENTITY_NAME).exists():
            if self._progress.command != "init" or self._progress.token_sha256 != backup.sha256:
                hint = (
                    "to start the node with that data, leave out --from; to go back to the backup, stop all nodes, "
                    "and move their data aside first"
                )
                raise CommandError(
                    f"cannot restore the backup: this host is already the member {self.config.name}, with data in "
                    f"{data}",
                    hint=hint,
                )
            self.say(f"{data} was restored by an earlier run, and is left unchanged")
            if backup.is_pipe:
                # S42: a pipe has no hash to compare, so the earlier run may have restored another backup.
                self.say(
                    "The backup in the pipe was not read. If it differs from the one that was restored, and you want "
                    "to go back to it, stop all nodes, move their data aside, and repeat this command."
                )
            if self._progress.stage is Stage.WRITTEN:
                self._reach(Stage.MEMBER)
            return
        if is_set_up and (serving := serving_members(self)):
            hint = (
                "to go back to the backup, stop all nodes first; if only this host has lost its disk, join with a "
                f"token from 'coord invite --replace {for_shell(self.config.name)}'"
            )
            raise CommandError(
                "cannot restore the backup, because this host's cluster still has a quorum: it is running on "
                f"{', '.join(serving)}",
                hint=hint,
            )
        backup.check()
        with self._checked():
            self._progress = Progress("init", token_sha256=backup.sha256)
            self._reach(Stage.BEGUN)
            self._write_ca(*(ca or new_ca()))
            host = self.config.host_files
            # S49: keep the existing host key. If members of the old cluster come back, they only trust this node if
            # they know its key.
            self._write_host_key(read_file(str(host.key)) if host and host.key.exists() else new_host_key()[0])
            self._write_files()
            self._reach(Stage.WRITTEN)
        if ca is None and not is_set_up:
            self.say(
                "A new CA was created. Update each existing profile with 'coord profile refresh FILE --cacert "
                f"{for_shell(self.layout.ca)}'"
            )
        if not checks.has_data(self.config):
            # Remove the files left by a node that only waited for its cluster and never had data.
            shutil.rmtree(data / "certificates", ignore_errors=True)
            (data / IDENTITY_NAME).unlink(missing_ok=True)
        backup.restore(self._founder)
        self._reach(Stage.MEMBER)

    def _invite(self, show: Callable[[Sequence[Token]], None]) -> None:
        def make() -> list[Token]:
            missing = _VOTERS - len(client.member_list().members)
            return membership.invite_anew(client, self.root().tls(), [""] * missing)

        with self.client([self.local_url]) as client:
            # A restored backup may have authentication disabled. Until it is enabled here, the node only accepts
            # clients whose certificate has this host's key.
            self.retry(lambda: membership.enable_authentication(client))
            tokens = self.retry(make)
        self.say(f"{self.config.name} serves at {self.url}. {self.how_to_use}")
        ca, key = self.config.ca_files
        self.say(
            f"Save {ca} and {key} in a safe place, and copy backups to another host. If all hosts are lost, 'coord "
            "init --from BACKUP --ca DIR' needs both the backup and these CA files."
        )
        self.say("Run one of these commands on each of the other hosts. Each can be used once, and expires in an hour:")
        show(tokens)
        self._reach(Stage.DONE)

    # ---- join

    def join(self, token: Token | None) -> None:
        """Become a voter of the token's cluster. A host that is a member needs no token."""
        with self._begin("join"):
            if token is not None:
                self._take(token)
            if self._progress.stage in (Stage.WRITTEN, Stage.MEMBER):
                self._check_not_removed(token)
            if token is not None:
                if self._progress.stage is Stage.BEGUN:
                    self._redeem(token)
                if self._progress.stage is Stage.WRITTEN:
                    self._add(token)
            if self._progress.stage is Stage.DONE:
                self._start_again()
            else:
                self.start(self._promote)

    def _take(self, token: Token) -> None:
        """Check the join token, and restart the join from the beginning if the token is new and the host has no data.

        That happens when the previous token has expired, or the host has lost its disk.
        """
        layout = self.layout
        digest = sha256(token.text().encode()).hexdigest()
        if digest == self._progress.token_sha256:
            return
        ca = self.config.ca_files[0]
        if layout.ca.exists() and ca_pin(certificates_in(read_file(str(ca)))) != token.ca_pin:
            hint = (
                "to join with this token, first take this host out of its old cluster with 'coord leave', "
                f"{_ENDS_CLUSTER}"
            )
            raise CommandError(
                f"{ca} does not match the CA in the join token: it belongs to a different cluster, or the CA has been "
                "replaced",
                hint=hint,
            )
        if not checks.has_data(self.config):
            self._progress = Progress("join", token_sha256=digest, join_secret=self._progress.join_secret)
        elif self._progress.stage is not Stage.MEMBER or self._progress.command != "join":
            command = self._progress.command
            hint = (
                f"to start that member, run 'coord {command}' without a token; to join as a new member, first run "
                f"'coord leave', {_ENDS_CLUSTER}"
            )
            raise CommandError(
                f"cannot join: this host is already the member {self.config.name}, with data in {self.config.data_dir}",
                hint=hint,
            )

    def _check_not_removed(self, token: Token | None) -> None:
        """Refuse to resume a join if the cluster has meanwhile removed this host's learner as expired.

        If the cluster cannot answer, the join continues, because the quorum may need this node.
        """
        urls = exchange.members_in(token) if token else []
        with suppress(ValueError):
            urls += (
                parse_url(url)
                for one in read_members(Path(self.config.members_file)).values()
                for url in one.client_urls
            )
        try:
            with self.client(urls or [self.local_url]) as client:
                is_removed = (
                    membership.member_at(client, self.peer_url) is None and self._progress.stage is Stage.MEMBER
                )
        except Unavailable, DeadlineExceeded:
            return
        except ConnectionFailed as error:
            is_removed = ConnectionCause.CERTIFICATE_REFUSED in error.causes.values()
        if is_removed:
            first = "run 'coord leave', and " if checks.has_data(self.config) else ""
            text = (
                "the cluster no longer accepts this host: a joining member is removed if it does not finish joining "
                "in time"
            )
            raise CommandError(text, hint=f"{first}join with a new token from 'coord invite'")

    def _redeem(self, token: Token) -> None:
        with self._checked():
            members = exchange.find_members(token, self.say)
            checks.check_clock(min((member.ahead_s for member in members), key=abs))
            for member in members:
                checks.check_reachable(member.peer_url)
            self._inherit_timers(members[0])
            self.say("Sending the join token to the cluster")
            # Save the progress file before using the join token, because it has this host's random `join_secret`. If
            # the response is lost, a rerun can only use the token again by presenting the same secret.
            self._reach(Stage.BEGUN)
            # S52: always generate a new host key, so that copies of an earlier key do not become valid again.
            host_key, fingerprint = new_host_key()
            who = self._progress.join_secret, self.config.name, self.peer_url, fingerprint
            key, member_keys = self.retry(lambda: exchange.redeem(token, members, *who))
        self._write_ca(members[0].ca, key)
        self._write_host_key(host_key)
        if host := self.config.host_files:
            # S52: write the members' keys to a file, because an empty node has no log from which to learn whom to
            # trust.
            host.member_keys.unlink(missing_ok=True)
            if member_keys:
                write_atomically(host.member_keys, member_keys, 0o644, self.owner())
        self._write_files()
        self._reach(Stage.WRITTEN)

    def _inherit_timers(self, member: exchange.Contact) -> None:
        """Copy a member's Raft timing settings, unless this host has its own.

        The defaults may not suit a slow network.
        """
        if not member.timers_ms or self.layout.settings.exists() or exchange.TIMERS & self.config.sources.keys():
            return
        # Fetch the settings again over a verified connection. The first response came before the CA was known, so it
        # could have been forged.
        timers_ms = self.retry(lambda: exchange.contact(member.url, member.context())).timers_ms
        self.settings = with_values(self.settings, {name: f"{ms}ms" for name, ms in timers_ms.items()})
        self.config = load({"config-file": str(self.layout.settings)}, {}, lambda _: self.settings)
        self.say(f"Copying the settings for {' and '.join(timers_ms)} from {member.url.host}")

    def _add(self, token: Token) -> None:
        self.say(
            f"Adding {self.config.name} to the cluster" + (", in place of the dead member" if token.replaces else "")
        )
        with self.client(exchange.members_in(token)) as client:
            self.retry(lambda: membership.add_learner(client, self.peer_url, token.replaces))
            listed = self.retry(client.member_list)
        members = {one.name: MemberUrls(one.peer_urls, one.client_urls) for one in listed.members if one.name}
        write_atomically(Path(self.config.members_file), render_members(members), 0o644, self.owner())
        self._progress = evolve(self._progress, record=token.record(listed.header.cluster_id))
        self._reach(Stage.MEMBER)

    def _promote(self) -> None:
        with self.client([self.local_url]) as client:
            self.retry(lambda: membership.promote(client, self.peer_url))
            if self._progress.record:
                self.retry(lambda: membership.revoke(client, self._progress.record))
            voters = sum(not one.is_learner for one in self.retry(client.member_list).members)
        self._reach(Stage.DONE)
        self.say(f"{self.config.name} serves at {self.url}, as one of {voters} voters. {self.how_to_use}")
        if voters < _VOTERS:
            self.say("Join a third host: a cluster of two voters loses its quorum if either one fails.")

    # ---- shared by init and join

    @contextmanager
    def _begin(self, command: str, *, replaces: bool = False) -> Iterator[None]:
        """Take the lock that keeps other setup commands out, and load the progress of the previous run.

        `replaces` is set for `coord init --from`, which restores a backup and is allowed even if the host was set up by
        `coord join`.
        """
        with self.locked():
            self._progress = self._resumed(command, replaces)
            yield

    def _resumed(self, command: str, replaces: bool) -> Progress:
        layout = self.layout
        found = read_progress(self.layout.progress)
        if found is None or (found.stage is Stage.BEGUN and not layout.ca.exists()):
            taken = [Path(self.config.data_dir)] if checks.has_data(self.config) else []
            if found is None:
                taken += filter(Path.exists, (layout.ca, layout.ca_key, layout.profile))
                taken += self.systemd.earlier_data() if self.systemd else []
            if taken:
                hint = f"'coord {command}' never overwrites data or keys: move them elsewhere, if no node needs them"
                raise CommandError(f"this host already has data or keys: {', '.join(map(str, taken))}", hint=hint)
            return found if found is not None and found.command == command else Progress(command)
        if found.command != command and not replaces and (command == "init" or found.stage is not Stage.DONE):
            hint = f"run 'coord {found.command}' instead, which finishes that setup and starts the node"
            raise CommandError(f"this host was already set up by 'coord {found.command}'", hint=hint)
        return found

    @contextmanager
    def _checked(self) -> Iterator[None]:
        self.say(f"Checking ports, disk and clock for {self.config.name} at {self.url.host}")
        checks.check_disks(self.config)
        checks.check_clock()
        # Stop our own node to free its ports. If this host has no CA yet, a running node was not set up by this
        # command, so leave it alone.
        if self.systemd and self.layout.ca.exists():
            self.systemd.stop()
        with checks.holding_ports(self.config):
            yield

    def _write_ca(self, certificate: str, key: str) -> None:
        # The certificate is written last, so it marks a complete CA. A key without a certificate comes from an
        # interrupted run, has signed nothing, and can be overwritten.
        if not self.layout.ca.exists():
            # Delete the files of any earlier CA rotation, because they would take precedence over the new CA.
            if (host := self.config.host_files) is not None:
                host.ca_key.unlink(missing_ok=True)
                host.ca.unlink(missing_ok=True)
            # If the CA has been rotated, `key` holds the rotation state rather than a plain key, and that state says
            # which CA certificates to trust.
            with suppress(ValueError):
                certificate = parse_ca_state(key).for_clients
            mode = 0o640 if self.systemd else 0o600
            write_atomically(self.layout.ca_key, key, mode, (-1, self.owner()[1]))
            write_atomically(self.layout.ca, certificate, 0o644)
            self.say(f"Wrote {self.layout.ca} and {self.layout.ca_key}")

    def _write_host_key(self, key: str) -> None:
        """Write `key` as the host key, and update root's certificate and profile, which use the same key."""
        if (host := self.config.host_files) is None:
            return
        self._make_places()
        write_atomically(host.key, key, 0o600, self.owner())
        root = self.root()
        write_atomically(host.root, root.cert, 0o644, self.owner())
        if self.layout.profile.exists():
            update_profile(self.layout.profile, {"cert": root.cert, "key": root.key})

    def _make_places(self) -> None:
        for place in checks.places_of(self.config):
            make_directory(place, 0o700)
            # Make the node's system user the owner of the directory only if it is empty. One that already contains
            # other files keeps its owner.
            if self.systemd and all(one.name == "lost+found" for one in place.iterdir()):
                os.chown(place, *self.owner())

    def _write_files(self) -> None:
        self._make_places()
        for path, text in self.public_files().items():
            if not path.exists():
                make_directory(path.parent, 0o755)
                write_atomically(path, text, 0o644)
                self.say(f"Wrote {path}")
            elif read_file(str(path)) != text:
                self.say(f"Kept the existing {path}, which differs from what this command would write (see --dry-run)")
        if not self.layout.profile.exists():
            write_atomically(self.layout.profile, render_profile(self.root()), 0o600)
            self.say(f"Wrote {self.layout.profile}")

    def _start_again(self) -> None:
        config = self.config
        if checks.has_data(config):
            self.say(f"{config.name} is already set up. To add another host, create a join token with 'coord invite'.")
        else:
            remedy = (
                f"mount the data disk, or join with a token from 'coord invite --replace {for_shell(config.name)}'; "
                "if most members have lost their data, run 'coord recover' on one that still has its data; if all have "
                "lost it, stop their nodes, and run 'coord init --from BACKUP' on one host"
            )
            self.say(
                f"Warning: {config.data_dir} is empty, and this host will not create a new cluster in place of the "
                f"old one: {remedy}"
            )
        self._write_files()
        if self.systemd:
            self.start(lambda: self.say(f"{config.name} serves at {self.url}."))
        else:
            self.run_node(config)

    def _reach(self, stage: Stage) -> None:
        self._progress = evolve(self._progress, stage=stage)
        self._progress.save(self.layout.progress)
