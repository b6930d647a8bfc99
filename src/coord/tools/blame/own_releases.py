"""Filters out logged lock losses that were really the holder's own release. Pure.

A node logs a delete as a loss whenever it cannot be sure that the holder made it. The node assumes that the holder is
the client that was granted the lease, and it treats every multi-key write by an etcd client as suspect. The store's
history records who really wrote the key, so the history's verdict wins, unless the log line has information that the
history lacks.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from attrs import evolve

from coord.client.admin.authors import Author
from coord.mvcc.sessions.lock_rules import is_user_agent
from coord.observe.explain.event import Event, parse_time
from coord.observe.explain.incident import Incident
from coord.observe.explain.keys import key_of
from coord.observe.explain.rules.actions import KEYS_DELETED
from coord.observe.explain.rules.holders import LOCK_DELETED, LOSSES, REVOKED, taken_in
from coord.tools.blame.ends import End, Verdict
from coord.types import host_of

Line = Mapping[str, Any]


class Releases:
    """Recognizes log lines that only report a holder's own release, by comparing them with the store's history.

    `ends` must have all deletes and overwrites that the search found, including those that are not displayed.
    """

    def __init__(self, ends: Iterable[End], logged: Sequence[Incident]) -> None:
        self._verdicts: dict[tuple[int, str], Verdict] = {}
        """For each delete or overwrite, whether the key's holder or somebody else made it, keyed by (revision, lease id
        in hex). The log line of a lease revocation has no revision, so writes that may be revocations are also stored
        under revision 0."""
        for end in ends:
            for one in end.holdings:
                for revision in (end.revision, 0) if end.may_end_lease else (end.revision,):
                    self._verdicts.setdefault((revision, f"{one.pair.lease:x}"), one.verdict)
        self._leases: dict[int, set[str]] = defaultdict(set)
        self._ranges: dict[int, Line] = {}
        for line in (line for one in logged for line in one.evidence):
            if line.get("event") == LOCK_DELETED:
                self._leases[line.get("revision", 0)].add(line.get("lease", ""))
            elif line.get("event") == KEYS_DELETED:
                self._ranges[line.get("revision", 0)] = line

    def taken_out_of(self, logged: Iterable[Incident]) -> Iterator[Incident]:
        """Yield the logged incidents without the log lines that only report a holder releasing its own lock.

        An incident is dropped if such lines were removed and none of the rest reports a lost lock.
        """
        for one in logged:
            kept = tuple(line for line in one.evidence if not self._is_release(line))
            if len(kept) == len(one.evidence):
                yield one
            elif any(line.get("event") in LOSSES for line in kept):
                yield self._retold(one, kept)

    def _retold(self, joined: Incident, kept: tuple[dict[str, Any], ...]) -> Incident:
        """Rebuild a logged incident's summary, advice and times from only the log lines in `kept`.

        The log analysis merges everything that one client deleted into one incident. So the original summary also
        covered locks that the client had held itself and released normally.
        """
        run = [_event(line) for line in kept if line["event"] in LOSSES]
        deleted = self._ranges.get(int(run[0].number("revision")))
        finding = taken_in(run, _event(deleted) if deleted else None)
        began_s = finding.began_s
        ended_s = finding.ended_s
        retold = evolve(joined, summary=finding.cause, advice=finding.advice, evidence=kept)
        return evolve(retold, began_s=began_s, ended_s=ended_s, intervals=((began_s, ended_s),))

    def _is_release(self, line: Line) -> bool:
        if line.get("event") not in (LOCK_DELETED, REVOKED):
            return False
        revision = line.get("revision", 0) if line["event"] == LOCK_DELETED else 0
        verdict = self._verdicts.get((revision, line.get("lease", "")), Verdict.UNKNOWN)
        if verdict in (Verdict.OTHER, Verdict.EXPIRED):
            return False
        if revision and (len(self._leases[revision]) > 1 or _covers(self._ranges.get(revision), line)):
            return False
        if _is_holder(line, line.get("client"), line.get("user"), line.get("peer")):
            # The deleting client has the holder's name, user and host. If it deleted the key in a transaction, take
            # that for the holder's own release. Outside a transaction, the node logs such a delete only if the two
            # client ids differ, so it was another client.
            return line.get("operation") == "txn"
        return verdict is not Verdict.UNKNOWN


def _event(line: Line) -> Event:
    at_s = parse_time(line.get("at")) or 0.0
    return Event(line["event"], "", at_s, at_s, dict(line), "", 0)


def _covers(deleted: Line | None, line: Line) -> bool:
    """Return whether the keys in `line` were removed by the range delete `deleted`, which is never a normal release."""
    if deleted is None or deleted.get("keys") == 1:
        return False
    start = key_of(deleted.get("start") or "")
    end = key_of(deleted.get("end") or "")
    names = [key_of(name) + b"/" for name in (*(line.get("locks") or ()), *(line.get("services") or ()))]
    return any(start[: len(name)] <= name and (not end or name < end) for name in names)


def _is_holder(line: Line, name: str | None, user: str | None, address: str | None) -> bool:
    """Return whether the client with this name, user and address looks like the lock holder in a node's log line."""
    holder = line.get("holder") or ""
    is_alike = holder == (name or "") or (is_user_agent(holder) and is_user_agent(name or ""))
    is_near = host_of(line.get("holder_peer") or "") == host_of(address or "")
    return is_alike and is_near and line.get("holder_user") in (None, "", user)


def names_another(line: Line, holder: Author) -> bool:
    """Return whether a log line about a loss names a client other than `holder`, who wrote the key.

    That happens when the lease was granted to one client and used by another.
    """
    if line.get("event") not in LOSSES:
        return False
    name = line.get("holder") if "holder" in line or line["event"] in (LOCK_DELETED, REVOKED) else line.get("client")
    return bool(name) and name != holder.name
