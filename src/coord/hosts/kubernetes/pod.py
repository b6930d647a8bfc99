"""Runs a member in a Kubernetes pod, automating the file operations that an operator would perform on a host."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any, Final

import trio
from attrs import define, field, frozen

from coord.command_base.errors import CommandError
from coord.config import ServeConfig
from coord.disk import RealDisk
from coord.errors import NodeError
from coord.files.atomic_file import write_atomically
from coord.hosts.kubernetes.advice import Advice
from coord.hosts.kubernetes.ca import CA_CERTIFICATE, CA_KEY, MountedCa
from coord.hosts.kubernetes.release import FOUNDED, Release
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.server.off_loop import off_loop
from coord.server.platform import Platform
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.store.snapshot.contents import Contents
from coord.text.shell import for_shell

type Restore = Callable[[ServeConfig, Path, Path], Contents]
"""Makes a data directory from a backup. Raises `NodeError` or `CommandError`."""

_POLL_S: Final = 5.0
"""How often to check the mounted ConfigMap and Secrets for changes. The kubelet itself takes up to a minute to update
them."""
_CA_WARNING: Final = "renewed CA"
_END_BYTES: Final = 4_096
_REMOVED: Final = "removed"
_RESTORED: Final = "restored"
"""The name of the directory, next to the data directory, into which a backup is restored before it becomes the data
directory."""


@frozen
class LiveValues:
    """The chart values that a pod reads from a mounted ConfigMap, so that they can change without a restart.

    A new size must not restart the members. A restore cannot rely on a restart either, because Kubernetes only rolls
    out updates to ready pods.
    """

    directory: Path

    @property
    def size(self) -> int:
        """The number of members. Raises `OSError` or `ValueError`."""
        return int((self.directory / "size").read_text())

    @property
    def has_long_revisions(self) -> bool:
        """True if a restore should pick its new revision on the larger scale that release 0.6 used."""
        return (self.directory / "long-revisions").exists()

    @property
    def was_founded(self) -> bool:
        """True if the release has had a cluster. This is no chart value: the Jobs add it to the same ConfigMap."""
        return (self.directory / FOUNDED).exists()

    def restore(self, pod: str) -> str:
        """Return the name of the backup that this pod shall restore, if any."""
        with suppress(OSError):
            owner, _, name = (self.directory / "restore").read_text().strip().partition("/")
            return name if owner == pod else ""
        return ""


def settings_of_pod(release: Release, pod: str, size: int, ca: Path) -> dict[str, str]:
    """Return the node settings that make `pod` a member of the release's cluster, and keep unknown clients out."""
    pods = release.pods(size)
    # A pod added with `kubectl scale` is not a member. With "existing", it neither bootstraps a new cluster nor
    # crashes, but waits and logs what is missing.
    state = "new" if pod in pods else "existing"
    return {
        "name": pod,
        "initial-cluster": ",".join(f"{one}={release.peer_url(one)}" for one in dict.fromkeys((*pods, pod))),
        "initial-cluster-state": state,
        "initial-advertise-peer-urls": release.peer_url(pod),
        "advertise-client-urls": release.client_url(pod),
        "listen-client-urls": "https://0.0.0.0:7379",
        "listen-peer-urls": "https://0.0.0.0:7380",
        "auto-rejoin": "true",
        "ca-key-file": str(ca / CA_KEY),
        "peer-trusted-ca-file": str(ca / CA_CERTIFICATE),
        # Until authentication is enabled, each client needs a certificate. Only the pods and the Jobs can sign one.
        "trusted-ca-file": str(ca / CA_CERTIFICATE),
        "client-cert-auth": "true",
        "client-cert-optional": "true",
    }


@define(eq=False)
class Pod(Platform):
    """The Kubernetes-specific behavior of a node that runs in a pod.

    Call `change_data` after the node has stopped. The kubelet then restarts the container.
    """

    release: Release
    values: LiveValues
    restore: Restore
    ca: MountedCa
    founders: int
    """The cluster size that this node's `initial-cluster` setting was built for."""
    _is_removed: bool = field(default=False, init=False)
    _is_restored: bool = field(default=False, init=False)
    _failed: tuple[Path, int, int] | None = field(default=None, init=False)
    """The path, size and modification time of the backup whose restore failed last, so that it is not retried
    unchanged."""
    _size: int = field(default=0, init=False)

    @property
    def _data(self) -> Path:
        return Path(self.config.data_dir)

    @property
    def _backups(self) -> Path:
        return Path(self.config.backup_dir)

    def advise(self, event: str, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of a log event, with any advice for hosts rewritten for Kubernetes."""
        return Advice(self.release, self.config.name, self._current_size).in_fields(event, fields)

    def _current_size(self) -> int:
        with suppress(OSError, ValueError):
            self._size = self.values.size
        return self._size

    async def while_waiting(self) -> str:
        """Return a reason to restart once the chart's size or CA changes while the node is waiting for its cluster.

        A new cluster only forms when all initial members answer, so the node needs a restart to get the new member
        list.
        """
        while not (why := await off_loop(self._why_outdated)):  # noqa: ASYNC110  # mounted files must be polled
            await trio.sleep(_POLL_S)
        return why

    def _why_outdated(self) -> str:
        with suppress(CommandError, OSError, ValueError):
            if self.values.size != self.founders:
                return "the chart value 'size' has changed, and the node must restart to use it"
            if not self.ca.is_in_use(self.ca.read()):
                return "the CA has changed, and the node must restart to use it"
        return ""

    async def while_serving(
        self, certificate: SelfSignedCertificate, metrics: Metrics, warnings: dict[str, str], log: Log
    ) -> None:
        """Poll the CA Secrets forever: switch the node to a new active CA, and keep the CA warning up to date."""
        while True:
            try:
                warning = (await off_loop(partial(self.ca.follow, certificate.sign))).warning(self.release)
            except (CommandError, NodeError, OSError) as error:
                warning = f"the CA's Secret cannot be used: {error}. Fix the Secret before a pod restarts"
            metrics.server_ca_changed = int(bool(warning))
            if not warning:
                warnings.pop(_CA_WARNING, None)
            elif warnings.get(_CA_WARNING) != warning:
                warnings[_CA_WARNING] = warning
                log("tls.secret.changed", reason=warning)
            await trio.sleep(_POLL_S)

    def why_not_found(self, member: int) -> str:
        """Return why this pod must not bootstrap a new, empty cluster, or "" if it may.

        The backup volume belongs to this pod alone, so any backup on it is such a reason, whichever member wrote it.
        If that volume is lost too, only the ConfigMap shows that there was a cluster.
        """
        try:
            newest = self._newest_backup()
            why = self._state_of_restore(has_backups=newest is not None)
        except OSError as error:
            return (
                f"{self.config.name} will not create an empty cluster, because it cannot check whether {self._backups} "
                f"has backups: {error.strerror}"
            )
        if why:
            return why
        if newest is not None:
            return self._how_to_restore(newest)
        return self._how_to_bring_backup() if self.values.was_founded else ""

    def _newest_backup(self) -> Path | None:
        """Return the most recently modified backup, or None. Raises `OSError`.

        This avoids `glob`, which would treat an unreadable directory as empty.
        """
        files = self._backups.iterdir() if self._backups.exists() else ()
        backups = (file for file in files if file.suffix == ".snapshot")
        return max(backups, key=lambda file: file.stat().st_mtime_ns, default=None)

    def _state_of_restore(self, *, has_backups: bool) -> str:
        """Describe the restore that the chart value `restore` asks of this pod, or return "" if none is pending."""
        pod = self.config.name
        if not (name := self.values.restore(pod)):
            return ""
        file = self._backups / name
        if not file.is_file():
            if has_backups and _mark(file).exists():
                # The backup file is gone, but its marker file shows that it was already restored. It has since been
                # deleted in favor of newer backups, so no restore is pending.
                return ""
            return (
                f"{pod} does not have the backup named in the chart value 'restore'. Correct that value, or copy the "
                f"backup there with '{self._copy_command(file)}'"
            )
        if _was_restored(file):
            return ""
        if self._failed == _version(file):
            return f"{pod} cannot restore {name}: see the event node.restore.failed"
        return f"{pod} will restore {name} once the data directories of all members are empty"

    def _copy_command(self, backup: Path) -> str:
        return f"{self.release.kubectl} cp FILE {for_shell(f'{self.config.name}:{backup}')}"

    def _restore_command(self, backup: Path) -> str:
        helm = f"helm -n {self.release.namespace} upgrade {self.release.name} configs/chart --reuse-values"
        return f"{helm} --set restore={self.config.name}/{for_shell(backup.name)}"

    def _how_to_bring_backup(self) -> str:
        file = self._backups / "last.snapshot"
        return (
            f"{self.config.name} will not create an empty cluster, because the release has had a cluster before. "
            "Another pod's log may name a backup. To restore one from elsewhere, such as a bucket, run "
            f"'{self._copy_command(file)}', and then '{self._restore_command(file)}'. If the values are in Git or in "
            "another chart, set that value there. To start with an empty cluster instead, whose fencing tokens begin "
            "again, uninstall the release, and install it again"
        )

    def _how_to_restore(self, newest: Path) -> str:
        pod = self.config.name
        steps = f"'{self._restore_command(newest)}'"
        if _was_restored(newest):
            unmark = f"{self.release.kubectl} exec {pod} -- rm {for_shell(_mark(newest))}"
            steps = f"'{unmark}', because it was restored before. Then run {steps}"
        claims = f"backups-{self.release.name}-N"
        return (
            f"{pod} will not create an empty cluster, because its volume has backups of an earlier one. To restore its "
            f"newest backup, run {steps}. Another pod's log may name a newer backup. If the values are in Git or in "
            "another chart, set that value there. To start with an empty cluster instead, first copy the backups out "
            "with 'kubectl cp', because they may be all that is left. Then uninstall the release, and delete its "
            f"volume claims {claims}"
        )

    async def try_restore(self, log: Log) -> bool:
        """Restore the backup named by the chart value `restore`, and return True if that was done.

        The value may stay set afterwards, so each backup is restored only once.
        """
        file = self._backups / self.values.restore(self.config.name)
        version = _version(file)
        if not file.is_file() or _was_restored(file) or self._failed == version:
            return False
        log("node.restore.started", file=str(file))
        try:
            # Restore in a thread. The event loop must keep answering the kubelet's probes, and keep the other members
            # from bootstrapping an empty cluster.
            contents = await trio.to_thread.run_sync(self._restore, file, abandon_on_cancel=True)
        except (NodeError, CommandError, OSError) as error:
            self._failed = version
            log("node.restore.failed", file=str(file), reason=str(error))
            return False
        revision = contents.restored_revision
        log("node.restore.finished", file=str(file), revision=revision, keys=contents.keys, notes=list(contents.notes))
        # Mark the backup as restored before the restored data is moved into place. After a crash in between, the
        # members keep waiting with no data, and log why. In the other order, a crash could leave the backup unmarked,
        # and the members might restore it again months later, at their next data loss.
        write_atomically(_mark(file), _fingerprint(file), 0o644)
        self._is_restored = True
        return True

    def _restore(self, file: Path) -> Contents:
        restored = self._data.with_name(_RESTORED)
        shutil.rmtree(restored, ignore_errors=True)
        return self.restore(self.config, file, restored)

    def on_removed(self, log: Log) -> None:
        """Record that this member was removed from the cluster, so that `change_data` moves its data aside.

        The volume claim outlives the pod, and if the cluster grows again, the new member needs an empty data directory
        on it.
        """
        log("node.directory.retired", path=str(self._data.with_name(_REMOVED)))
        self._is_removed = True

    def change_data(self) -> None:
        """Put the data directory for the next start in place. Raises `OSError` or `DiskError`."""
        data = self._data
        if self._is_removed:
            shutil.rmtree(data.with_name(_REMOVED), ignore_errors=True)
            data.rename(data.with_name(_REMOVED))
        elif self._is_restored:
            shutil.rmtree(data)
            data.with_name(_RESTORED).rename(data)
        else:
            return
        RealDisk().sync_directory(data.parent)


def _mark(backup: Path) -> Path:
    """Return the path of the marker file that says that `backup` was restored.

    It is next to the backup, so that it survives the loss of the data directory.
    """
    return backup.with_name(f".{backup.name}.restored")


def _was_restored(backup: Path) -> bool:
    """Return True if this very backup was restored before. Contents are compared, since people reuse file names."""
    with suppress(OSError):
        return _mark(backup).read_text() == _fingerprint(backup)
    return False


def _fingerprint(backup: Path) -> str:
    """Return a hash that identifies a backup.

    Only the file's end is read, as it has a checksum of the whole content.
    """
    with backup.open("rb") as file:
        file.seek(max(0, backup.stat().st_size - _END_BYTES))
        return sha256(file.read()).hexdigest()


def _version(file: Path) -> tuple[Path, int, int]:
    """Return a file's path, size and modification time, to tell whether it has changed since a failed restore.

    The restore of a file that is still being copied fails, and must be retried once the file has changed.
    """
    with suppress(OSError):
        found = file.stat()
        return file, found.st_size, found.st_mtime_ns
    return file, 0, 0
