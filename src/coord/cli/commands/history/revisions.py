"""Turns the revisions and times on a command line into revisions, and reads the diff between two of them."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import NamedTuple

from coord.cli.flags import Parsed
from coord.cli.stdio import show_message
from coord.client.admin.history import DiffResponse
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import CommandError, bad_arguments
from coord.errors import Compacted, OutOfRange
from coord.text.moments import TIME_EXAMPLES, end_of_second_ms, parse_time_ms, understood


class Moment(NamedTuple):
    """A point in history as the user typed it (`text`): either a `revision`, or a Unix time in `time_ms`."""

    text: str
    revision: int = 0
    time_ms: int = 0


def moment_value(text: str) -> Moment:
    """Parse a flag's value as a revision or a time. Raises `ValueError`."""
    if text.isascii() and text.isdigit() and len(text) <= 18 and int(text):
        return Moment(text, int(text))
    try:
        time_ms = parse_time_ms(text, int(time.time() * 1000))
    except ValueError:
        raise ValueError(f"must be a revision of at least 1, or a time such as {TIME_EXAMPLES}") from None
    return Moment(text, time_ms=end_of_second_ms(time_ms))


def prefix_of(line: Parsed, usage: str) -> bytes:
    """Return the key prefix given as the command's only argument, or the empty prefix if there is no argument."""
    if len(line.words) > 1:
        raise bad_arguments("too many arguments: this command accepts at most one prefix", usage)
    return os.fsencode(line.words[0]) if line.words else b""


def revision_of(client: BlockingClient, line: Parsed, flag: str) -> int:
    """Return the revision that `flag` names. If the flag gives a time, print how it was interpreted.

    Raises `CommandError` if that time is compacted or cannot be mapped to one revision.
    """
    moment: Moment = line.given[flag]
    if moment.revision:
        return moment.revision
    show_message(understood(flag, moment.time_ms, int(time.time() * 1000)))
    found = client.revision_at(moment.time_ms)
    if moment.text.strip().lower() == "now":
        # The time "now" always means the newest revision, even if this host's clock differs from the cluster's.
        return found.header.revision
    if found.high < found.compact_revision:
        raise _compacted(moment.text, found.compact_revision)
    if found.low != found.high:
        low = max(found.low, found.compact_revision)
        raise CommandError(
            f"cannot determine the revision at {moment.text}: the revisions around that time have no timestamps, or "
            "the members' clocks disagree",
            hint=f"instead of a time, specify a revision from {low} to {found.high}"
            if low < found.high
            else f"instead of a time, specify revision {low}",
        )
    return found.low


def diff_pages(client: BlockingClient, prefix: bytes, before: int, after: int = 0) -> Iterator[DiffResponse]:
    """Yield all pages of a diff, at least one."""
    with revision_errors(before, after):
        yield (page := client.diff(prefix, before, after))
        while page.next_key:
            yield (page := client.diff(prefix, before, page.to_revision, start=page.next_key))


@contextmanager
def revision_errors(before: int, after: int = 0) -> Iterator[None]:
    """Turn the block's "compacted" and "future revision" errors for `before` or `after` into `CommandError`."""
    try:
        yield
    except Compacted as error:
        raise _compacted(f"revision {min(before, after or before)}", error.compact_revision) from None
    except OutOfRange as error:
        raise CommandError(f"there is no revision {max(before, after)} yet: the newest is {error.revision}") from None


def _compacted(what: str, compact_revision: int) -> CommandError:
    return CommandError(
        f"the history at {what} has been compacted", hint=f"the oldest available revision is {compact_revision}"
    )
