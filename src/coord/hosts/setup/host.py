"""What all commands that change a host share: locking, starting the node, connecting as root, and retrying."""

from __future__ import annotations

import fcntl
import os
import ssl
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Final

from attrs import define

from coord.client.connection.profile import Profile
from coord.client.sync.client import BlockingClient, connect_sync
from coord.command_base.errors import CommandError, NotYetError
from coord.command_base.wait import Wait, may_pass
from coord.config import ServeConfig, Url, read_file
from coord.disk import creating_for_owner
from coord.errors import ConnectionFailed, CoordError
from coord.files.ownership import give_to_owner
from coord.hosts.certs.cluster_ca import sign_root
from coord.hosts.setup import exchange, process
from coord.hosts.setup.foreground import run_beside
from coord.hosts.setup.layout import LOOPBACK, Layout
from coord.hosts.setup.systemd import Systemd
from coord.text.shell import for_shell
from coord.transport.tls.context import Tls

_PAUSE_S_MAX: Final = 2.0
_REPORT_S: Final = 5.0
_REQUEST_S: Final = 15.0


@define(eq=False)
class Host:
    """The state for one run of a setup command on this host.

    `config` is parsed from the TOML text `settings`. If `systemd` is None, the node runs inside this process.
    """

    layout: Layout
    settings: str
    config: ServeConfig
    systemd: Systemd | None
    wait_s: float
    run_node: Callable[[ServeConfig], None]
    say: Callable[[str], None]

    def profile(self, ca: str, certificate: str, key: str) -> Profile:
        """Return the profile of root."""
        return Profile(self.endpoints, ca, certificate, key, members_file=self.config.members_file)

    @contextmanager
    def locked(self) -> Iterator[None]:
        """Hold a file lock that keeps other setup commands from running at the same time.

        With `--dir`, the command that runs the node holds this lock for as long as the node runs.
        """
        make_directory(self.layout.home, 0o755 if self.systemd else 0o700)
        lock = os.open(self.layout.home, os.O_RDONLY)
        try:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                text = (
                    "another setup command, such as 'coord init' or 'coord join', is already running in "
                    f"{self.layout.home}"
                )
                hint = "let that command finish, or stop it; if you only need more join tokens, use 'coord invite'"
                if not self.systemd:
                    hint = (
                        "that command may be running the node: stop it before you restore or join; if you only need "
                        "more join tokens, use 'coord invite'"
                    )
                raise NotYetError(text, hint=hint) from None
            yield
        finally:
            os.close(lock)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the node, and hold the setup lock during the block.

        With `--dir`, this ends the command running the node.
        """

        def check_stopped() -> None:
            if self.is_running():
                raise NotYetError(f"a process is still using {self.config.data_dir}: stop that process")

        def lock() -> None:
            try:
                held.enter_context(self.locked())
            except NotYetError:
                raise NotYetError(f"the node in {self.layout.home} has not stopped yet") from None

        with ExitStack() as held:
            if self.systemd:
                held.enter_context(self.locked())
                self.systemd.stop()
            else:
                process.ask_to_stop(Path(self.config.data_dir))
                self.retry(lock)
            self.retry(check_stopped)
            yield

    def is_running(self) -> bool:
        """Return whether a process holds the lock on the node's data directory."""
        return process.is_in_use(Path(self.config.data_dir))

    def start(self, then: Callable[[], None]) -> None:
        """Start the node, and call `then` when it is ready. Without systemd, return only when the node has stopped."""

        def check_started() -> None:
            if self.systemd:
                self.systemd.check_running()
            self.check_ready()

        def finish() -> None:
            self.retry(check_started, lambda: _arriving_files(Path(self.config.data_dir)))
            then()

        self.say("Starting the node, and waiting until it has all data")
        if self.systemd:
            self.systemd.start()
            finish()
        else:
            run_beside(lambda: self.run_node(self.config), finish, keeps_running=True)

    def check_ready(self) -> None:
        """Raise `NotYetError` unless this host's node serves."""
        exchange.request(self.local_url, self.context(), "/readyz?exclude=non_learner")

    def retry[Result](self, step: Callable[[], Result], progress: Callable[[], object] = lambda: None) -> Result:
        """Retry `step` for as long as it fails with temporary errors, and periodically report what it is waiting for.

        S45: the timeout starts again whenever the value returned by `progress` changes.
        """
        wait = Wait(self.wait_s, pause_s_max=_PAUSE_S_MAX)
        reported_s = 0.0
        reached = reported = progress()
        while True:
            try:
                return step()
            except (NotYetError, CoordError) as error:
                # Treat every connection failure as temporary, even a rejected certificate, because this command is
                # itself changing nodes and their keys.
                if not (may_pass(error) or isinstance(error, NotYetError | ConnectionFailed)):
                    raise
                if (latest := progress()) != reached:
                    reached = latest
                    wait.note_progress()
                if wait.is_over:
                    log = "'journalctl -u coord'" if self.systemd else "the node's log"
                    hint = (
                        f"check {log} for details; run the same command again to resume, with a longer --wait if needed"
                    )
                    raise CommandError(f"gave up after {self.wait_s:g} s: {error}", hint=hint) from None
                if wait.waited_s - reported_s >= _REPORT_S:
                    self.say("Waiting: data is arriving" if reached != reported else f"Waiting: {error}")
                    reported = reached
                    reported_s = wait.waited_s
            wait.pause()

    def root(self) -> Profile:
        """Return a profile of root that works on this host."""
        host = self.config.host_files
        key = host.key if host is not None and host.key.exists() else None  # release 0.4 made no host key
        ca, ca_key = self.config.ca_files
        return self.profile(read_file(str(ca)), *sign_root(ca, ca_key, key))

    def client(self, urls: Sequence[Url], timeout_s: float = _REQUEST_S) -> BlockingClient:
        """Return a client that connects to `urls` as the user root."""
        return connect_sync(list(map(str, urls)), timeout=timeout_s, tls=self.root().tls(), profile="", namespace="")

    def context(self) -> ssl.SSLContext:
        """Return a TLS context that verifies members against the cluster's CA, and presents no client certificate."""
        return Tls(ca_file=str(self.config.ca_files[0])).context()

    def owner(self) -> tuple[int, int]:
        """Return the ids of the node's user and group, or -1 for those of this process."""
        return self.systemd.owner() if self.systemd else (-1, -1)

    def keeping_owner(self) -> AbstractContextManager[None]:
        """Return a context in which root's new files go to the node's user, also those of the node that it runs.

        With systemd, the node runs as its own user, and the settings and the CA stay root's.
        """
        return nullcontext() if self.systemd else creating_for_owner(Path(self.config.data_dir), self.layout.home)

    @property
    def url(self) -> Url:
        """Where clients reach this host."""
        return self.config.advertise_client_urls[0]

    @property
    def local_url(self) -> Url:
        """The URL at which commands on this host reach the local node.

        Loopback is preferred, because a NAT may not route a connection to the public address back to this host.
        """
        wildcards = (url for url in self.config.listen_client_urls if url.is_unspecified)
        # Use loopback only if the node generates its own server certificate, because that one is valid for the loopback
        # address. A certificate provided by the operator may not be.
        is_own = self.config.has_own_client_certificate
        return next((Url(LOOPBACK, url.port, is_tls=True) for url in wildcards if is_own), self.url)

    @property
    def endpoints(self) -> tuple[str, ...]:
        """The endpoints for root's profile on this host: the local URL and the advertised URL."""
        return tuple(dict.fromkeys(map(str, (self.local_url, self.url))))

    @property
    def peer_url(self) -> Url:
        """The peer URL at which other members reach this host."""
        return self.config.initial_advertise_peer_urls[0]

    @property
    def how_to_use(self) -> str:
        """A sentence that tells the operator how to run commands as root against this node."""
        return (
            "On this host, the system user root can run coord commands without connection flags."
            if self.systemd
            else f"To connect to it, set COORD_PROFILE={for_shell(self.layout.profile)}"
        )


def _arriving_files(data: Path) -> dict[Path, tuple[int, int]]:
    """Return the size and modification time of the files that change while a node catches up, to detect progress.

    This looks at the disk instead of asking the node, because a node that lacks its data cannot authenticate anybody.
    """
    patterns = ["snapshots/received-*", "store/data.new"]
    # Changes to the WAL and the store only count as progress while the file `replaying` shows that the node is in its
    # initial catch-up. A member that was up to date before writes them all the time, even if it never becomes ready.
    if (data / "replaying").exists():
        patterns += ["wal/*.wal", "store/data.mdb"]
    found = {}
    for path in (one for pattern in patterns for one in data.glob(pattern)):
        with suppress(FileNotFoundError):
            status = path.stat()
            found[path] = status.st_size, status.st_mtime_ns
    return found


def give(directory: Path, owner: tuple[int, int]) -> None:
    """Recursively change the owner of `directory` to the node's user.

    The node that bootstrapped the cluster ran as root, so root owns its files, including its certificate.
    """
    for path in (directory.resolve(), *directory.rglob("*")):
        os.chown(path, *owner, follow_symlinks=False)


def make_directory(path: Path, mode: int) -> None:
    """Create a directory and its parents if missing, with explicit modes so that root's umask cannot hide them."""
    if not path.exists():
        make_directory(path.parent, 0o755)
        path.mkdir(mode, exist_ok=True)
        give_to_owner(path)
        path.chmod(mode)
