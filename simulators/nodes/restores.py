"""Backups of a simulated cluster, and its loss: all members die, and an operator makes a new cluster of what is left.

The clients run on. The model of the new cluster comes from the old ledger, and not from the files that the operator
used. So the checkers notice if a restore brings back another state than it should.
"""

from __future__ import annotations

import random
from contextlib import ExitStack
from enum import StrEnum
from io import BytesIO
from pathlib import Path
from typing import Final

import trio
from attrs import define, evolve, field, frozen

from coord.disk import RealDisk
from coord.errors import ApiError, ConnectionLost, DamageError, DataDirError, NodeError
from coord.mvcc.revisions.restore import JUMP
from coord.node.successors.succession import ClusterStopped
from coord.protocol.entries import decode_entry
from coord.protocol.features import OLDEST_PEER
from coord.protocol.ops import EntryKind, Method
from coord.store.offline import replay as archives
from coord.store.offline.policy import Policy
from coord.store.offline.reader import open_member
from coord.store.offline.recover import force_new_cluster
from coord.store.offline.restore import NewCluster, restore
from coord.store.snapshot.contents import inspect
from coord.testing.checks.ledger import Ledger
from coord.testing.cluster import Cluster, State
from coord.testing.deterministic import process
from coord.testing.sim.node import SimHost, peer_url
from simulators.model.replay import Replay, ReplayModel, replay
from simulators.nodes.convergence import RECOVERY_TIMEOUT_S
from simulators.nodes.data_dirs import copy_files, export_data_dir, import_data_dir, temp_directory
from simulators.nodes.operator import Operator
from simulators.nodes.workloads.clients import Caller

ARCHIVE: Final = Path("/archive")
"""Where a member keeps its archive."""
_RETURN_S: Final = 1.0
_DELAY_S_MAX: Final = 1.0
"""Below cluster version 6, a member that joins hears of the time, and takes it for older by the delay."""
_POLICY: Final = Policy(bump=2 * 10**15)
"""The new cluster gets revisions as large as the scale of release 0.6 gives (S55)."""


class RestoreMethod(StrEnum):
    """How the operator restores the cluster."""

    BACKUP = "restores of a backup"
    ARCHIVE = "restores to the end of the archive"
    REVISION = "restores to a revision"
    TIME = "restores to a time"
    RECOVER = "recoveries from one member"


@frozen
class Backup:
    """A fetched file, with the index that was committed when it was asked for."""

    data: bytes
    committed: int


async def back_up(caller: Caller, cluster: Cluster, backups: list[Backup]) -> None:
    """Fetch backups from any member."""
    while not caller.world.is_over:
        await trio.sleep(caller.randomness.uniform(0.2, 1.5))
        connection = caller.connect(fresh=True)
        committed = max(cluster.ledger.entries, default=0)
        try:
            with trio.move_on_after(3):
                _, (backup_id, size, data) = await connection.request(Method.SNAPSHOT, [], 2.0)
                while not size or len(data) < size:
                    _, (_, size, chunk) = await connection.request(Method.SNAPSHOT, [backup_id, len(data)], 2.0)
                    data += chunk
                backups.append(Backup(data, committed))
                caller.world.happened["backups"] += 1
                await connection.request(Method.SNAPSHOT, [backup_id, size], 2.0)
        except ApiError, ConnectionLost:
            continue


@define(eq=False)
class Disaster:
    """The loss of a cluster. After `strike`, `lost` is its ledger, and `model` the state of the new one at `at`."""

    cluster: Cluster
    randomness: random.Random
    restore_method: RestoreMethod
    """It falls back to `BACKUP` if what is left allows nothing else."""
    backups: list[Backup] = field(factory=list)
    found: list[str] = field(factory=list)
    lost: Ledger = field(init=False)
    played: Replay = field(init=False)
    """The replay of the lost ledger."""
    model: ReplayModel = field(factory=ReplayModel)
    at: float = 0.0

    @property
    def is_point_in_time(self) -> bool:
        """True if the operator named a moment."""
        return self.restore_method in (RestoreMethod.REVISION, RestoreMethod.TIME)

    async def strike(self) -> None:
        """Kill all members, and return when the new cluster has all its voters. No other fault may be active."""
        cluster = self.cluster
        randomness = self.randomness
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            while not self.backups:  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.1)
        first = randomness.choice(cluster.names)
        if self.restore_method is RestoreMethod.RECOVER:
            # So it lags behind, or has entries that were never committed.
            cluster.partition([first], [name for name in cluster.names if name != first])
            await trio.sleep(randomness.choice((0.0, 0.3, 1.5)))
        async with trio.open_nursery() as nursery:
            for name in cluster.names:
                nursery.start_soon(cluster.kill, name)
        cluster.heal()
        await trio.sleep(randomness.uniform(0.1, 0.8))
        self.lost = cluster.ledger
        self.played = replay(cluster.ledger)
        self.at = trio.current_time()
        with temp_directory() as work:
            kept = self._recover(first, work / "old") if self.restore_method is RestoreMethod.RECOVER else None
            kept = kept or self._restore(first, work)
        cluster.trace("restored", member=first, method=self.restore_method.value, index=len(kept))
        replay(Ledger(kept, dict.fromkeys(kept, 0.0)), self.model)
        self.model.restore(_POLICY.bump, is_point_in_time=self.is_point_in_time)
        if self.restore_method is not RestoreMethod.RECOVER:
            self.model.set_version(max(self.model.version, OLDEST_PEER))
        cluster.ledger = Ledger(first_index=len(kept) + JUMP + 1)
        await self._start(first)

    def check_time(self) -> list[str]:
        """S50: the cluster must know that it was restored, by a time from after the loss of the old one."""
        cluster = self.cluster
        found = []
        times_ms = {name: cluster.node(name).restore_time.time_ms() for name in cluster.names}
        for name, time_ms in times_ms.items():
            least_s = cluster.members[name].host.settings.epoch_s + self.at - _DELAY_S_MAX
            # Below cluster version 6, a member that has just joined may not have asked the others yet.
            if time_ms < least_s * 1000 and (time_ms or not any(times_ms.values())):
                found.append(f"{name} has the time {time_ms} ms for a restore at {self.at:.3f} s")
        return found

    def _random64(self) -> int:
        return self.randomness.randrange(1, 2**64)

    def _recover(self, name: str, path: Path) -> dict[int, tuple[int, bytes]] | None:
        """Do what `coord recover` does. Return the entries that count, or None if this member is not fit for it."""
        cluster = self.cluster
        host = self.cluster.members[name].host
        export_data_dir(host, path)
        with ExitStack() as stack:
            try:
                survivor = stack.enter_context(open_member(RealDisk(), path))
            except DataDirError as error:
                # A member that has lost its disk may not have caught up yet. Any other refusal is a fault.
                if "contains no data yet" not in str(error):
                    raise
                self.restore_method = RestoreMethod.BACKUP
                return None
            urls = sorted(url for member in survivor.machine.members.values() for url in member.peer_urls)
            if survivor.is_alone or urls != sorted(map(peer_url, cluster.names)):
                self.restore_method = RestoreMethod.BACKUP
                return None
            force_new_cluster(RealDisk(), survivor, self._random64, policy=_POLICY, wall_clock=trio.current_time)
            # What it knew to be committed must be the ledger's. The rest counts too, whichever other member had it.
            committed = survivor.applied[0] - survivor.uncertain
            tail = {index: (term, data) for index, term, data in survivor.log.entries if index > committed}
        import_data_dir(path, host)
        return self._entries_to(committed) | tail

    def _restore(self, name: str, work: Path) -> dict[int, tuple[int, bytes]]:
        """Do what `coord snapshot restore` does. Return the entries that count."""
        backup = self.randomness.choice(self.backups)
        contents = inspect(BytesIO(backup.data).read, "backup")
        if contents.head.index < backup.committed:
            self.found.append(f"a backup ends with entry {contents.head.index}, but {backup.committed} was committed")
        data = (
            backup.data
            if self.restore_method is RestoreMethod.BACKUP
            else self._replay_archives(backup.data, contents.meta.revision, work)
        )
        for member in self.cluster.members.values():
            member.host.settings = evolve(member.host.settings, names=tuple(self.cluster.names), is_existing=False)
        host = self.cluster.members[name].host
        flags = host.settings.flags
        (own,) = (evolve(one, client_urls=flags.client_urls) for one in flags.members if one.id == flags.member_id)
        own = evolve(own, key=host.settings.options.get("key", b""))
        founders = NewCluster(flags.token, own, [one for one in flags.members if one.id != own.id], _POLICY)
        read = BytesIO(data).read
        clock = trio.current_time
        restored = restore(RealDisk(), read, "backup", work / "new", founders, self._random64, wall_clock=clock)
        import_data_dir(work / "new", host)
        return self._entries_to(restored.head.index)

    def _replay_archives(self, backup: bytes, revision: int, work: Path) -> bytes:
        """Return a backup of a later moment, from the archives of all members."""
        for member in self.cluster.members.values():
            copy_files(member.host.disk, ARCHIVE, work / "archive")
        moment = self._restore_point(revision)
        try:
            reached = archives.replay(RealDisk(), BytesIO(backup).read, "backup", work / "archive", moment, work)
        except DamageError:
            raise
        except NodeError as error:
            # The archives lack the last second, and what lost disks had.
            self.cluster.trace("no replay", moment=moment, error=str(error).replace(str(work), ""))
            self.restore_method = RestoreMethod.BACKUP
            return backup
        if moment.revision > revision:
            self.model.last_revision = moment.revision
        least = moment.revision or revision
        for made, index in self.played.made_by.items():
            if self.lost.committed_at[index] * 1000 < moment.time_ms:
                least = max(least, made)
        if reached.revision < least or 0 < moment.revision < reached.revision:
            self.found.append(f"a restore to {moment} has reached revision {reached.revision}, not {least}")
        return reached.file.read_bytes()

    def _restore_point(self, revision: int) -> archives.RestorePoint:
        """Draw a moment from a revision on. Half of them are just before a part of an import, if there is one."""
        made_by = self.played.made_by
        randomness = self.randomness
        # The archives are written once a second.
        later = [
            one for one, index in made_by.items() if one > revision and self.lost.committed_at[index] < self.at - 2
        ]
        parts = [one for one in later if decode_entry(self.lost.entries[made_by[one]][1])[0] == EntryKind.IMPORT_STEP]
        if self.restore_method is RestoreMethod.ARCHIVE or not later:
            self.restore_method = RestoreMethod.ARCHIVE
            return archives.RestorePoint()
        following = randomness.choice(parts if parts and randomness.random() < 0.5 else later)
        if self.restore_method is RestoreMethod.REVISION:
            return archives.RestorePoint(revision=following - 1)
        return archives.RestorePoint(time_ms=int(self.lost.committed_at[made_by[following]] * 1000))

    def _entries_to(self, last: int) -> dict[int, tuple[int, bytes]]:
        return {index: self.lost.entries[index] for index in range(1, last + 1)}

    async def _start(self, first: str) -> None:
        """Start the restored member, and then the others with empty disks."""
        cluster = self.cluster
        # An empty disk is no old member: its node would join the new cluster.
        others = [member for member in cluster.members.values() if member.name != first and not member.is_wiped]
        old = [member.host.image() for member in others if member.host.store.applied_index]
        for member in cluster.members.values():
            member.host.release = cluster.release
            member.is_wiped = False
            member.disks_before_rollback = []
            if member.name != first:
                member.host.wipe()
                # With `--auto-rejoin`, the flags are those of a first start.
                settings = member.host.settings
                member.host.settings = evolve(
                    settings, names=tuple(cluster.names), is_existing=not settings.auto_rejoin
                )
        with trio.fail_after(RECOVERY_TIMEOUT_S):
            await cluster.start(first)
            if self.randomness.random() < 0.5:
                async with trio.open_nursery() as nursery:
                    for host in old:
                        nursery.start_soon(self._return, host, first)
            for name in cluster.in_state(State.DOWN):
                await Operator(cluster, self.randomness, lambda: False).start(name)
            while not all(map(self._has_all_voters, cluster.names)):  # noqa: ASYNC110  # virtual time
                await trio.sleep(0.05)

    async def _return(self, host: SimHost, first: str) -> None:
        """S49: an old member boots on its old disk. If it knows the restored member's address, it must not serve."""
        cluster = self.cluster
        name = host.settings.name
        host.settings = evolve(host.settings, on_node=lambda name, node: None, beside=None)
        host.member_keys = cluster.members[name].host.member_keys
        process.set(name)
        try:
            with trio.move_on_after(_RETURN_S):
                async with trio.open_nursery() as nursery:
                    node = await nursery.start(host.run)
                    if node.cluster_id and peer_url(first) in node.succession.member_urls():
                        self.found.append(f"{name} serves the old cluster beside its successor")
                    nursery.cancel_scope.cancel()
        except* ClusterStopped:
            cluster.happened["node.cluster.stopped"] += 1
        except* DataDirError:
            cluster.trace("refused", member=name)  # its disk was lost before
        finally:
            cluster.network.kill(name)

    def _has_all_voters(self, name: str) -> bool:
        members = self.cluster.node(name).machine.members.values()
        return bool(members) and all(member.incarnation and not member.becomes_voter for member in members)
