"""What an operator does beside the programs of `job_sim`: reverts, imports and copies of keys, and a full store."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import Final

import trio
from attrs import define

from coord.cli.commands.history.revert_plan import Plan
from coord.client import op
from coord.client.admin.history import KeyChange
from coord.client.client import Client
from coord.client.recipes.runner import run
from coord.client.txn import create_revision
from coord.client.work_keys import catalog
from coord.client.work_keys.catalog import Catalog
from coord.copying.importer.batch import sparing_puts
from coord.errors import CoordError
from coord.limits import ALLOWANCE_BYTES_MIN, QUOTA_BACKEND_BYTES_DEFAULT
from coord.testing.cluster import Cluster
from coord.types import KeyValue
from simulators.programs.job_programs import JobObserver
from simulators.programs.recipe_programs import EFFECT

FULL_STORE: Final = "full store"
FORCED: Final = "with queues and jobs"
"""Reverts and imports spare nothing. Work may be repeated or lost then, but it never has two owners (S51)."""
FEATURES: Final = ("revert", "import", "copy of owners", FULL_STORE, FORCED)
_PAUSES_S: Final = (0.3, 1.0, 3.0)


@define(eq=False)
class Operator:
    """Acts while there are faults."""

    cluster: Cluster
    observer: JobObserver
    randomness: random.Random
    features: tuple[str, ...]

    async def run(self) -> None:
        """Use each feature again and again, until cancelled."""
        tools = {"revert": self._revert, "import": self._import, "copy of owners": self._copy_owners}
        async with self.cluster.client("operator") as client, trio.open_nursery() as nursery:
            if FULL_STORE in self.features:
                nursery.start_soon(self._fill_now_and_then)
            while names := [name for name in self.features if name in tools]:
                name = self.randomness.choice(names)
                with suppress(CoordError):
                    then = await client.range_response("", prefix=True)
                    await trio.sleep(self.randomness.choice(_PAUSES_S))
                    # The checker reads the effects.
                    pairs = [kv for kv in then.kvs if not kv.key.startswith(EFFECT.encode())]
                    self.observer.happened[name] += await tools[name](client, then.header.revision, pairs)
                await trio.sleep(0.1)

    def fill(self, *, has_allowance: bool) -> None:
        """Put the members that are up above their quota."""
        self._set_quota(1, ALLOWANCE_BYTES_MIN * has_allowance)

    async def _fill_now_and_then(self) -> None:
        while True:
            await trio.sleep(self.randomness.choice(_PAUSES_S))
            self.fill(has_allowance=self.randomness.random() < 0.7)
            try:
                await trio.sleep(2 * self.randomness.choice(_PAUSES_S))
            finally:
                self._set_quota(QUOTA_BACKEND_BYTES_DEFAULT, ALLOWANCE_BYTES_MIN)
            await trio.sleep(5)

    def _set_quota(self, quota_bytes: int, allowance_bytes: int) -> None:
        for member in self.cluster.processes:
            if member.node is not None:
                member.node.quota.quota_bytes = quota_bytes
                member.node.quota.allowance_bytes_min = allowance_bytes

    async def _spared(self, client: Client) -> Catalog:
        return Catalog() if FORCED in self.features else await run(client._driver, catalog.read_with_notes())

    async def _revert(self, client: Client, revision: int, _: list[KeyValue]) -> bool:
        """Revert all keys, by the plan of `coord revert`."""
        page = await client.diff("", revision)
        plan = Plan(b"", revision, await self._spared(client))
        for change in page.changes:
            plan.add(KeyChange(change.key, change.after, change.before))
        changes = {key: one.after for key, one in plan.changes.items() if not key.startswith(EFFECT.encode())}
        if changes:
            values = {key: after and after.value for key, after in changes.items()}
            await client.revert("", values, unchanged_since=page.to_revision)
        return bool(changes or plan.left_alone)

    async def _import(self, client: Client, _: int, pairs: list[KeyValue]) -> bool:
        """Import an earlier export, which has no keys with a lease."""
        spared = await self._spared(client)
        now = {kv.key: kv.value async for kv in client.range("", prefix=True)}
        # The command leaves out the keys whose lease it has read. Here all count as taken after the read.
        changed = [kv for kv in pairs if not kv.lease and now.get(kv.key) != kv.value]
        await client.txn(then=sparing_puts((kv.key, kv.value) for kv in changed[:128] if not spared.owner_of(kv.key)))
        return bool(changed)

    async def _copy_owners(self, client: Client, _: int, pairs: list[KeyValue]) -> bool:
        """Bring back keys of earlier owners without their leases, as a standby has them from `coord mirror`."""
        copies = [
            op.txn(when=[create_revision(kv.key) == 0], then=[op.put(kv.key, kv.value)]) for kv in pairs if kv.lease
        ]
        await client.txn(then=copies[:100])
        return bool(copies)
