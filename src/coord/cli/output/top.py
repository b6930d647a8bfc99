"""Lays out the screen of `coord top`. It does no I/O."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from functools import partial
from textwrap import wrap
from typing import Any, Final

from attrs import asdict, define, field

from coord.cli.output.locks import as_text, holder_text, lock_object
from coord.cli.output.quotas import QUOTA_HEADER, quota_object, quota_row, share_of
from coord.cli.output.table import align
from coord.cli.output.user_limits import LIMIT_HEADER, limit_row
from coord.client.admin.incidents import IncidentsResponse
from coord.client.admin.listings import ConnectionsResponse
from coord.client.admin.locks import LocksResponse, LockStatus
from coord.client.admin.overview import OverviewResponse
from coord.client.admin.quotas import QuotaListResponse
from coord.client.admin.user_limits import LimitUseResponse
from coord.text.moments import rfc3339, short_time
from coord.text.printable import printable, width_of
from coord.text.sizes import show_size

Line = tuple[str, str]
"""One line of the screen: its text, and the ANSI code of its colour or style."""

ROWS_MAX: Final = 10
_BOLD: Final = "1"
_FAINT: Final = "2"
_STYLES: Final = {"healthy": "1;32", "degraded": "1;33"}
_ALERT: Final = "1;31"
_NAME_COLUMNS_MAX: Final = 36
_INCIDENT_LINES_MAX: Final = 2


@define
class Part[T]:
    """The latest response for one section of the screen, or the reason (`problem`) why there is none.

    When a request fails, the previous response is not kept, because stale data would look current.
    """

    answer: T | None = None
    problem: str = "asking"


@define
class View:
    """All that the screen shows."""

    overview: Part[OverviewResponse] = field(factory=Part)
    clients: Part[ConnectionsResponse] = field(factory=Part)
    locks: Part[LocksResponse] = field(factory=Part)
    incidents: Part[IncidentsResponse] = field(factory=Part)
    quotas: Part[QuotaListResponse] = field(factory=Part, kw_only=True)
    mixed: Part[str] = field(factory=Part)
    """Holds a warning text if the endpoints belong to different clusters."""
    limits: Part[LimitUseResponse] = field(factory=Part)


def layout(view: View, columns: int, rows: int | None = None) -> list[Line]:
    """Return the lines, escaped and no wider than `columns`. With `rows`, the longest lists are cut to fit."""
    head = list(_cluster(view.overview, columns))
    if view.mixed.answer:
        head[:0] = _wrapped(f"Conflict: {view.mixed.answer}", columns, _ALERT)
    has_quotas = bool(view.quotas.answer)
    lists = [
        *([_section("Fullest quotas", view.quotas, _quotas, columns)] if has_quotas else ()),
        _section("Busiest clients", view.clients, _clients, columns),
        _section("Locks with waiters", view.locks, _locks, columns),
        _section("Latest incidents", view.incidents, partial(_incidents, is_short=rows is not None), columns),
    ]
    # Omit this section unless there are user limits, since most clusters have none.
    if view.limits.answer:
        lists.insert(1, _section("Users closest to their limits", view.limits, _limits, columns))
    # Shorten the longest section until the screen fits. Each section keeps at least four lines: its blank separator,
    # its title and two more.
    while rows is not None and len(head) + sum(map(len, lists)) > rows and len(longest := max(lists, key=len)) > 4:
        longest[-2:] = [("…", _FAINT)]
    lines = [*head, *(line for section in lists for line in section)]
    if rows is not None and len(lines) > rows:
        lines = [line for line in lines if line[0]][:rows]
    return [(_cut(printable(text), columns), style) for text, style in lines]


def as_object(view: View) -> dict[str, Any]:
    """Return the screen's data as an object for JSON output.

    `missing` says why the overview, the clients, the locks or the incidents could not be fetched.
    """
    overview, clients, locks, incidents = (part.answer for part in _parts(view).values())
    found = {} if overview is None else asdict(overview, filter=lambda one, _: one.name not in ("header", "series"))
    for member in found.get("members", ()):
        member["id"] = f"{member['id']:x}"
    return found | {
        "clients": None
        if clients is None
        else [one._asdict() | {"requests_per_s": one.requests_per_s} for one in clients.connections],
        "quotas": None if view.quotas.answer is None else list(map(quota_object, view.quotas.answer.quotas)),
        "locks": None if locks is None else list(map(lock_object, _awaited(locks))),
        "incidents": None
        if incidents is None
        else [
            {"kind": one.kind, "node": one.node or None, "began": rfc3339(one.began_ms)}
            | {"ended": one.ended_ms and rfc3339(one.ended_ms), "summary": one.summary, "advice": one.advice}
            for one in incidents.incidents
        ],
        "limits": None if view.limits.answer is None else [one._asdict() for one in view.limits.answer.limits],
        "conflict": view.mixed.answer or None,
        "missing": {name: part.problem for name, part in _parts(view).items() if part.answer is None},
    }


def _parts(view: View) -> dict[str, Part[Any]]:
    return {"overview": view.overview, "clients": view.clients, "locks": view.locks, "incidents": view.incidents}


def _cluster(part: Part[OverviewResponse], columns: int) -> Iterator[Line]:
    seen = part.answer
    if seen is None:
        yield from _wrapped(f"No overview: {part.problem}", columns, _ALERT)
        return
    yield from _wrapped(seen.summary, columns, _STYLES.get(seen.state, _ALERT))
    rate = seen.requests_per_s
    facts = ["Request rates and sync times are shown only to the role root" if rate is None else f"{rate} requests/s"]
    if seen.backup_age_s is not None:
        facts.append(f"last backup {seen.backup_age_s // 60} min ago")
    yield from _wrapped(", ".join([*facts, f"as {seen.node} sees it"]), columns)
    yield "", ""
    rows = [
        [
            one.name,
            one.role if one.is_reachable else "no answer",
            "-" if one.lag is None else str(one.lag),
            "-" if one.sync_us is None else f"{one.sync_us / 1000:.1f} ms",
            "-" if one.requests_per_s is None else str(one.requests_per_s),
            "-" if one.size_bytes is None else show_size(one.size_bytes),
            "-" if one.quorum_round_trip_us is None else f"{one.quorum_round_trip_us / 1000:.1f} ms",
            one.detail or one.problem,
        ]
        for one in seen.members
    ]
    yield from _table(("member", "role", ">lag", ">sync", ">req/s", ">size", ">round trip", ""), rows, columns)
    for name, text in (*((name, f"alarm {alarm}") for name, alarm in seen.alarms), *seen.warnings):
        yield from _wrapped(f"{name}: {text}", columns, _STYLES["degraded"])


def _section(title: str, part: Part[Any], lines_of: Any, columns: int) -> list[Line]:
    lines = _wrapped(f"Not shown: {part.problem}", columns) if part.answer is None else lines_of(part.answer, columns)
    return [("", ""), (title, _BOLD), *lines]


def _quotas(response: QuotaListResponse, columns: int) -> Iterator[Line]:
    fullest = sorted(response.quotas, key=share_of, reverse=True)
    yield from _table(QUOTA_HEADER, list(map(quota_row, fullest[:ROWS_MAX])), columns)
    if len(fullest) > ROWS_MAX:
        yield f"and {len(fullest) - ROWS_MAX} more: see 'coord quota list'", _FAINT


def _clients(response: ConnectionsResponse, columns: int) -> Iterator[Line]:
    rows = [
        [
            one.name or "-",
            f"{one.requests_per_s:.0f}",
            show_size(one.bytes_per_s),
            one.node,
            str(one.watches),
            f"{one.user}@{one.address}" if one.user else one.address,
        ]
        for one in response.connections
    ]
    if rows:
        yield from _table(("name", ">req/s", ">bytes/s", "node", ">watches", "from"), rows, columns)
    else:
        yield "No client is connected.", ""
    if response.count > len(rows):
        yield f"and {response.count - len(rows)} more: see 'coord clients'", _FAINT
    if response.silent:
        yield f"not included: the clients of {', '.join(response.silent)} (no answer)", _FAINT


def _limits(response: LimitUseResponse, columns: int) -> Iterator[Line]:
    yield from _table(LIMIT_HEADER, list(map(limit_row, response.limits[:ROWS_MAX])), columns)
    if len(response.limits) > ROWS_MAX:
        yield "More limits are not shown: see 'coord user limit'", _FAINT
    if response.silent:
        yield f"not included: the usage on {', '.join(response.silent)} (no answer)", _FAINT


def _awaited(response: LocksResponse) -> list[LockStatus]:
    return sorted((lock for lock in response.locks if lock.waiter_count), key=lambda lock: -lock.waiter_count)


def _locks(response: LocksResponse, columns: int) -> Iterator[Line]:
    locks = _awaited(response)
    rows = [
        [
            as_text(lock.name),
            str(lock.waiter_count),
            ", ".join(holder_text(one.lease) for one in lock.holders) or "see 'coord locks'",
        ]
        for lock in locks[:ROWS_MAX]
    ]
    if rows:
        yield from _table(("name", ">waiters", "holder"), rows, columns)
    else:
        yield (
            "No client is waiting for "
            f"{'any of the locks that were checked' if response.more else 'a lock that you may see'}.",
            "",
        )
    if response.more or len(locks) > len(rows):
        yield "There are more locks: see 'coord locks'", _FAINT


def _incidents(response: IncidentsResponse, columns: int, *, is_short: bool) -> Iterator[Line]:
    is_cut = False
    for one in reversed(response.incidents):
        began = short_time(one.began_ms, int(time.time() * 1000))
        lines = _wrapped(f"{began} {one.summary}", columns)
        # One long incident must not push the others, and the other sections, off the screen.
        if is_short and len(lines) > _INCIDENT_LINES_MAX:
            is_cut = True
            lines[_INCIDENT_LINES_MAX - 1 :] = [(f"{lines[_INCIDENT_LINES_MAX - 1][0]} …", "")]
        yield from lines
    if is_cut:
        yield "For the whole text, see 'coord explain'", _FAINT
    if not response.incidents:
        yield "No incident.", ""
    if response.unseen:
        yield from _wrapped(" ".join(response.unseen), columns, _FAINT)
    if response.silent:
        yield f"not included: the events of {', '.join(response.silent)} (no answer)", _FAINT


def _wrapped(text: str, columns: int, style: str = "") -> list[Line]:
    return [(line, style) for line in wrap(printable(text), max(columns, 8), subsequent_indent="  ")]


def _table(header: Sequence[str], rows: Sequence[Sequence[str]], columns: int) -> Iterator[Line]:
    width = min(_NAME_COLUMNS_MAX, max(columns // 2, 1))
    body = [[_cut(printable(name), width), *rest] for name, *rest in rows]
    for number, text in enumerate(align(header, body, columns=columns)):
        yield text, "" if number else _FAINT


def _cut(text: str, columns: int) -> str:
    if width_of(text) <= columns:
        return text
    text = text[:columns]
    while text and width_of(text) >= columns:
        text = text[:-1]
    return text + "…"
