"""What `coord import` adds to a mirror, to copy from a running etcd.

If the import is killed, the target has either no imported keys, or the keys of one consistent revision of the source.

Changes that are too large for a transaction are written as a `Batch`, whose last write is the new checkpoint. A batch
cannot be guarded by a compare. So its lease is first recorded in the checkpoint, and an import that takes over waits
for that batch or cancels it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from attrs import evolve, frozen

from coord.client.core.retry import is_outage
from coord.client.sync.client import BlockingClient
from coord.client.work_keys.catalog import Catalog
from coord.copying.importer.batch import Batch, ImportUnfinished, batch
from coord.copying.mirror.changes import Change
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


@frozen
class AtomicImport:
    """Makes a mirror into a coord cluster apply each set of changes atomically. `client` is connected to the target."""

    client: BlockingClient
    notify: Callable[[str], None]
    """A callback that shows advice to the operator."""
    spared_until: Callable[[int], Catalog]
    """Given a revision of the target cluster, returns the coord work queues and scheduled jobs that existed there at
    that revision. The import must not change their keys."""

    def begin(self, mirror: Mirror, checkpoint: Checkpoint, revision: int) -> None:
        """Set `mirror` up for the import, and call its `begin` with the other arguments.

        First find the work queues and scheduled jobs that the target had before the import began, because the import
        must not change their keys. `revision` is the checkpoint key's mod revision, or 0 if there is none yet.
        """
        began_at = checkpoint.began_at if revision else mirror.target.revision(mirror.mapping.target)
        with batch_errors():
            mirror.spared = self.spared_until(began_at)
        mirror.write_atomically = partial(self._write, mirror)
        mirror.begin(evolve(checkpoint, began_at=began_at) if mirror.spared.markers else checkpoint, revision)

    @contextmanager
    def batch(self, mirror: Mirror) -> Iterator[Batch]:
        """Yield a `Batch`, whose changes are applied all or nothing when the `with` block ends.

        The block must put or delete the mirror's checkpoint key. Raises `CheckpointConflict`.
        """
        try:
            with batch_errors(), batch(self.client, replaces_leased=True) as changes:
                mirror.write((), evolve(mirror.checkpoint, batch=changes.lease()))
                yield changes
        except Compacted:
            self.notify(
                "The source has compacted the revision that was being copied, so the copy starts again. If that keeps "
                f"happening, stop this import, {_BY_PARTS}."
            )
            raise

    def _write(self, mirror: Mirror, groups: Iterable[list[Change]], revision: int) -> None:
        count = 0
        with self.batch(mirror) as stored:
            for group in groups:
                for change in group:
                    if change.value is None:
                        stored.delete(change.key)
                    else:
                        stored.put((change.key, change.value, 0))
                count += len(group)
                mirror.on_progress("")
            stored.put((mirror.mapping.checkpoint_key, mirror.dated(mirror.checkpoint.at(revision)).to_value(), 0))
        mirror.written += count
        mirror.resume()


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
