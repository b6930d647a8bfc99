"""Hooks for behaviour that depends on where a node runs: on an ordinary host, or in a Kubernetes pod.

In a pod, no operator can work on the node's files, so the node has to do more by itself.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import trio
from attrs import define

from coord.config import ServeConfig
from coord.disk import RealDisk
from coord.errors import DiskError
from coord.node.startup.founding import why_not_beside
from coord.observe.log import Log
from coord.observe.metrics import Metrics
from coord.server.tls.self_signed import SelfSignedCertificate
from coord.store.snapshot.backup_files import Series, find_last_of_any_cluster


@define(eq=False)
class Platform:
    """The default platform: an ordinary host, where an operator restores backups and empties directories.

    The subclass in `hosts/kubernetes/pod.py` overrides these hooks for a pod.
    """

    config: ServeConfig

    def advise(self, event: str, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of a log event, with any advice in them adapted to this platform."""
        return fields

    async def while_waiting(self) -> str:
        """Watch for a reason to end the process while the node waits to found or join its cluster, and return it.

        On an ordinary host this never returns. In a Kubernetes pod it returns when the chart's size or CA changes.
        """
        await trio.sleep_forever()

    async def while_serving(
        self, certificate: SelfSignedCertificate, metrics: Metrics, warnings: dict[str, str], log: Log
    ) -> None:
        """Run platform-specific work while the node serves. Entries in `warnings` appear in `endpoint status`."""

    def why_not_found(self, member: int) -> str:
        """Return why this empty node must not found a new cluster, or "" if it may (see `FoundingGuard.why_not`).

        It must not if its backup directory has one of its own backups. `member` is the id that the flags give this
        node.
        """
        if not self.config.backup_dir:
            return ""
        series = Series(Path(self.config.backup_dir).absolute(), member, self.config.name, 0)
        try:
            backup = find_last_of_any_cluster(RealDisk(), series)
        except DiskError:
            # A first start must not fail because the backup disk is unavailable. The node warns about that disk once it
            # is running.
            return ""
        return "" if backup is None else why_not_beside(series.directory / backup.name)

    async def try_restore(self, log: Log) -> bool:
        """Restore a backup if the platform is configured to, now that all members have turned out to be empty.

        Return True if the process must restart to use the restored data. On an ordinary host, this does nothing.
        """
        return False

    def on_removed(self, log: Log) -> None:
        """React to this member's removal from the cluster. This is called just before the process exits."""
