"""Formats locks and the holders of leases, both as text tables and as JSON objects."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from typing import Any, Final

from coord.cli.output.printer import text_lines
from coord.cli.output.table import align, render
from coord.client.admin.locks import LeaseStatus, LockRequest, LocksResponse, LockStatus
from coord.text.durations import age_text
from coord.text.moments import rfc3339
from coord.text.printable import printable
from coord.types import Holder

_HEADER: Final = ("name", "state", "client", "since", "fence", "ttl left", "lease", "value")
_VALUE_CHARACTERS_SHOWN: Final = 40
_KEY_OF_JOB: Final = re.compile(rb"(.+?)/once/(runs$|schedule$|~|(id|period|lock|forgotten)/)", re.DOTALL)


def as_text(data: bytes) -> str:
    """Return a name or a value as text."""
    return data.decode("utf-8", "backslashreplace")


def holder_text(lease: LeaseStatus) -> str:
    """Return a description of the client that holds the lease, or "an unknown holder"."""
    return "an unknown holder" if lease.holder is None else str(lease.holder)


def holder_object(holder: Holder | None) -> dict[str, str] | None:
    """Return the holder of a lease for JSON."""
    if holder is None:
        return None
    return {"name": holder.name, "user": holder.user, "address": holder.address, "granted": rfc3339(holder.granted_ms)}


def as_object(one: LockRequest) -> dict[str, Any]:
    """Return one holder of a lock, or one waiter for it, as an object for JSON output."""
    return {
        "holder": holder_object(one.lease.holder),
        "since": rfc3339(one.since_ms) if one.since_ms else None,
        "fence": one.fence,
        "ttl": one.lease.ttl_s,
        "granted_ttl": one.lease.granted_ttl_s,
        "lease": f"{one.lease.id:016x}",
        "key": as_text(one.key),
        "value": as_text(one.value),
        "mode": one.mode,
        "behind": as_text(one.behind) or None,
        "may_hold": one.may_hold,
    }


def lock_object(lock: LockStatus) -> dict[str, Any]:
    """Return a lock for JSON."""
    return {
        "name": as_text(lock.name),
        "kind": lock.kind,
        "permits": lock.permits,
        "holders": list(map(as_object, lock.holders)),
        "waiters": list(map(as_object, lock.waiters)),
        "holder_count": lock.holder_count,
        "waiter_count": lock.waiter_count,
    }


def share_of(lock: LockStatus, lease: int, but: bytes) -> str:
    """Describe the role of `lease` in `lock`, such as "its lock NAME" or "its place in the queue for NAME".

    The key `but` is not considered. Returns an empty string if the lease neither holds nor waits for the lock.
    """
    if any(one.may_hold and one.lease.id == lease and one.key != but for one in lock.waiters):
        return f"its lock, or its place in the queue for {as_text(lock.name)}"
    held = "its leadership of" if lock.kind == "election" else "its lock"
    for contenders, what in ((lock.holders, held), (lock.waiters, "its place in the queue for")):
        if any(one.lease.id == lease and one.key != but for one in contenders):
            return f"{what} {as_text(lock.name)}"
    return ""


def why_no_holder(lock: LockStatus) -> str:
    """Return a message that explains why a lock is listed with waiters but no holder.

    Either nobody holds the lock, or it is unknown whether the first waiter does.
    """
    first = lock.waiters[0]
    name = as_text(lock.name)
    older = f"the older key {as_text(first.behind)}" if first.behind else f"an older key below {name}/"
    cause = ""
    if job := _KEY_OF_JOB.match(first.behind):
        cause = (
            f" That key belongs to the 'coord once' job {as_text(job[1])}, whose keys are permanent: rename the lock."
        )
    if first.may_hold:
        text = (
            f"The holder of the lock {name} is unknown: its first waiter is blocked by {older} if it is an etcd "
            "client, but not if it is a coord client."
        )
        return text + cause
    return f"Nobody holds the lock {name}: its first waiter is an etcd client, which is blocked by {older}.{cause}"


def layout(response: LocksResponse, prefix: bytes, *, as_table: bool, with_time: bool) -> bytes:
    """Format the locks as a text table, with a line for each holder, followed by a line for each waiter."""
    rows = [row for lock in response.locks for row in _rows(lock, response.now_ms)]
    before = f"{time.strftime('%H:%M:%S')}\n" if with_time else ""
    after = "".join(f"{printable(why_no_holder(lock))}\n" for lock in response.locks if not lock.holders)
    if response.more:
        after += "Not all locks are shown: use a longer prefix to narrow the list.\n"
    if with_time:
        after += "\n"
    if not rows:
        below = f" whose name begins with {printable(as_text(prefix))}" if prefix else ""
        return f"{before}Nobody holds a lock{below}.\n{after}".encode()
    header = _HEADER if any(row[-1] for row in rows) else _HEADER[:-1]
    rows = [row[: len(header)] for row in rows]
    return before.encode() + (render(header, rows) if as_table else text_lines(align(header, rows))) + after.encode()


def _rows(lock: LockStatus, now_ms: int) -> Iterator[list[str]]:
    name = as_text(lock.name)
    for contenders, count, verb in (
        (lock.holders, lock.holder_count, "holds"),
        (lock.waiters, lock.waiter_count, "waits"),
    ):
        for place, one in enumerate(contenders, 1):
            state = f"{verb} #{place}" if verb == "waits" else "leads" if lock.kind == "election" else verb
            if verb == "holds" and lock.kind == "semaphore":
                state += f" {place}/{lock.permits}"
            value = as_text(one.value)
            yield [
                name,
                "unknown" if one.may_hold else f"{state} {one.mode}".rstrip(),
                holder_text(one.lease),
                f"{age_text(now_ms - one.since_ms)} ago" if one.since_ms else "unknown",
                str(one.fence),
                f"{one.lease.ttl_s}s",
                f"{one.lease.id:016x}",
                value[:_VALUE_CHARACTERS_SHOWN] + ("…" if len(value) > _VALUE_CHARACTERS_SHOWN else ""),
            ]
        if count > len(contenders):
            yield [name, verb, f"and {count - len(contenders)} more", "", "", "", "", ""]
