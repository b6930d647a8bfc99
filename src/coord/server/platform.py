"""What a node does differently where nobody can work on its files, as in a pod."""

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
    """A host, whose operator restores backups and empties directories. `tools/kubernetes/pod.py` is the other kind."""

    config: ServeConfig

    def advise(self, event: str, fields: dict[str, Any]) -> dict[str, Any]:
        """Return the fields of an event, with advice that works here."""
        return fields

    async def while_waiting(self) -> str:
        """Run while the node waits for its cluster. Return only if the process must end, with the reason."""
        await trio.sleep_forever()

    async def while_serving(
        self, certificate: SelfSignedCertificate, metrics: Metrics, warnings: dict[str, str], log: Log
    ) -> None:
        """Run beside the node. `warnings` are for `endpoint status`."""

    def why_not_found(self, member: int) -> str:
        """See `FoundingGuard.why_not`. `member` is the id that the flags give this node."""
        if not self.config.backup_dir:
            return ""
        series = Series(Path(self.config.backup_dir).absolute(), member, self.config.name, 0)
        try:
            backup = find_last_of_any_cluster(RealDisk(), series)
        except DiskError:
            # A first start must not depend on the disk of the backups. The node warns of it once it runs.
            return ""
        return "" if backup is None else why_not_beside(series.directory / backup.name)

    async def try_restore(self, log: Log) -> bool:
        """Restore a backup if that is asked for. All members are empty. Return True if this process must end for it."""
        return False

    def on_removed(self, log: Log) -> None:
        """Learn that the cluster has removed this member. Its process ends next."""
