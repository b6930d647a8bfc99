"""The mirror of `coord import`. A kill leaves the target with no keys, or with those of one moment of the source.

What is too large for a transaction is a `Batch`, which ends with the new mark. No comparison can guard a batch. So the
mark names it first, and whoever takes over settles it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice
from typing import Final

from attrs import define, evolve, field

from coord import errors
from coord.client.sync.client import BlockingClient
from coord.errors import (
    ClientExpired,
    Compacted,
    ConnectionFailed,
    DeadlineExceeded,
    FailedPrecondition,
    NotFound,
    ResourceExhausted,
    SessionLost,
    Unavailable,
)
from coord.tools.importer.batch import Batch, Unfinished, batch
from coord.tools.mirror.changes import Backlog, Change, Step
from coord.tools.mirror.cluster import PASSING, Trouble
from coord.tools.mirror.engine import Mirror

_BY_PARTS: Final = "'coord mirror' copies part by part, and this import then goes on from there"


@define(eq=False)
class WholeMirror(Mirror):
    """A mirror to coord. `client` is connected to the target."""

    client: BlockingClient = field(kw_only=True)
    notify: Callable[[str], None] = field(kw_only=True)
    """Gets advice for the operator."""

    @contextmanager
    def batch(self) -> Iterator[Batch]:
        """Collect changes, and make all or none. The block has to put or delete the mark. Raises `Overtaken`."""
        try:
            with troubles(), batch(self.client) as changes:
                self.write((), evolve(self.mark, batch=changes.lease()))
                yield changes
        except Compacted:
            self.notify(
                f"The source has compacted the moment that was being copied. If that happens again: {_BY_PARTS}."
            )
            raise

    def _write_all(self, changes: Iterable[Change], revision: int) -> None:
        groups = self.room.fill(changes)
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
                self.told("")
            stored.put((self.route.mark, self._dated(self.mark.at(revision)).to_value(), 0))
        self.written += count
        self.resume()

    def _add(self, step: Step, backlog: Backlog) -> None:
        if self.room.fitting(step.changes) == len(step.changes):
            backlog.add(step)
            return
        self._drain(backlog)
        self._write_all(step.changes, step.revision)
        self.lag.reached(step.revision)


@contextmanager
def troubles() -> Iterator[None]:
    """Turn the failures of a batch into `Trouble`, and say which may pass."""
    try:
        yield
    except Unfinished as error:
        raise Trouble(error.text, error.hint, is_passing=True) from error
    except (Unavailable, DeadlineExceeded, ConnectionFailed, SessionLost, ClientExpired, NotFound) as error:
        # The last three come if the target was away for longer than the lease of a batch.
        raise Trouble(f"the target has not taken the changes: {error}", is_passing=True) from error
    except FailedPrecondition as error:
        is_passing = error.text.endswith(errors.IMPORT_AGAIN)
        raise Trouble(f"the target refuses: {error.text}", is_passing=is_passing) from error
    except ResourceExhausted as error:
        hint = f"if they are too many: {_BY_PARTS}"
        raise Trouble(f"the target refuses: {error.text}", hint, is_passing=error.text in PASSING) from error
