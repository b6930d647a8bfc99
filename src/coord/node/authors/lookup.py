"""Serves the request `authors`: checks the client's permissions, queries all members, and merges their records.

The same records are used to check a client's report that a write of its own was a revert.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from attrs import define

from coord import errors
from coord.errors import DiskError
from coord.mvcc.apply_result import Note
from coord.mvcc.auth.store import SYSTEM
from coord.mvcc.revisions.past import was_written_at
from coord.mvcc.writes.notable import reversion
from coord.node.authors.recorder import Recorder
from coord.node.core.context import Part
from coord.node.core.ports import Sink
from coord.node.core.request import Request
from coord.node.peers.calls import PeerCaller
from coord.node.peers.fan_out import Answer, FanOut
from coord.node.reads.reader import Reader
from coord.protocol.authors import WRITE, Author, check_asked
from coord.protocol.ops import Method

_TIMEOUT_S: Final = 0.8
"""How long to wait for the other members. It is below a second, after which a client also tries another node."""
type _Merge = Callable[[list[int], list[Answer]], object]


@define(eq=False, repr=False)
class AuthorLookup(Part):
    """Handles the requests `authors`, `member-authors` and `revert-report`, which concern who made a write.

    `recorder` is None if this member is configured not to record that.
    """

    recorder: Recorder | None
    reader: Reader
    fan_out: FanOut
    log_report: Callable[[Sink, Note], None]

    def of_cluster(self, request: Request, writes: list[Any], skipped: list[Any] | None = None) -> None:
        """Reply with the client that made each write, as recorded by any member.

        The reader first checks that the user may read the keys of all these writes.
        """
        check_asked(writes)
        self.reader.queue(request, partial(self._ask_members, request, writes, skipped or [], _merge))

    def report_revert(self, request: Request, first: bytes, last: bytes, keys: int, revision: int) -> None:
        """Log a client's transaction as a revert, which its log entry does not show.

        `coord explain` takes the client in that line for the author, so nobody may sign another user's write.
        """

        def check_and_log(asked: list[int], answers: list[Answer]) -> None:
            author = _merge(asked, answers)[0][0]
            if not all(asked) or (author and (author[0], author[2]) != (WRITE, request.sink.login.name)):
                raise errors.FailedPrecondition(f"coord: this user did not write these keys at revision {revision}")
            self.log_report(request.sink, reversion(first, last, keys, revision))

        writes = [[first, [revision]], [last, [revision]]]
        check_asked(writes)
        self.reader.queue(request, partial(self._ask_members, request, writes, [], check_and_log))

    def _ask_members(self, request: Request, writes: list[Any], skipped: list[Any], merge: _Merge) -> None:
        machine = self.machine
        # Ignore revisions that did not write the given key. Otherwise read access to one key would reveal the author of
        # every revision.
        asked = [one if was_written_at(machine, key, one) else 0 for key, revisions in writes for one in revisions]
        revisions = [[one, machine.times.time_ms(one) // 1000] for one in sorted(set(asked) - {0})]
        members = [member for member in self.fan_out.members() if member not in skipped] if revisions else []
        done = partial(self.reader.responder.answer_with, request, partial(merge, asked))
        self.fan_out.ask(SYSTEM, Method.MEMBER_AUTHORS, [revisions], done, timeout_s=_TIMEOUT_S, members=members)

    def of_member(self, request: Request, revisions: list[Any]) -> None:
        """Answer another member's query with the authors that this member has recorded for these revisions."""
        if not isinstance(request.sink, PeerCaller):
            raise errors.PermissionDenied(
                "coord: only cluster members may look up authors by revision alone: use the method 'authors', which "
                "takes keys"
            )
        if self.recorder is None:
            raise errors.FailedPrecondition("it is configured not to record who made each write")
        seconds = {revision: second for revision, second, *_ in revisions}
        # Wait until this member has applied the newest revision in the query. The querying member may have applied it a
        # moment earlier.
        request.min_revision = max(seconds, default=0)
        self.reader.serializable(request, partial(self.recorder.search, seconds, partial(self._on_found, request)))

    def _on_found(self, request: Request, found: dict[int, Author], error: BaseException | None) -> None:
        if error is None:
            self.reader.responder.answer(request, [[revision, list(author)] for revision, author in found.items()])
        else:
            why = (
                "its disk has failed"
                if isinstance(error, DiskError)
                else "it cannot read its record of who made each write"
            )
            self.reader.responder.refuse(request, errors.Unavailable(why))


def _merge(asked: list[int], answers: list[Answer]) -> list[Any]:
    """Return coord.cddl's `authors-result`. If two members disagree about a revision, its author is unknown."""
    authors: dict[int, list[str] | None] = {}
    for answer in answers:
        for revision, author, *_ in answer.result or ():
            authors[revision] = author if authors.get(revision, author) == author else None
    silent = [[answer.member, answer.name, answer.problem] for answer in answers if answer.problem]
    return [[authors.get(revision) for revision in asked], silent]
