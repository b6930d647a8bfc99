"""The mirror of `coord import`. Whenever it is killed, the target has no keys, or those of one moment of the source.

What is too large for a transaction is a `Batch`, which ends with the new mark. No comparison can guard a batch. So the
mark names it first, and whoever takes over settles it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from itertools import chain, islice

from attrs import define, evolve, field

from coord.cli.batch import Batch, batch, settle
from coord.cli.mirroring.cluster import PASSING, Trouble
from coord.cli.mirroring.engine import Mirror
from coord.cli.mirroring.plan import Backlog, Change, Mark, Step
from coord.client.blocking import BlockingClient
from coord.errors import (
    ClientExpired,
    ConnectionFailed,
    DeadlineExceeded,
    NotFound,
    ResourceExhausted,
    SessionLost,
    Unavailable,
)


@define(eq=False)
class WholeMirror(Mirror):
    """A mirror to coord. `client` is connected to the target."""

    client: BlockingClient = field(kw_only=True)

    def settle(self) -> None:
        """See `Mirror.settle`."""
        if (found := self.target.get(self.route.mark)) and (lease := Mark.from_value(found[0]).batch):
            with _troubles():
                settle(self.client, lease)

    @contextmanager
    def batch(self) -> Iterator[Batch]:
        """Collect changes, and make all or none. The block has to put or delete the mark. Raises `Overtaken`."""
        with _troubles(), batch(self.client) as changes:
            self.write((), evolve(self.mark, batch=changes.lease()))
            yield changes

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
def _troubles() -> Iterator[None]:
    try:
        yield
    except (Unavailable, DeadlineExceeded, ConnectionFailed, SessionLost, ClientExpired, NotFound) as error:
        # The last three come if the target was away for longer than the lease of a batch.
        raise Trouble(f"the target has not taken the changes: {error}", is_passing=True) from error
    except ResourceExhausted as error:
        hint = "if they are too many: 'coord mirror' copies any amount, and this import then goes on from there"
        raise Trouble(f"the target refuses: {error.text}", hint, is_passing=error.text in PASSING) from error
