"""Records the author of each revision as its entry is applied. A worker thread saves and searches the records.

The main loop only appends to a page in memory, and never waits for the worker. So a disk that is slow, full, frozen or
damaged can lose records, but never delays a write (S54).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain
from typing import Final

from attrs import define, field

from coord import errors
from coord.limits import AUTHOR_SEARCHES_MAX, AUTHORS_UNSAVED_PAGES_MAX
from coord.mvcc.apply_result import ApplyResult, PutRun
from coord.mvcc.auth.store import SYSTEM
from coord.node.authors.file import AuthorFile, Boot, Head, PageCopy
from coord.node.authors.page import Page, find
from coord.node.core.context import Part
from coord.protocol.authors import CLUSTER, EXPIRY, IMPORT, REVOKE, WRITE, Author, Writer
from coord.protocol.entries import Frame
from coord.protocol.ops import EntryKind, Op
from coord.protocol.write_batches import writes_of

_KINDS: Final[Mapping[int, str]] = {EntryKind.EXPIRY: EXPIRY, EntryKind.IMPORT_STEP: IMPORT, EntryKind.NOOP: CLUSTER}
"""The author to record for each kind of entry that changes keys without a client. Every member records these."""
_OF_CLUSTER: Final = (CLUSTER, "", "", "")
_HEADS_COMPARED: Final = 256
_HUNG_S: Final = 1.0
_STOP_WAIT_S: Final = 1.0

type Found = Callable[[dict[int, Author], BaseException | None], None]


@define(eq=False, repr=False)
class Recorder(Part):
    """Records authors in memory pages, and keeps each page until it is saved. Only the worker touches the file."""

    _file: AuthorFile = field(init=False)
    _page: Page = field(init=False)
    _pages: deque[Page] = field(factory=lambda: deque(maxlen=AUTHORS_UNSAVED_PAGES_MAX))
    """The pages of author records that are not completely written to the file yet. The last is `_page`, which is being
    filled. If the disk accepts no writes, the oldest pages are dropped."""
    _page_count: int = 0
    _start_revision: int = field(init=False)
    _boot: Boot | None = None
    """Identifies this run of the process, and the earlier run whose data it continues. It is None until the authors
    file has been read, because the file determines that earlier run."""
    _saved_revision: int = 0
    _is_saving: bool = False
    _searches: int = 0

    def __attrs_post_init__(self) -> None:
        self._file = AuthorFile(self.env.disk, self.env.authors)
        self._start_revision = self.machine.revision
        self._begin_page(self._start_revision)
        self.schedule.start.add(self.save)
        self.schedule.second.add(self.save)

    def record(
        self, applied: ApplyResult, before: int, frames: Sequence[Frame], writers: Sequence[tuple[Writer, int]]
    ) -> None:
        """Record the authors of the revisions above `before`, which the entry that was just applied has created.

        If this member received the entry's writes, `writers` has the client and the number of writes for each frame.
        """
        last = self.machine.revision
        second = self.machine.times.newest_second(last)
        if not writers:
            if kind := _KINDS.get(applied.kind):
                self._add(before, last, second, (kind, "", applied.importer, ""))
        elif len(writers) == 1 and not applied.leases_revoked:
            self._add(before, last, second, (WRITE, *writers[0][0]))
        elif len(applied.outcomes) == 1 and type(applied.outcomes[0]) is PutRun:
            for writer, count in writers:
                self._add(before, before + count, second, (WRITE, *writer))
                before += count
        else:
            for revision, author in _answered_at(applied, frames, writers):
                # Refused writes, writes that change nothing, and the recorded answer to a retry (S18) also carry a
                # revision, but an earlier write created it. So record an author only if the revision has increased.
                if revision > before:
                    self._add(before, revision, second, author)
                    before = revision

    def _add(self, before: int, last: int, second: int, author: Author) -> None:
        if author[2] == SYSTEM.name:
            author = _OF_CLUSTER
        if not self._page.add(before, last, second, author):
            self._set_tip(self._page.last)
            self._page.close()
            # When the revision is raised artificially (S55), it can jump further than one page can span. No key was
            # written in the gap, so the new page starts close to `last`.
            self._begin_page(max(before, last - (1 << 16)))
            self._page.add(before, last, second, author)

    def _begin_page(self, base: int) -> None:
        self._page = Page(base)
        self._pages.append(self._page)
        self._page_count += 1

    def _set_tip(self, revision: int) -> None:
        self._page.tip = revision
        self._page.tip_ms = self.machine.times.time_ms(revision)

    def _copies(self) -> list[PageCopy]:
        first = self._page_count - len(self._pages)
        return [
            PageCopy(count, page.base, page.tip, page.tip_ms, bytes(page.data))
            for count, page in enumerate(self._pages, first)
        ]

    def save(self) -> None:
        """Start saving new records on the worker thread, unless the previous save is still running."""
        if self._is_saving or self.machine.revision == self._saved_revision:
            return
        self._is_saving = True
        if self._boot is None:
            heads: list[Head] = []
            self.env.author_worker.submit(lambda: heads.extend(self._file.load()), partial(self._on_loaded, heads))
            return
        # Stamp the current page with the newest revision, so that a restart can match the page with the store. While a
        # snapshot is being loaded, the state machine's revision can be lower than the page's last one, so take the
        # higher.
        self._set_tip(max(self.machine.revision, self._page.last))
        copies = self._copies()
        self.env.author_worker.submit(partial(self._file.save, self._boot, copies), partial(self._on_saved, copies[-1]))

    def _on_loaded(self, heads: list[Head], error: BaseException | None) -> None:
        if self._has_succeeded(error):
            self._boot = Boot(self.options.nonce, *self._parent_among(heads))
            self.save()

    def _parent_among(self, heads: list[Head]) -> tuple[int, int]:
        """Return the nonce of the earlier process start (boot) whose history the store continues, and a revision.

        The authors that this boot recorded are valid up to that revision. Usually the data directory names the previous
        boot. But that process may have written no page to the authors file, because it ran an older release, had
        recording turned off, or failed to start. The data may have been rolled back meanwhile, and the same revision
        numbers used again. In that case a page is trusted only if the store has the same timestamp as the page for the
        revision at which the page was saved (`tip`).
        """
        previous = self.env.directory.previous_nonce
        if any(head.nonce == previous for head in heads):
            return previous, self._start_revision
        for head in heads[:_HEADS_COMPARED]:
            if head.tip_ms and head.tip_ms == self.machine.times.time_ms(head.tip):
                return head.nonce, head.tip
        return 0, 0

    def _on_saved(self, newest: PageCopy, error: BaseException | None) -> None:
        if self._has_succeeded(error):
            self._saved_revision = newest.tip
            while len(self._pages) > self._page_count - newest.count_before:
                self._pages.popleft()

    def _has_succeeded(self, error: BaseException | None) -> bool:
        self._is_saving = False
        if error is not None:
            self.log("authors.file.failed", error=str(error))
        return error is None

    async def stop(self) -> None:
        """Write the unsaved authors of revisions to the file at shutdown. Give up if the disk is too slow."""
        deadline = self.clock() + _STOP_WAIT_S
        # Save twice, because the first attempt may only wait for a save that started before the last entries were
        # applied.
        for _ in range(2):
            self.save()
            while self._is_saving and self.clock() < deadline:
                await self.loop.poll()

    def search(self, seconds: Mapping[int, int], done: Found) -> None:
        """Look up the authors of revisions on the worker, then call `done`. Raises `ApiError` if the worker is busy.

        `seconds` maps each revision to its Unix second in the querying member's store, or to 0 if that is unknown. A
        record with a different second is ignored: it is from a rolled-back history that used the same revision number.
        """
        if self.env.author_worker.busy_for_s > _HUNG_S:
            raise errors.Unavailable("its disk is not responding")
        if self._searches >= AUTHOR_SEARCHES_MAX:
            raise errors.Unavailable("it is busy with other lookups of who made a write")
        found: dict[int, Author] = {}
        boot = self._boot
        copies = self._copies()

        def job() -> None:
            revisions = sorted(seconds)
            in_memory = chain.from_iterable(find(page.data, page.base, revisions) for page in copies)
            for revision, second, author in chain(self._file.search(boot, revisions) if boot else (), in_memory):
                if not second or seconds[revision] in (0, second):
                    found[revision] = author

        def on_done(error: BaseException | None) -> None:
            self._searches -= 1
            done(found, error)

        self._searches += 1
        self.env.author_worker.submit(job, on_done)


def _answered_at(
    applied: ApplyResult, frames: Sequence[Frame], writers: Sequence[tuple[Writer, int]]
) -> Iterator[tuple[int, Author]]:
    """Yield `(revision, author)` for each frame (one client's batch of writes) of an applied log entry.

    The revision is the highest among the answers to the frame's writes. If the entry revokes a lease, yield a pair for
    each write instead, so that revokes can be labelled as such.
    """
    answers = applied.answers
    end = 0
    for frame, (writer, count) in zip(frames, writers, strict=True):
        own = answers[end : end + count]
        end += count
        if applied.leases_revoked:
            for write, (revision, _, _) in zip(writes_of(frame.decoded), own, strict=False):
                yield revision, (REVOKE if write[1] == Op.LEASE_REVOKE else WRITE, *writer)
        else:
            yield max(own)[0], (WRITE, *writer)
