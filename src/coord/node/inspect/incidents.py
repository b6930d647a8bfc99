"""Answers `incidents`: fetches new log events from all members, and runs the rules of `coord explain` on them.

No work is done unless somebody asks. Concurrent requests share one search through the events. The events are fetched
with the node's own privileges rather than the user's, because the search is shared. Each user is then shown only the
part that they may see.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import partial
from math import ceil, inf
from typing import Any, Final

import orjson
from attrs import define, field

from coord import errors
from coord.codec import array_head, encode
from coord.errors import ApiError
from coord.explain import user_incidents
from coord.explain.counted_lines import is_about_counted_lines
from coord.explain.explainer import Explainer
from coord.explain.incident import Incident
from coord.explain.logs import Logs
from coord.explain.present import Present
from coord.explain.questions import SUBJECTS, Question
from coord.limits import INCIDENT_EVENTS_BYTES_MAX, INCIDENT_REQUESTS_MAX, INCIDENTS_MAX, SAVED_PROCESSES_MAX
from coord.mvcc.auth.store import SYSTEM
from coord.mvcc.machine import StateMachine
from coord.mvcc.slicing import SliceBudget, Steps
from coord.node.core.request import Request, Serve
from coord.node.peers.fan_out import Answer, FanOut
from coord.node.reads.reader import Reader
from coord.observe.event_spec import parse_time
from coord.observe.recent import RecentEvents, event_of, source_of
from coord.protocol.intervals import prefix_interval
from coord.protocol.ops import Method
from coord.protocol.requests import Access

FRESH_S: Final = 0.5
"""Fetched events count as fresh for this long, so the members are asked at most once in this interval."""
_PAUSE_PER_WORK: Final = 300
"""After a search through the events, the next one waits this many times as long as the last one took, but at most
`_PAUSE_S_MAX`. Below that cap, this limits searches to 0.3 % of a CPU."""
_PAUSE_S_MAX: Final = 30.0
_HURRY_S: Final = 5.0
"""For this long after a member or the quorum has gone or returned, searches do not pause. That is what an operator
needs to know first, and the events that explain it, such as an election, take some seconds to happen."""
_PAGES_MAX: Final = 16 + SAVED_PROCESSES_MAX
"""The most pages of events to fetch from one member in one go. A page holds lines of only one process, so each saved
earlier process needs an extra page."""
_LINE_WORK: Final = 4
_OF_USERS: Final = re.compile("|".join(user_incidents.EVENTS).encode())
_ONLY_OWN: Final = (
    "You see only your own lost locks and leases, and the quotas and limits that affected you. Users with the role "
    "root see all incidents."
)


@define
class _Events:
    """The log events fetched so far from one member.

    They stay available when that member restarts or stops answering.
    """

    name: str = ""
    boot: int = 1
    seq: int = 0
    kept: RecentEvents = field(factory=lambda: RecentEvents(INCIDENT_EVENTS_BYTES_MAX))
    count: int = 0

    def add(self, name: str, boot: int, lines: list[bytes]) -> None:
        self.name = name
        for line in lines:
            fields = orjson.loads(line)
            self.boot = boot
            self.seq = fields["seq"]
            self.count += 1
            self.kept.add(event_of(fields), self.count, line, source_of(fields))


@define(eq=False)
class Incidents:
    """Caches the log events of all members, and the incidents that the `coord explain` rules have found in them."""

    fan_out: FanOut
    reader: Reader
    machine: StateMachine
    clock: Callable[[], float]
    judge: Callable[[list[Answer]], tuple[str, Present]]
    _present: dict[str, Present] = field(factory=dict)
    _events: dict[int, _Events] = field(factory=dict)
    _silent: dict[int, list[str]] = field(factory=dict)
    _waiting: dict[Request, Serve] = field(factory=dict)
    _awaited: int = 0
    _fetched_at: float = -inf
    _has_news: bool = False
    _has_news_of_users: bool = False
    _search: Steps[None] | None = None
    _search_s: float = 0.0
    _next_search_at: float = -inf
    _hurry_until: float = -inf
    _searched_until: float = 0.0
    """When the events that the last search covered were fetched."""
    _encoded: dict[bool, list[bytes]] = field(factory=dict)
    """The newest incidents in wire encoding, keyed by whether they include their evidence."""
    _count: int = 0
    _besides: bytes = encode([]) * 2
    """The last two fields of the response, already encoded: the changes and the warnings."""
    _read: list[Logs] = field(factory=list)
    _unseen: list[str] = field(factory=list)
    """Notes on what the events do not cover."""

    def handle(
        self, request: Request, limit: int = 0, has_evidence: bool = False, name: bytes = b"", about: str = "lock"
    ) -> None:
        """Answer a request, whose arguments and permissions have been checked."""
        limit = min(limit or INCIDENTS_MAX, INCIDENTS_MAX)
        if about not in SUBJECTS:
            raise errors.InvalidArgument(
                f"coord: the subject of an incident query must be one of {', '.join(SUBJECTS)}"
            )
        question = Question(about, name.decode("utf-8", "backslashreplace")) if name else None
        answer = partial(self._answer, request.sink.login.name, limit, has_evidence, question)
        if not self._awaited and self.clock() - self._fetched_at >= FRESH_S:
            self._fetch_all()
        if not self._awaited:
            self.reader.serializable(request, answer)
        elif len(self._waiting) < INCIDENT_REQUESTS_MAX:
            self._waiting[request] = answer
        else:
            raise errors.too_many_requests()

    def _fetch_all(self) -> None:
        members = {*self.fan_out.members(), self.fan_out.member_id}
        self._events = {member: self._events.get(member) or _Events() for member in sorted(members)}
        self._silent = {}
        for member in self._events:
            self._fetch(member, _PAGES_MAX)
        self.fan_out.ask(SYSTEM, Method.MEMBER_REPORT, [], partial(self._on_answers, self._take_reports))
        self._awaited += 1

    def _fetch(self, member: int, pages_left: int) -> None:
        known = self._events[member]
        done = partial(self._on_answers, partial(self._take_pages, pages_left - 1))
        self.fan_out.ask(SYSTEM, Method.EVENTS, [known.seq, known.boot], done, members=[member])
        self._awaited += 1

    def _take_reports(self, answers: list[Answer]) -> None:
        cluster, now = self.judge(answers)
        before = self._present.get(cluster)
        if before and (before.has_quorum, before.answering) != (now.has_quorum, now.answering):
            self._next_search_at = -inf
            self._hurry_until = self.clock() + _HURRY_S
        self._has_news |= now != before
        self._present = {cluster: now}

    def _take_pages(self, pages_left: int, answers: list[Answer]) -> None:
        for page in answers:
            if problem := page.problem or self._take(page, pages_left):
                self._silent[page.member] = [page.name, problem]

    def _on_answers(self, take: Callable[[list[Answer]], None], answers: list[Answer]) -> None:
        try:
            take(answers)
        except Exception as error:
            self._silent |= {page.member: [page.name, "its answer cannot be read"] for page in answers}
            while self._waiting:
                self.reader.responder.refuse(self._waiting.popitem()[0], error)
        self._awaited -= 1
        if not self._awaited:
            self._fetched_at = self.clock()
            waiting, self._waiting = self._waiting, {}
            for request, answer in waiting.items():
                self.reader.serializable(request, answer)

    def _take(self, answer: Answer, pages_left: int) -> str:
        try:
            boot, _, _, lines, has_more, *_ = answer.result
            self._events[answer.member].add(answer.name, boot, lines)
            self._has_news |= bool(lines)
            self._has_news_of_users |= any(map(_OF_USERS.search, lines))
            if has_more and pages_left:
                self._fetch(answer.member, pages_left)
        except KeyError, TypeError, ValueError:
            return "its answer cannot be read"
        except ApiError as error:
            return error.text
        return ""

    def _answer(self, user: str, limit: int, has_evidence: bool, question: Question | None) -> Steps[bytes | None]:
        if self._search is None and self._has_news and self.clock() >= self._next_search_at:
            self._search = self._find()
            self._search_s = 0.0
            self._searched_until = self._fetched_at
            self._has_news = False
            self._has_news_of_users = False
        # The search is shared between requests. If this request is cancelled, the next one continues the search where
        # it left off.
        while self._search is not None:
            self._step(self._search)
            yield
        auth = self.machine.auth
        sees_all = not auth.is_enabled or auth.permissions_of(user).is_root
        if question or not sees_all:
            may_read = partial(self._may, Access.READ, user)
            viewer = user_incidents.Viewer(user, may_read, question, self._may_write, sees_all)
            return (yield from self._own(viewer, limit, has_evidence, [] if question else [_ONLY_OWN]))
        rows = self._encoded.get(has_evidence, [])[-limit:]
        unseen = self._unseen
        if self._has_news:
            age_s = max(1, round(self.clock() - self._searched_until))
            unseen = [f"This analysis is {age_s} s old.", self._not_read_yet(), *unseen]
        tail = encode(self._count > len(rows)) + encode(sorted(self._silent.values())) + encode(unseen) + self._besides
        return array_head(6) + array_head(len(rows)) + b"".join(rows) + tail

    def _not_read_yet(self) -> str:
        wait_s = ceil(max(1, self._next_search_at - self.clock()))
        return f"The newest events have not been read yet. An answer in {wait_s} s will cover them."

    def _may_write(self, user: str, prefix: str) -> bool:
        try:
            return self._may(Access.WRITE, user, prefix)
        except ApiError:
            return True  # the user has since been deleted, so its permissions are unknown

    def _may(self, access: Access, user: str, prefix: str) -> bool:
        auth = self.machine.auth
        keys = prefix_interval(prefix.encode())
        return not auth.is_enabled or auth.permissions_of(user).has(access, *keys)

    def _own(self, viewer: user_incidents.Viewer, limit: int, has_evidence: bool, unseen: list[str]) -> Steps[bytes]:
        if self._has_news_of_users:
            # Say that newer events have not been searched yet. A user who has just lost a lock asks only once, and must
            # not conclude that the cluster knows nothing about it.
            unseen.append(self._not_read_yet())
        unseen += [text for text in self._unseen if not is_about_counted_lines(text)]
        found, omitted = yield from user_incidents.own_incidents(self._read, viewer, SliceBudget().should_yield)
        rows = [_to_wire(one, has_evidence) for one in found[-limit:]]
        return encode([rows, len(found) > limit, sorted(self._silent.values()), [*unseen, *omitted]])

    def _step(self, search: Steps[None]) -> None:
        began = self.clock()
        try:
            self._search = search if next(search, True) is None else None
        except Exception:
            # The search for incidents failed halfway, so set up a new one. Otherwise the next request would take the
            # search for finished, and get outdated results.
            self._search = self._find()
            raise
        self._search_s += self.clock() - began
        if began >= self._hurry_until:
            self._next_search_at = self.clock() + min(self._search_s * _PAUSE_PER_WORK, _PAUSE_S_MAX)

    def _find(self) -> Steps[None]:
        explainer = Explainer()
        budget = SliceBudget()
        explainer.present = self._present
        for name, line in [
            (events.name, line) for events in self._events.values() for line in events.kept.lines.values()
        ]:
            explainer.feed(orjson.loads(line) | {"node": name})
            if budget.should_yield(_LINE_WORK):
                yield
        found = yield from explainer.steps()
        encoded: dict[bool, list[bytes]] = {False: [], True: []}
        for incident in found[-INCIDENTS_MAX:]:
            for has_evidence, rows in encoded.items():
                rows.append(encode(_to_wire(incident, has_evidence)))
            yield
        self._encoded = encoded
        self._count = len(found)
        self._read = explainer.read
        self._unseen = explainer.unseen
        self._besides = b"".join(
            encode([_to_wire(one, has_evidence=False) for one in others[-INCIDENTS_MAX:]])
            for others in (explainer.changes, explainer.warnings)
        )


def _to_wire(incident: Incident, has_evidence: bool) -> list[Any]:
    evidence = [
        [event["node"], _ms(parse_time(event["at"]) or 0), event["event"], event["says"], *_write_of(event)]
        for event in (incident.evidence if has_evidence else ())
    ]
    ended_ms = None if incident.ended_s is None else _ms(incident.ended_s)
    return [
        incident.kind,
        incident.node or "",
        _ms(incident.began_s),
        ended_ms,
        incident.summary,
        incident.advice,
        evidence,
        # The facts are for `coord explain`, which adds the store's history to them. It always asks for evidence.
        # They are JSON text, because the protocol has no maps, and some clients cannot decode one.
        *([json.dumps(incident.facts.exported())] if has_evidence and incident.facts else ()),
    ]


def _write_of(event: dict[str, Any]) -> tuple[int, str]:
    """Return the revision and the lease id in a log event, or 0 and an empty string if it has none.

    `coord explain` uses them to match the event to a write in the store's history.
    """
    revision = event.get("revision")
    lease = event.get("lease")
    return revision if type(revision) is int and revision > 0 else 0, lease if type(lease) is str else ""


def _ms(time_s: float) -> int:
    return max(0, round(time_s * 1000))
