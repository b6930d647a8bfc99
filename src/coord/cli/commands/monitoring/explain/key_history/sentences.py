"""Says who holds a key, lock or service now, and how far the search of its history went. Pure.

Keys are shown with their namespace, as they appear in the logs.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from attrs import asdict, frozen

from coord.cli.commands.monitoring.explain.key_history.ends import LOSSES_SHOWN, End, recipe_of
from coord.cli.commands.monitoring.explain.key_history.search import Found, Held, Subject
from coord.client.admin.locks import LockRequest, LockStatus
from coord.client.work_keys.job_status import JobStatus
from coord.client.work_keys.records import LOST, RUNNING, RunRecord
from coord.explain.event import counted, listed, show_second, show_time
from coord.explain.fact_wording import thing_of, wait_of
from coord.mvcc.locks.holders import INSTANCES
from coord.protocol.locks import is_named_after, prefix_of
from coord.text.durations import span
from coord.text.printable import printable
from coord.types import KeyValue, host_of

_KEY_BYTES_SHOWN: Final = 200
_NOUNS: Final = {"key": "key", "lock": "holder", "service": "instance"}
# One worker holds many keys of a group or a queue, so a count of these keys is no count of holders.
_COUNTED: Final = _NOUNS | {"lock": "held key"}


@frozen
class Wording:
    """Builds the sentences that `coord explain` prints about one key, lock or service."""

    subject: Subject
    namespace: bytes
    found: Found

    def key(self, key: bytes) -> str:
        """Return a key as text, with its namespace."""
        return _text_of(self.namespace + key)

    def _thing(self, pair: KeyValue) -> str:
        """Return a phrase that names what the key represents: a plain key, a lock or a service instance."""
        recipe = recipe_of(pair)
        if recipe is None or self.subject.other_side or (recipe.is_service and self.found.has_unread_values):
            return f"the key {self.key(pair.key)}"
        if recipe.is_service:
            return f"an instance of the service {self.key(recipe.name)}"
        return thing_of(self.key(recipe.name))

    def _share(self, lock: LockStatus, request: LockRequest) -> str:
        """Return a phrase for what a client holds or wants, such as "the lock a for reading"."""
        permit = f"one of the {lock.permits} permits of " if lock.permits > 1 else ""
        return f"{permit}{thing_of(self.key(lock.name), is_election=lock.kind == 'election')}{_purpose(request)}"

    def present(self) -> Iterator[str]:
        """Yield the "Now: ..." sentences, which say who currently holds the key, lock or service."""
        found = self.found
        name = self.key(self.subject.name)
        yield from (printable(self._holder(one)) for one in found.holders)
        if not found.holders:
            yield from self._absence(name)
        bound = "at least " if found.has_more_keys else ""
        if (more := found.holder_count - len(found.holders)) > 0:
            noun = "key" if found.has_other_keys else _COUNTED[self.subject.about]
            is_bound = bound or (noun == "key" and (found.waiter_count or found.ignored or self.subject.about != "key"))
            yield f"Now: {name} has {'at least ' if is_bound else ''}{counted(more, f'more {noun}')}."
        if found.waiter_count:
            yield f"Now: {bound}{counted(found.waiter_count, 'waiter')} in line. 'coord locks' lists them."
            yield from (printable(self._waiter(*one)) for one in found.waiters)
        yield from (printable(self._ignored(one)) for one in found.ignored)
        if (more := found.ignored_count - len(found.ignored)) > 0:
            bound = "at least " if found.has_unread_values else bound
            yield f"Now: service discovery ignores {bound}{counted(more, 'more key')} of {name}."
        if found.job is not None:
            yield printable(self._job(found.job))
        if (queue := found.queue) is not None:
            age = f" The oldest has waited for {span(queue.oldest_age_s)}." if queue.oldest_age_s else ""
            yield (
                f"Now: the queue {name.rstrip('/')} has {counted(queue.waiting, 'item')} waiting, {queue.delayed} "
                f"delayed, {queue.running} running and {queue.set_aside} set aside.{age} 'coord queues' counts them."
            )

    def past(self) -> Iterator[str]:
        """Yield the lines that list the last holders or instances."""
        return map(printable, self.found.past.lines(_NOUNS[self.subject.about], self.key))

    def _waiter(self, lock: LockStatus, one: LockRequest) -> str:
        """Say what a waiter wants, and name the oldest of the keys that block it."""
        verb = "holds or, if it is an etcd client, waits for" if one.may_hold else "waits for"
        said = f"Now: {one.lease.holder or 'an unknown client'} {verb} {self._share(lock, one)}"
        if one.behind:
            return f"{said}, behind the older key {self.key(one.behind)}."
        older = (other for other in (*lock.holders, *lock.waiters) if other.fence < one.fence)
        if not (ahead := [other for other in older if not other.mode == one.mode == "read"]):
            return f"{said}."
        state = f"{'a holder' if ahead[0] in lock.holders else 'an earlier request'}{_purpose(ahead[0])}"
        others = " and others" if len(ahead) > 1 else ""
        return f"{said}, behind {ahead[0].lease.holder or 'an unknown client'} ({state}){others}."

    def _absence(self, name: str) -> Iterator[str]:
        """Yield the sentence for a name without a holder. It says nothing about keys that were not read."""
        found = self.found
        about = self.subject.about
        if found.waiter_count if about == "key" else found.queue:
            return
        # A partition or a session has no key under its own name, so only a lock that was found can be called free.
        is_known = found.job or found.waiter_count or any(end.main.pair.lease for end in found.all_ends)
        if about == "lock" and not is_known:
            places = listed(f"{'below' if key.endswith(b'/') else 'at'} {self.key(key)}" for key in found.searched)
            yield f"Now: the search found no holder. It looked {places}. For a partition, ask for its group or its key."
        elif found.may_miss_holders:
            yield f"Now: the search found no {_NOUNS[about]} for {name}."
        elif about != "key":
            yield f"Now: nobody holds {name}." if about == "lock" else f"Now: the service {name} has no instance."
        elif found.is_one_key:
            yield f"Now: there is no key {name}."
        elif found.has_exact_key:
            yield f"Now: there is no key {name}, and no key begins with {name}/."
        else:
            yield f"Now: no key begins with {name}."

    def _job(self, job: JobStatus) -> str:
        newest = job.runs[0]
        said = f"Now: the newest run of the job {self.key(self.subject.job)} {_outcome(newest)}."
        if newest.status == RUNNING and (ended := next((run for run in job.runs if run.status != RUNNING), None)):
            said += f" The last run that ended {_outcome(ended)}."
        return f"{said} The next run is overdue." if self.found.is_overdue else said

    def _holder(self, held: Held) -> str:
        pair = held.pair
        if not pair.lease:
            writer = held.writer or "an unknown author"
            return f"Now: {self._thing(pair)} has the value that {writer} wrote at revision {pair.mod_revision}."
        grantee = held.grantee
        taker = held.taker
        is_lent = grantee and taker and (grantee.name, host_of(grantee.address)) != (taker.name, host_of(taker.address))
        # `taker` attached the lease to the key, and `grantee` was granted the lease. If they are different clients,
        # name `taker` as the holder. Otherwise prefer `grantee`, whose address includes the port.
        holder = taker if is_lent else grantee or taker
        thing = self._share(held.lock, held.request) if held.lock and held.request else self._thing(pair)
        said = f"Now: {holder or 'an unknown client'} holds {thing}"
        if (request := held.request) is not None:
            said += f" since {show_second(request.since_ms / 1000)}" if request.since_ms else ""
            said += f", with the fencing token {request.fence} and"
        said += f"{'' if request else ', with'} the lease {pair.lease:x}"
        said += f", which has {held.lease.ttl_s} s of {held.lease.granted_ttl_s} s left." if held.lease else "."
        if request is not None and request.value:
            said += f' Its value is "{_text_of(request.value)}".'
        if held.waited_until:
            said += f" {wait_of('the holder', held.waited_until, is_certain=held.is_wait_certain)}"
        if is_lent:
            said += f" That lease was granted to {grantee}."
        if held.is_connected is not None:
            state = "is still open" if held.is_connected else "is closed, but the client may have reconnected"
            said += f" The connection that asked for the lease {state}."
        if held.writer and (holder is None or held.writer.name != holder.name):
            said += f" The key was last written by {held.writer}, at revision {pair.mod_revision}."
        return said

    def _ignored(self, held: Held) -> str:
        pair = held.pair
        why = "its name does not end with the id of its lease" if pair.lease else "it has no lease"
        prefix = self.subject.name.rstrip(b"/") + INSTANCES
        if prefix_of(pair.key) != prefix and pair.lease:
            why = f"it is not directly below {self.key(prefix)}"
        elif is_named_after(pair.key, pair.lease):
            why = "its value is not valid JSON for a service instance"
        written = f"{held.writer or 'An unknown author'} wrote it at revision {pair.mod_revision}"
        return f"Now: service discovery ignores the key {self.key(pair.key)}, because {why}. {written}."

    def extent(self) -> Iterator[str]:
        """Yield sentences that say how far back the history was searched, and what the search left out."""
        found = self.found
        if found.is_cut:
            at = f" ({show_second(found.oldest_ms / 1000)})" if found.oldest_ms else ""
            yield (
                f"The history was searched back to revision {found.searched_after + 1}{at}. Use --until to search "
                "further back."
            )
        elif found.compact_revision and self.subject.since_ms:
            yield (
                "The history was searched back to the time of --since, but not beyond the last compaction, at revision "
                f"{found.compact_revision}."
            )
        elif found.compact_revision:
            yield f"The history was searched back to the last compaction, at revision {found.compact_revision}."
        else:
            yield f"The history was searched back to {'the time of --since' if self.subject.since_ms else 'its start'}."
        if found.searched_after:
            yield (
                "For earlier times, only the logs are available. They do not record every write, so a later change "
                "may be missing."
            )
        # The count is a lower bound, because a write counts once, and a holder of a semaphore can look like a waiter.
        if found.loss_count > LOSSES_SHOWN:
            yield (
                f"The history shows at least {found.loss_count:,} deletes or expiries. The older ones may not be "
                "listed. Use --until to see those."
            )
        if found.why_not_then and self.subject.until_ms:
            noun = _NOUNS[self.subject.about]
            yield f"The {noun}s at the time of --until may be missing, because {found.why_not_then}."
        if found.denied:
            yield (
                f"You do not have permission to read {listed(map(self.key, found.denied))}, so those keys were not "
                "searched."
            )
        if any(end.author is None or end.main.holder is None for end in found.ends):
            yield printable(f"The author of some writes is unknown: {found.why_unknown}.")

    def as_json(self) -> dict[str, Any]:
        """Return the search results in the form used for JSON output."""
        found = self.found
        holders = [
            {
                "key": self.key(one.pair.key),
                "lease": f"{one.pair.lease:x}",
                "revision": one.pair.mod_revision,
                "author": one.writer and asdict(one.writer),
                "ttl_left": one.lease and one.lease.ttl_s,
                "is_connected": one.is_connected,
                "waited_until": one.waited_until or None,
            }
            for one in found.holders
        ]
        return {
            "holders": holders,
            "holder_count": found.holder_count,
            "waiter_count": found.waiter_count,
            "ignored": [self.key(one.pair.key) for one in found.ignored],
            "ends": list(map(self._end_as_json, found.ends)),
            "searched_after": found.searched_after,
            "compact_revision": found.compact_revision,
            **found.past.as_json(self.key),
        }

    def _end_as_json(self, end: End) -> dict[str, Any]:
        main = end.main
        return {
            "key": self.key(main.pair.key),
            "lease": f"{main.pair.lease:x}",
            "revision": end.revision,
            "time": end.time_ms and show_time(end.time_ms / 1000),
            "author": end.author and asdict(end.author),
            "holder": main.holder and asdict(main.holder),
        }


def _purpose(request: LockRequest) -> str:
    return f" for {request.mode[:4]}ing" if request.mode else ""


def _outcome(run: RunRecord) -> str:
    """Return what follows the subject in a sentence about a run of a job."""
    # The lock of a run outlives its process until the lease expires.
    statuses = {RUNNING: "is still recorded as running", LOST: "lost its lock before it had recorded a result"}
    status = statuses.get(run.status)
    error = f": {_text_of(run.error.encode(errors='replace'))}" if run.error else ""
    began = f"begun by {run.client or 'an unknown client'} at {show_second(run.began_ms / 1000)}"
    return f"({run.id}, {began}) {status or run.status}{error}"


def _text_of(key: bytes) -> str:
    """Return a key or a value as printable text, truncated if it is long."""
    cut = "…" if len(key) > _KEY_BYTES_SHOWN else ""
    return printable(key[:_KEY_BYTES_SHOWN].decode(errors="backslashreplace")) + cut
