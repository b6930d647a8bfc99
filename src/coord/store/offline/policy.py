"""What differs between the ways to make a new cluster from old data: its revision, its id, and whom it trusts.

Each command names its `Policy`, and decides none of this itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from attrs import evolve, frozen

from coord.config import ServeConfig
from coord.errors import NodeError
from coord.mvcc.revisions.restore import JUMP
from coord.mvcc.revisions.revision_floor import LONG, LONG_REVISION_MIN, first_revision, scale_of
from coord.store.snapshot.contents import Contents

BUMPED_REVISION_MAX: Final = LONG.floor(LONG.max_s)
WAIT_FOR_HOLDERS: Final = (
    "The new cluster does not know who took a lock in the writes that are lost. Wait out the longest TTL of your "
    "sessions, from the stop of the old cluster, before clients may lock again."
)


@frozen(kw_only=True)
class Policy:
    """The choices of one restore or recovery."""

    reads_clock: bool = True
    """Whether the revision follows this host's clock (S55). Otherwise it makes a fixed jump."""
    bump: int = 0
    """The least jump that the operator has asked for."""
    found: int = 0
    """The highest revision that earlier clusters have left on this host."""
    found_in: str = ""
    has_long_revisions: bool = False
    """Whether the operator has asked for the scale of release 0.6."""
    skipped: int = 0
    """How many recoveries may have happened since the backup. The new id, and a fixed jump, are above theirs."""
    requires_keys: bool | None = None
    """Whether only registered keys count (S52). With None, that stays as in the old data."""
    keeps_others: bool = True
    """Whether a recovery keeps the other members in the list, so that they can join with empty data directories."""
    counts_own: bool = False
    """Whether the recovered member counts towards a living quorum, because the command itself has stopped its node."""

    def revision_after(self, old: int, now_s: float) -> int:
        """Return the first revision of a cluster whose data has the revision `old`. Raises `NodeError`."""
        if self.bump and old + self.bump > BUMPED_REVISION_MAX:
            raise NodeError(f"--bump-revision={self.bump} leads above revision {BUMPED_REVISION_MAX}: lower it")
        jump = (1 + self.skipped) * JUMP
        chosen = first_revision(self._highest(old), now_s, jump) if self.reads_clock else old + jump
        return max(chosen, old + self.bump)

    def revision_warnings(self, old: int, now_s: float) -> Iterator[str]:
        """Yield why fencing tokens may fall, now or at the next restore, although the clock should prevent that."""
        if not self.reads_clock:
            return
        highest = self._highest(old)
        scale = scale_of(highest)
        floor = scale.floor(now_s)
        source = self.found_in if self.found > old else "the data"
        if self.revision_after(old, now_s) >= LONG_REVISION_MIN:
            why = f", as that of {source} has" if max(old, self.found) >= LONG_REVISION_MIN else ""
            yield (
                f"The revision has more than 14 digits{why}. Lua's clients round such numbers. A later restore or "
                "recovery from data with shorter revisions needs --long-revisions, or fencing tokens can fall."
            )
        if floor <= highest:
            yield (
                "Warning: the revision could not follow this host's clock, which is wrong, or behind the revision of "
                f"{source}. Fencing tokens may be below those of another restore or recovery. Check the clock."
            )
        elif (ahead := old + self.bump - floor) > 0:
            yield (
                f"Warning: --bump-revision puts the revision {ahead / scale.per_s:.0f} s ahead of the clock. "
                "Another restore within that time can lower fencing tokens, unless it jumps further."
            )

    def _highest(self, old: int) -> int:
        return max(old, self.found, LONG_REVISION_MIN if self.has_long_revisions else 0)

    def access_warnings(self, contents: Contents, config: ServeConfig) -> Iterator[str]:
        """Yield where the backup or the settings let in more than the other did."""
        if contents.requires_keys and self.requires_keys is False:
            yield (
                "Warning: the backup's cluster accepted only registered certificates. These settings are not from "
                "'coord init', so the new cluster accepts each certificate of its CA."
            )
        if config.host_files is not None and not contents.requires_keys:
            yield "Warning: the backup accepts each certificate of the CA. 'coord cert require' ends that."
        if config.client_cert_optional and not contents.auth.is_enabled:
            yield "Warning: authentication is off in the backup. Until 'coord auth enable', clients need certificates."


BY_HAND: Final = Policy()
"""`coord snapshot restore`, and `coord recover` with a directory."""
INIT_FROM: Final = Policy(requires_keys=True, skipped=3)
"""`coord init --from`."""
RECOVER_HOST: Final = Policy(keeps_others=False, counts_own=True)
"""`coord recover` on a host from `init`. S52: the lost hosts have the CA's key, which could claim a kept member."""
IN_POD: Final = Policy(requires_keys=False)
"""The chart's value `restore`. A pod has a new key at each start."""
ETCD_RUNBOOK: Final = Policy(reads_clock=False, keeps_others=False)
"""`coord etcd` on a restored directory, or with `--force-new-cluster`. Members that restore separately must agree."""


def restore_policy(config: ServeConfig, bump: int) -> Policy:
    """Return the policy of `coord snapshot restore` for a node with these settings."""
    # S52: flags alone do not show which certificates the node will have, so they never open the cluster.
    has_own_certificates = config.host_files is None and (config.peer_cert_file or config.cert_file)
    return evolve(BY_HAND, bump=bump, requires_keys=False if has_own_certificates else None)
