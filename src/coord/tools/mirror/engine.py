"""Copies keys from one cluster to another, and then each change."""

from __future__ import annotations

import time
from base64 import b64decode
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, Final

from attrs import define, evolve, field

from coord.errors import Compacted, ResourceExhausted
from coord.tools.errors import CommandError
from coord.tools.mirror.changes import Backlog, Change, Gathering, Room, Step, differences
from coord.tools.mirror.checkpoint import Lag, Mark
from coord.tools.mirror.cluster import Cluster, Json, Stream, Trouble, text
from coord.tools.mirror.key_filter import Route, is_skipped

TICK_S: Final = 1.0
"""How often the source is asked for its revision. If its watch says nothing for so long, nothing has changed."""
PAUSE_S: Final = 1.0
"""After a failure. The clusters' own clients cover short ones."""


class Overtaken(Exception):
    """The mark has changed: by a write whose answer was lost, or by another mirror."""


@define(eq=False)
class Mirror:
    """One mirror. `told` is called about once a second, and after each failure with its text."""

    source: Cluster
    target: Cluster
    route: Route
    room: Room
    settle: Callable[[int], None]
    """Decides the batch of an import in the target: see `cli.batch.settle`."""
    owner: str
    told: Callable[[str], None]
    lag: Lag = field(init=False)
    written: int = 0
    """How many changes this process has written."""
    keys: int = 0
    """How many keys the source had when whole ranges were compared last."""
    mark: Mark = field(init=False)
    _mark_revision: int = 0
    """The revision of the target that has written the mark."""

    def begin(self, mark: Mark, revision: int) -> None:
        """Take over from whoever has written the present mark at `revision`, which is 0 if there is none."""
        self.mark, self._mark_revision = evolve(mark, owner=self.owner), revision
        behind_s = max(time.time() - mark.equal_at_s, 0) if mark.equal_at_s else 0
        self.lag = Lag(time.monotonic() - behind_s, mark.revision)
        try:
            self.write((), self.mark)
        except Overtaken:
            self.resume()
        if self.mark.batch:
            self.resume()

    def run(self) -> None:
        """Mirror until another one takes over. Raises `CommandError` then, and if a cluster refuses something."""
        is_sure = True
        while True:
            try:
                if not is_sure:
                    self.resume()
                is_sure = True
                self._go_on()
            except Overtaken:
                is_sure = False
            except Trouble as trouble:
                if not trouble.is_passing:
                    raise
                is_sure = False
                self.told(trouble.text)
                time.sleep(PAUSE_S)

    def resume(self) -> None:
        """Read from the target how far it is. Raises `CommandError` if another mirror has taken over."""
        self._read_mark()
        if self.mark.batch:
            self.settle(self.mark.batch)
            self._read_mark()
            self.mark = evolve(self.mark, batch=0)

    def _read_mark(self) -> None:
        found = self.target.get(self.route.mark)
        if found is None or (mark := Mark.from_value(found[0])).owner != self.owner:
            raise CommandError("another mirror writes these keys now, so this one has ended")
        self.mark, self._mark_revision = mark, found[1]

    def _go_on(self) -> None:
        if not self.mark.revision:
            self.compare()
        try:
            with self.source.watch(self.route.source, self.mark.since) as stream:
                self._follow(stream)
        except Compacted:
            # Deletes are lost, so that only the keys themselves can tell.
            self.mark = self.mark.at(0)

    # ---- whole ranges

    def compare(self) -> int:
        """Make the target as the source is now. Return the number of changes."""
        while True:
            revision = self.source.revision(self.route.source)
            self.lag.saw(revision, time.monotonic())
            before, self.keys = self.written, 0
            try:
                self._write_all(differences(self._wanted(revision), self._present()), revision)
            except Compacted:
                continue
            self.lag.reached(revision)
            return self.written - before

    def _write_all(self, changes: Iterable[Change], revision: int) -> None:
        """Write any number of changes, after which the target is as the source was at `revision`."""
        last: Sequence[Change] = ()
        for group in self.room.fill(changes):
            if last:
                self._write(last, self.mark.at(0))
                self.told("")
            last = group
        self._write(last, self.mark.at(revision))

    def _wanted(self, revision: int) -> Iterator[tuple[bytes, bytes]]:
        for key, value, _ in self.source.pairs(self.route.source, revision):
            if not is_skipped(key):
                self.keys += 1
                yield self.route.key(key), value

    def _present(self) -> Iterator[tuple[bytes, bytes | None]]:
        # Not at one revision, which could be compacted: nobody else writes here.
        for key, value, lease in self.target.pairs(self.route.target):
            if not is_skipped(key):
                # An old lease would take the copy away when it ends. So such a key is written again.
                yield key, None if lease else value

    # ---- one change after the other

    def _follow(self, stream: Stream) -> None:
        """Write what the watch tells. Return if its node no longer answers, but another one does."""
        gathering, backlog = Gathering(), Backlog(self.room)
        asked_at_s, is_doubtful = 0.0, self.source.may_omit_deletes()
        whole = self.mark.since - 1
        while stream.endpoint == self.source.endpoint:
            message = stream.next(TICK_S)
            if is_doubtful and not (message and message.get("created")):
                # Such an etcd omits the deletes of a revision that it compacts before the watch has it, and does not
                # say so. Nothing is omitted while the last revision that the target has whole can still be read.
                self.source.revision(self.route.source, kept=whole)
            if message is None:
                self.lag.reached(max(self.lag.newest, self.mark.revision))
            else:
                self._take(message, gathering, backlog)
            whole = max(whole, self.lag.newest if message is None else 0, self.mark.since - 1)
            if (now_s := time.monotonic()) - asked_at_s >= TICK_S:
                asked_at_s = now_s
                self.lag.saw(self.source.revision(self.route.source), now_s)
                if (found := self.target.get(self.route.mark)) is None or found[1] != self._mark_revision:
                    raise Overtaken
                self.told("")

    def _take(self, message: Json, gathering: Gathering, backlog: Backlog) -> None:
        events = message.get("events", ())
        for step in gathering.take(self._changes(events), is_part=message.get("fragment", False)):
            is_begun = step.revision == self.mark.revision
            self._add(step.after(self.mark.part) if is_begun else step, backlog)
        self._drain(backlog)
        revision = int(message["header"]["revision"])
        if not events and not message.get("created") and revision > self.mark.revision:
            # Without this, a compaction could overtake the mark of keys that seldom change.
            self.write((), self.mark.at(revision))

    def _add(self, step: Step, backlog: Backlog) -> None:
        backlog.add(step)

    def _drain(self, backlog: Backlog) -> None:
        for batch in backlog.batches():
            self._write(batch.changes, self.mark.at(batch.revision, batch.part))
            self.lag.reached(batch.revision - bool(batch.part))

    def _changes(self, events: Iterable[Any]) -> Iterator[tuple[int, Change]]:
        for event in events:
            pair = event["kv"]
            if not is_skipped(key := b64decode(pair["key"])):
                value = None if event.get("type") == "DELETE" else b64decode(pair.get("value", ""))
                yield int(pair["mod_revision"]), Change(self.route.key(key), value)

    # ---- writes

    def _write(self, changes: Sequence[Change], mark: Mark) -> None:
        self.write([_operation(change) for change in changes], mark)
        self.written += len(changes)

    def write(self, operations: Sequence[Json], mark: Mark) -> None:
        """Run operations and write the mark in one transaction."""
        mark = self._dated(mark)
        put = {"key": text(self.route.mark), "value": text(mark.to_value())}
        self._mark_revision = self._guarded([*operations, {"request_put": put}])
        self.mark = mark

    def _dated(self, mark: Mark) -> Mark:
        return evolve(mark, equal_at_s=int(time.time() - self.lag.seconds(time.monotonic())))

    def forget(self) -> None:
        """Delete the mark: from now on, this is no mirror."""
        try:
            self._guarded([{"request_delete_range": {"key": text(self.route.mark)}}])
        except Overtaken:
            # If it is gone, only the answer was lost.
            if self.target.get(self.route.mark) is not None:
                raise

    def _guarded(self, operations: Sequence[Json]) -> int:
        """Run operations if nobody else has written the mark. Return their revision."""
        key = text(self.route.mark)
        guard = {"target": "MOD", "result": "EQUAL", "key": key, "mod_revision": str(self._mark_revision)}
        try:
            answer = self.target.ask("kv/txn", {"compare": [guard], "success": operations})
        except ResourceExhausted as error:
            hint = "the nodes of the target need a larger --max-request-bytes"
            raise Trouble(f"the target refuses: {error.text}", hint) from error
        if not answer.get("succeeded"):
            raise Overtaken
        return int(answer["header"]["revision"])


def _operation(change: Change) -> Json:
    if change.value is None:
        return {"request_delete_range": {"key": text(change.key)}}
    return {"request_put": {"key": text(change.key), "value": text(change.value)}}
