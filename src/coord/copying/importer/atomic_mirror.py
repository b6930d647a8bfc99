"""The mirror that `coord import` uses to copy from a running etcd.

If the import is killed, the target has either no imported keys, or the keys of one consistent revision of the source.

Changes that are too large for a transaction are written as a `Batch`, whose last write is the new checkpoint. A batch
cannot be guarded by a compare. So its lease is first recorded in the checkpoint, and an import that takes over waits
for that batch or cancels it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice
from typing import Final

from attrs import define, evolve, field

from coord.client.core.retry import is_outage
from coord.client.sync.client import BlockingClient
from coord.client.work_keys.catalog import Catalog
from coord.copying.importer.batch import Batch, ImportUnfinished, batch
from coord.copying.mirror.changes import Backlog, Change, RevisionChanges
from coord.copying.mirror.checkpoint import Checkpoint
from coord.copying.mirror.engine import Mirror
from coord.copying.mirror.json_client import MirrorError
from coord.errors import (
    ClientExpired,
    Compacted,
    ConnectionFailed,
    DeadlineExceeded,
    FailedPrecondition,
    Kind,
    NotFound,
    OutcomeUnknown,
    ResourceExhausted,
    SessionLost,
    Unavailable,
)

_BY_PARTS: Final = "run 'coord mirror', which copies the keys in small parts, and then repeat this import"


class BatchFailed(MirrorError):
    """The target cluster has not confirmed an atomic set of imported changes, but may still apply it."""


@define(eq=False)
class AtomicMirror(Mirror):
    """A mirror into a coord cluster that applies each set of changes atomically.

    `client` is connected to the target.
    """

    client: BlockingClient = field(kw_only=True)
    notify: Callable[[str], None] = field(kw_only=True)
    """A callback that shows advice to the operator."""
    spared_until: Callable[[int], Catalog] = field(kw_only=True)
    """Given a revision of the target cluster, returns the coord work queues and scheduled jobs that existed there at
    that revision. The import must not change their keys."""
    spared: Catalog = field(init=False, factory=Catalog)

    def begin(self, checkpoint: Checkpoint, revision: int) -> None:
        """Claim the checkpoint, the key in the target cluster that records how far the copy has got.

        First find the work queues and scheduled jobs that the target had before the import began, because the import
        must not change their keys. `revision` is the checkpoint key's mod revision, or 0 if there is none yet.
        """
        began_at = checkpoint.began_at if revision else self.target.revision(self.mapping.target)
        with batch_errors():
            self.spared = self.spared_until(began_at)
        super().begin(evolve(checkpoint, began_at=began_at) if self.spared.markers else checkpoint, revision)

    def _adopt(self, checkpoint: Checkpoint, revision: int) -> None:
        if checkpoint.began_at and not self.spared.markers:
            # Earlier runs of this import skipped the keys of the target's own work queues and scheduled jobs, but this
            # run has none to protect. Reset the recorded position, because only a full comparison of both clusters will
            # find the skipped keys.
            checkpoint = evolve(checkpoint.at(0), began_at=0)
        super()._adopt(checkpoint, revision)

    def skips(self, key: bytes) -> bool:
        """Return True for keys that the mirror ignores, including those of the target's protected queues and jobs."""
        return super().skips(key) or self.spared.owner_of(key) is not None

    @contextmanager
    def batch(self) -> Iterator[Batch]:
        """Yield a `Batch`, whose changes are applied all or nothing when the `with` block ends.

        The block must put or delete the checkpoint key. Raises `CheckpointConflict`.
        """
        try:
            with batch_errors(), batch(self.client, replaces_leased=True) as changes:
                self.write((), evolve(self.checkpoint, batch=changes.lease()))
                yield changes
        except Compacted:
            self.notify(
                "The source has compacted the revision that was being copied, so the copy starts again. If that keeps "
                f"happening, stop this import, {_BY_PARTS}."
            )
            raise

    def _write_all(self, changes: Iterable[Change], revision: int) -> None:
        groups = self.txn_limits.fill(changes)
        first = list(islice(groups, 2))
        if len(first) < 2:
            super()._write_all(chain(*first), revision)
            return
        count = 0
        with self.batch() as stored:
            for group in chain(first, groups):
                for change in group:
                    if change.value is None:
                        stored.delete(change.key)
                    else:
                        stored.put((change.key, change.value, 0))
                count += len(group)
                self.on_progress("")
            stored.put((self.mapping.checkpoint_key, self._dated(self.checkpoint.at(revision)).to_value(), 0))
        self.written += count
        self.resume()

    def _add(self, step: RevisionChanges, backlog: Backlog) -> None:
        if self.txn_limits.fitting(step.changes) == len(step.changes):
            backlog.add(step)
            return
        self._drain(backlog)
        self._write_all(step.changes, step.revision)
        self.lag.reached(step.revision)


@contextmanager
def batch_errors() -> Iterator[None]:
    """Turn the errors of a batch into `MirrorError`, and mark the transient ones."""
    try:
        yield
    except ImportUnfinished as error:
        raise BatchFailed(error.text, error.hint, is_transient=True) from error
    except (
        Unavailable,
        OutcomeUnknown,
        DeadlineExceeded,
        ConnectionFailed,
        SessionLost,
        ClientExpired,
        NotFound,
    ) as error:
        # `SessionLost`, `ClientExpired` and `NotFound` occur if the target was unreachable for longer than the TTL of
        # the batch's lease.
        raise BatchFailed(
            f"the target cluster did not confirm the changes, so they may or may not have been applied: {error}",
            is_transient=True,
        ) from error
    except FailedPrecondition as error:
        is_transient = error.kind is Kind.IMPORT_INTERRUPTED
        raise MirrorError(f"the target cluster refused the changes: {error.text}", is_transient=is_transient) from error
    except ResourceExhausted as error:
        hint = f"if there are too many changes for one import, {_BY_PARTS}"
        raise MirrorError(
            f"the target cluster refused the changes: {error.text}", hint, is_transient=is_outage(error)
        ) from error
