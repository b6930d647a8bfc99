"""The settings that differ between the ways to make a new cluster from old data, by a restore or a recovery.

They determine the new cluster's revision, its id, and which certificates it trusts. Each command picks a `Policy` from
this module, and makes none of these decisions itself.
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
    "The new cluster does not know about locks that were acquired in the lost writes, so their holders may still be "
    "active. Before clients may lock again, wait for the longest TTL of your sessions, counted from when the old "
    "cluster stopped."
)


@frozen(kw_only=True)
class Policy:
    """The settings of one restore or recovery, which determine the new cluster's revision, id and members."""

    reads_clock: bool = True
    """Whether the new cluster's first revision is derived from this host's clock (S55). Otherwise the old revision is
    raised by a fixed amount."""
    bump: int = 0
    """The minimum amount by which to raise the revision, from the operator's `--bump-revision`."""
    found: int = 0
    """The highest revision of an earlier cluster that was found on this host. A revision that is derived from the clock
    starts above it."""
    found_in: str = ""
    has_long_revisions: bool = False
    """Whether the operator has passed `--long-revisions`, to derive the revision from the clock as release 0.6 did.
    That gives revisions of more than 14 digits."""
    skipped: int = 0
    """How many times the cluster may have been recovered from quorum loss since the backup was made. Each recovery
    raises the cluster id and the revision. So the new cluster id, and a revision that is raised by a fixed amount, are
    chosen above any that those recoveries could have produced."""
    requires_keys: bool | None = None
    """Whether the new cluster accepts only certificates with registered keys (S52). None keeps the old data's
    setting."""
    keeps_others: bool = True
    """Whether a recovery keeps the other members in the list, so that they can join with empty data directories."""
    counts_own: bool = False
    """Whether the member that is being recovered counts as running in the check whether the old cluster still has a
    quorum. It does if the command itself has stopped that member's node."""

    def revision_after(self, old: int, now_s: float) -> int:
        """Return the first revision of a new cluster that is made from data at revision `old`. Raises `NodeError`."""
        if self.bump and old + self.bump > BUMPED_REVISION_MAX:
            raise NodeError(
                f"--bump-revision={self.bump} would raise the revision above the maximum of {BUMPED_REVISION_MAX}: "
                "use a smaller value"
            )
        jump = (1 + self.skipped) * JUMP
        chosen = first_revision(self._highest(old), now_s, jump) if self.reads_clock else old + jump
        return max(chosen, old + self.bump)

    def revision_warnings(self, old: int, now_s: float) -> Iterator[str]:
        """Yield warnings that fencing tokens may decrease, now or at the next restore.

        Deriving the revision from the clock normally prevents that, but not with a wrong clock, a large
        `--bump-revision`, or very long revisions.
        """
        if not self.reads_clock:
            return
        highest = self._highest(old)
        scale = scale_of(highest)
        floor = scale.floor(now_s)
        source = self.found_in if self.found > old else "the data"
        if self.revision_after(old, now_s) >= LONG_REVISION_MIN:
            why = f", like the revision of {source}" if max(old, self.found) >= LONG_REVISION_MIN else ""
            yield (
                f"The revision has more than 14 digits{why}. Lua clients round such numbers. If you later restore or "
                "recover from data with shorter revisions, pass --long-revisions, or fencing tokens can decrease."
            )
        if floor <= highest:
            yield (
                "Warning: the new revision could not be derived from this host's clock, because the clock is wrong, "
                f"or is behind the time that the revision of {source} implies. Fencing tokens may be lower than those "
                "of another restore or recovery. Check the clock."
            )
        elif (ahead := old + self.bump - floor) > 0:
            yield (
                "Warning: a restore derives the new revision from the clock, and --bump-revision puts it "
                f"{ahead / scale.per_s:.0f} s ahead of the clock. Another restore within that time can lower fencing "
                "tokens, unless it bumps the revision further."
            )

    def _highest(self, old: int) -> int:
        return max(old, self.found, LONG_REVISION_MIN if self.has_long_revisions else 0)

    def access_warnings(self, contents: Contents, config: ServeConfig) -> Iterator[str]:
        """Yield warnings about ways in which the restored cluster will admit more clients than the operator may expect.

        They come from differences between the backup's access rules and the settings in `config`.
        """
        if contents.requires_keys and self.requires_keys is False:
            yield (
                "Warning: the backup's cluster accepted only registered certificates. The restored node's certificates "
                "are not from 'coord init', so the new cluster accepts any certificate that its CA has signed."
            )
        if config.host_files is not None and not contents.requires_keys:
            yield (
                "Warning: the backup's cluster accepted any certificate that its CA had signed, and so does the "
                "restored one. To accept only registered certificates, run 'coord cert require'."
            )
        if config.client_cert_optional and not contents.auth.is_enabled:
            yield (
                "Warning: authentication is off in the backup. Until you run 'coord auth enable', clients must present "
                "certificates."
            )


BY_HAND: Final = Policy()
"""The policy of `coord snapshot restore`, and of `coord recover` when it is given a data directory."""
INIT_FROM: Final = Policy(requires_keys=True, skipped=3)
"""The policy of `coord init --from`, which sets up a new cluster from a backup."""
RECOVER_HOST: Final = Policy(keeps_others=False, counts_own=True)
"""The policy of `coord recover` on a host that `coord init` set up. It drops the other members, because the lost hosts
have the CA's key, with which they could pose as a member that was kept (S52)."""
IN_POD: Final = Policy(requires_keys=False)
"""The policy of the Helm chart's value `restore`. It cannot require registered keys, because a pod gets a new key at
each start."""
ETCD_RUNBOOK: Final = Policy(reads_clock=False, keeps_others=False)
"""The policy of `coord etcd` on a restored directory, or with `--force-new-cluster`. It does not read the clock,
because members that are restored separately must all reach the same revision."""


def restore_policy(config: ServeConfig, bump: int) -> Policy:
    """Return the policy of `coord snapshot restore` for a node with these settings."""
    # S52: stop requiring registered keys only if the settings name certificates that are not from `coord init`.
    # Settings that name none do not show which certificates the node will have, so they keep the backup's rule.
    has_own_certificates = config.host_files is None and (config.peer_cert_file or config.cert_file)
    return evolve(BY_HAND, bump=bump, requires_keys=False if has_own_certificates else None)
