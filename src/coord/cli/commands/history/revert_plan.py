"""Plans a revert: finds the keys that differ from the target revision, and checks if later writes spoil the plan."""

from __future__ import annotations

from typing import Final

from attrs import define, evolve, field

from coord.cli.commands.history.revisions import diff_pages, revision_errors
from coord.cli.stdio import show_message
from coord.client.admin.history import KeyChange
from coord.client.sync.client import BlockingClient
from coord.client.work_keys.catalog import Catalog, Entry
from coord.command_base.errors import CommandError
from coord.errors import Compacted
from coord.limits import MAX_REQUEST_BYTES_MAX, REVERT_KEYS_MAX
from coord.protocol.locks import is_named_after
from coord.text.quoting import quote
from coord.types import KeyValue, LeaseId

_NEWER_KEYS_READ: Final = 1000


@define
class Plan:
    """The changes that would take the keys from their state at revision `seen` back to revision `target`.

    Keys with a lease are skipped and listed in `leased`. The keys of the queues and jobs in `spared` are skipped too,
    and those queues and jobs are listed in `left_alone`.
    """

    prefix: bytes
    target: int
    spared: Catalog
    is_one_key: bool = False
    seen: int = 0
    changes: dict[bytes, KeyChange] = field(factory=dict)
    leased: dict[bytes, KeyChange] = field(factory=dict)
    left_alone: set[Entry] = field(factory=set)

    def add(self, change: KeyChange, *, with_leases: bool = False) -> None:
        """Add the change that reverts one key, or record that a lease, queue or job makes it skip the key."""
        self.leased.pop(change.key, None)
        if _content(change.before) == _content(change.after):
            return
        if owner := self.spared.owner_of(change.key):
            self.left_alone.add(owner)
        else:
            is_leased = any(pair and pair.lease for pair in (change.before, change.after))
            is_left = is_of_lock(change) if with_leases else is_leased
            (self.leased if is_left else self.changes)[change.key] = change

    def advance(self, client: BlockingClient, revision: int = 0) -> bytes | None:
        """Check whether this revert plan is still valid after the writes up to `revision` (0 for the newest).

        Returns the first key whose write invalidates the plan, or None if there is none. `seen`, the revision up to
        which the plan has been checked, moves forward. A plan for a single key only compares that key's current value
        and lease.
        """
        if self.is_one_key:
            is_same = _content(client.get(self.prefix)) == _content(self.changes[self.prefix].before)
            return None if is_same else self.prefix
        for page in diff_pages(client, self.prefix, self.seen, revision):
            for later in page.changes:
                if later.key not in self.changes:
                    then = self.leased[later.key].after if later.key in self.leased else later.before
                    self.add(KeyChange(later.key, later.after, then))
                if later.key in self.changes:
                    return later.key
            self.seen = page.to_revision
        return None


def is_of_lock(change: KeyChange) -> bool:
    """Return True if the key is or was a client's entry in the queue of a lock or election.

    A revert must leave such a key alone, because only its owner may create or delete it (S56).
    """
    return any(pair and is_named_after(pair.key, pair.lease) for pair in (change.before, change.after))


def make_plan(client: BlockingClient, prefix: bytes, target: int, spared: Catalog, *, is_one_key: bool) -> Plan:
    """Plan how to revert the keys below `prefix` to revision `target`. Raises `CommandError`.

    With `is_one_key`, `prefix` is a single key, which is reverted even if it has a lease, unless it belongs to a lock.
    """
    plan = Plan(prefix, target, spared, is_one_key)
    with revision_errors(target):
        try:
            then = _pair_at(client, prefix or b"\0", target)
        except Compacted as error:
            return _before_compaction(client, plan, error.compact_revision)
    return _of_key(client, plan, then) if is_one_key else _of_prefix(client, plan)


def too_large() -> CommandError:
    """Return the error for a plan that does not fit into one write."""
    return CommandError(
        f"nothing was changed: the revert is too large for one transaction, which is limited to {REVERT_KEYS_MAX} "
        "keys and to the nodes' --max-request-bytes",
        hint="split the revert: run it for longer prefixes, one at a time",
    )


def _of_prefix(client: BlockingClient, plan: Plan) -> Plan:
    size_bytes = 0
    for page in diff_pages(client, plan.prefix, plan.target):
        plan.seen = page.to_revision
        for change in page.changes:
            plan.add(KeyChange(change.key, change.after, change.before))
            if change.key in plan.changes:
                size_bytes += len(change.key) + (len(change.before.value) if change.before else 0)
        if len(plan.changes) > REVERT_KEYS_MAX or size_bytes > MAX_REQUEST_BYTES_MAX:
            raise too_large()
    return plan


def _of_key(client: BlockingClient, plan: Plan, then: KeyValue | None) -> Plan:
    key = plan.prefix
    with_leases = plan.is_one_key
    change = KeyChange(key, client.get(key), then)
    if (
        with_leases
        and not is_of_lock(change)
        and then
        and then.lease
        and client.lease_time_to_live(then.lease).ttl_s < 0
    ):
        show_message(
            "Warning: the lease that the key had at that revision has expired or was revoked. The key is reverted "
            "without a lease, so it will exist until it is deleted"
        )
        change = KeyChange(key, change.before, then._replace(lease=LeaseId(0)))
    plan.is_one_key = True
    plan.add(change, with_leases=with_leases)
    return plan


def _before_compaction(client: BlockingClient, plan: Plan, oldest: int) -> Plan:
    """Make a plan although the target revision is compacted, if what is left allows it. Raises `CommandError`.

    Compaction keeps the latest version of each key, however old, so a key that was not changed between the target and
    the `oldest` remaining revision can still be reverted. Keys that were deleted in between leave no trace.
    """
    prefix = plan.prefix
    target = plan.target
    is_one_key = plan.is_one_key
    compacted = f"the history at revision {target} has been compacted"
    if prefix and (then := _pair_at(client, prefix, oldest)) and then.mod_revision <= target:
        if not is_one_key:
            show_message(
                f"Only the key {quote(prefix)} is reverted, not other keys with that prefix, because {compacted}."
            )
        return _of_key(client, plan, then)
    if not is_one_key:
        kept = client.range_response(
            prefix, prefix=True, revision=oldest, min_mod_revision=target, limit=_NEWER_KEYS_READ
        )
        is_last_put = not kept.more and {pair.mod_revision for pair in kept.kvs if not pair.lease} == {target}
        if is_last_put and (plan := _of_prefix(client, evolve(plan, target=oldest))).changes:
            show_message(
                f"Warning: {compacted}, so revision {oldest} is used instead. It has the same values, but keys that "
                "were deleted between the two revisions cannot be restored"
            )
            return plan
    hint = (
        f"the history begins at revision {oldest}. To revert to an older version that 'coord history' still lists, "
        "specify the whole key instead of a prefix"
    )
    raise CommandError(compacted, hint=hint)


def _pair_at(client: BlockingClient, key: bytes, revision: int) -> KeyValue | None:
    return next(iter(client.range_response(key, revision=revision).kvs), None)


def _content(pair: KeyValue | None) -> tuple[bytes, int] | None:
    return None if pair is None else (pair.value, pair.lease)
