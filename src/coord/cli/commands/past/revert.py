"""`coord revert`."""

from __future__ import annotations

import sys
from collections import Counter
from typing import Final

from attrs import define, field

from coord import errors
from coord.cli.command import Command
from coord.cli.commands.past.output import Output, change_line, change_object, counts_text, kind_of
from coord.cli.commands.past.revisions import diff_pages, moment_value, prefix_of, revision_of
from coord.cli.flags import Flag, Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdin import LINE_BYTES_MAX
from coord.cli.stdio import show_message
from coord.client.history import KeyChange
from coord.client.sync.client import BlockingClient
from coord.limits import MAX_REQUEST_BYTES_MAX, REVERT_KEYS_MAX
from coord.tools.errors import CommandError, bad_arguments
from coord.tools.quoting import quote

_USAGE: Final = 'coord revert --to "10m ago" cfg/'


@define
class _Plan:
    """The changes from the revision `seen` back to `target`, and the keys that stay because of a lease."""

    target: int
    seen: int = 0
    changes: list[KeyChange] = field(factory=list)
    leased: list[bytes] = field(factory=list)


def _plan(client: BlockingClient, prefix: bytes, target: int) -> _Plan:
    plan, size_bytes = _Plan(target), 0
    for page in diff_pages(client, prefix, target):
        plan.seen = page.to_revision
        for change in page.changes:
            then, now = change.before, change.after
            if any(pair is not None and pair.lease for pair in (then, now)):
                plan.leased.append(change.key)
            else:
                plan.changes.append(KeyChange(change.key, now, then))
                size_bytes += len(change.key) + (len(then.value) if then else 0)
        if len(plan.changes) > REVERT_KEYS_MAX or size_bytes > MAX_REQUEST_BYTES_MAX:
            raise _too_large()
    return plan


def _too_large() -> CommandError:
    return CommandError(
        f"nothing was changed: one transaction takes {REVERT_KEYS_MAX} keys and --max-request-bytes at most",
        hint="revert longer prefixes, one by one",
    )


def _confirm(plan: _Plan, *, is_shown: bool) -> None:
    if not sys.stdin.isatty():
        raise CommandError("nothing was changed", hint="add --yes to go on")
    if not is_shown:
        for change in plan.changes:
            show_message(change_line(change))
    print(f"Revert this to revision {plan.target}? [y/N] ", end="", file=sys.stderr, flush=True)
    if sys.stdin.readline(LINE_BYTES_MAX).strip().lower() not in ("y", "yes"):
        raise CommandError("nothing was changed")


def _write(settings: Settings, prefix: bytes, plan: _Plan) -> int:
    values = {change.key: change.after.value if change.after else None for change in plan.changes}
    with settings.writer() as client:
        try:
            return client.revert(prefix, values, unchanged_since=plan.seen)
        except errors.Compacted:
            raise CommandError(
                f"nothing was changed: the history was compacted after the plan was made at revision {plan.seen}"
            ) from None
        except errors.ApiError as error:
            if error.text == errors.request_too_large().text:
                raise _too_large() from None
            if error.text == errors.written_meanwhile(plan.seen).text:
                raise CommandError(
                    f"nothing was changed: somebody wrote there after the plan was made at revision {plan.seen}",
                    hint="run the command again for a new plan",
                ) from None
            raise


def _revert(line: Parsed, settings: Settings) -> None:
    if "to" not in line.given:
        raise bad_arguments("revert needs --to, with a revision or a time", _USAGE)
    prefix, output = prefix_of(line, _USAGE), Output(settings, "changes")
    with settings.client() as client:
        plan = _plan(client, prefix, revision_of(client, line.given["to"]))
    for change in plan.changes:
        output.row(change_line(change), change_object(change))
    for key in plan.leased:
        output.row(f"leased   {quote(key)}  is left alone", {"change": "leased", "key": key})
    counts, revision = counts_text(Counter(map(kind_of, plan.changes))), None
    if not plan.changes:
        words = f"There is nothing to revert to revision {plan.target}."
    elif line.on("dry-run"):
        words = f"The plan for revision {plan.target}: {counts}. Nothing was changed."
    else:
        if not line.on("yes"):
            _confirm(plan, is_shown=output.is_on_screen)
        revision = _write(settings, prefix, plan)
        words = f"Reverted to revision {plan.target}: {counts}. The revision is now {revision}."
    output.end([words], to_revision=plan.target, revision=revision)


revert = Command(
    "revert",
    _revert,
    usage="--to=<revision|time> [prefix] [flags]",
    text="""
    Put keys back as they were at a revision or a time. Without a prefix, it takes all keys.

    It shows the plan and asks. Then it makes all changes in one transaction, or none. It makes none if somebody has
    written below the prefix since the plan was made. Keys with a lease, then or now, are left alone.
    """,
    examples="""
    coord revert --to 10m cfg/ --dry-run     # the same as "10m ago"
    coord revert --to 1200 cfg/ --yes
    """,
    flags=(
        Flag("to", "The state to go back to.", None, moment_value, "REVISION|TIME"),
        Flag("dry-run", "Only show the plan."),
        Flag("yes", "Do not ask."),
    ),
)
