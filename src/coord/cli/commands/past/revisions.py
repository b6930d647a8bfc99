"""Finds the revisions that a command line names, and reads what differs between them."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from typing import NamedTuple

from coord.cli.flags import Parsed
from coord.client.history import DiffResponse
from coord.client.sync.client import BlockingClient
from coord.errors import Compacted, OutOfRange
from coord.moments import TIME_EXAMPLES, parse_time_ms
from coord.tools.errors import CommandError, bad_arguments


class Moment(NamedTuple):
    """A revision, or else a Unix time."""

    text: str
    revision: int = 0
    time_ms: int = 0


def moment_value(text: str) -> Moment:
    """Read the value of a flag. Raises `ValueError`."""
    if text.isascii() and text.isdigit() and len(text) <= 18 and int(text):
        return Moment(text, int(text))
    try:
        time_ms = parse_time_ms(text, int(time.time() * 1000))
    except ValueError:
        raise ValueError(f"allowed are a revision from 1 on, and a time such as {TIME_EXAMPLES}") from None
    # A whole second means its end. So a time that `coord history` has printed includes that version.
    return Moment(text, time_ms=time_ms if time_ms % 1000 else time_ms + 999)


def prefix_of(line: Parsed, usage: str) -> bytes:
    """Return the only argument, or the empty prefix."""
    if len(line.words) > 1:
        raise bad_arguments("this command takes one prefix at most", usage)
    return os.fsencode(line.words[0]) if line.words else b""


def revision_of(client: BlockingClient, moment: Moment) -> int:
    """Return the revision of a moment. Raises `CommandError` if it is not known."""
    if moment.revision:
        return moment.revision
    found = client.revision_at(moment.time_ms)
    if moment.text.strip().lower() == "now":
        return found.header.revision  # whatever the clocks say
    if found.high < found.compact_revision:
        raise _compacted(moment.text, found.compact_revision)
    if found.low != found.high:
        low = max(found.low, found.compact_revision)
        raise CommandError(
            f"the revision at {moment.text} is not known: revisions there have no time, or members' clocks disagree",
            hint=f"name a revision from {low} to {found.high}" if low < found.high else f"name revision {low}",
        )
    return found.low


def diff_pages(client: BlockingClient, prefix: bytes, before: int, after: int = 0) -> Iterator[DiffResponse]:
    """Yield all pages of a diff, at least one."""
    try:
        yield (page := client.diff(prefix, before, after))
        while page.next_key:
            yield (page := client.diff(prefix, before, page.to_revision, start=page.next_key))
    except Compacted as error:
        raise _compacted(f"revision {min(before, after or before)}", error.compact_revision) from None
    except OutOfRange as error:
        raise CommandError(f"there is no revision {max(before, after)} yet: the newest is {error.revision}") from None


def _compacted(what: str, compact_revision: int) -> CommandError:
    return CommandError(f"the history at {what} is compacted", hint=f"it begins at revision {compact_revision}")
