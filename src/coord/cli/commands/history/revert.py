"""`coord revert`: sets keys back to the values that they had at an earlier revision or time."""

from __future__ import annotations

from collections import Counter
from typing import Final

from coord.cli.catalog import HOW_TO_INCLUDE, WITH_QUEUES_AND_JOBS, spared
from coord.cli.command import Command
from coord.cli.commands.history.output import Output, change_line, counts_text, kind_of
from coord.cli.commands.history.revert_plan import Plan, is_of_lock, make_plan
from coord.cli.commands.history.revert_write import write_plan
from coord.cli.commands.history.revisions import moment_value, prefix_of, revision_of
from coord.cli.confirmation import confirm
from coord.cli.flags import Flag, Parsed
from coord.cli.global_flags import Settings
from coord.cli.stdio import show_message
from coord.client.sync.client import BlockingClient
from coord.command_base.errors import bad_arguments
from coord.text.quoting import quote

_USAGE: Final = 'for example: coord revert --to "10m ago" cfg/'


def _plan(client: BlockingClient, line: Parsed, prefix: bytes) -> Plan:
    target = revision_of(client, line, "to")
    known = spared(client, line, below=prefix)
    while True:
        plan = make_plan(client, prefix, target, known, is_one_key=line.on("one-key"))
        # A revert must not touch the keys of work queues and jobs. One may have been created since they were last
        # listed, so list them again, and redo the revert's plan if it would change any of their keys.
        known = spared(client, line, below=prefix)
        if not any(map(known.owner_of, plan.changes)):
            return plan


def _revert(line: Parsed, settings: Settings) -> None:
    if "to" not in line.given:
        raise bad_arguments("revert needs --to, with a revision or a time", _USAGE)
    prefix = prefix_of(line, _USAGE)
    output = Output(settings, "changes")
    if line.on("one-key") and not prefix:
        raise bad_arguments("--one-key needs a key", "for example: coord revert --to 1200 --one-key cfg/port")
    with settings.client() as client:
        plan = _plan(client, line, prefix)
    output.changes(list(plan.changes.values()))
    for key in plan.leased:
        output.row(f"leased   {quote(key)}  is left alone", {"change": "leased", "key": key})
    for entry in sorted(plan.left_alone):
        output.row(f"{entry.kind:<7}  {quote(entry.name)}  is left alone", {"change": entry.kind, "key": entry.name})
    if plan.left_alone:
        show_message(HOW_TO_INCLUDE)
    if prefix in plan.leased and is_of_lock(plan.leased[prefix]):
        show_message(
            "That key is not reverted, because it is or was a client's entry in a lock, which only that client may "
            "write."
        )
    elif prefix in plan.leased:
        show_message("To revert that key even though it has or had a lease, add --one-key.")
    counts = counts_text(Counter(map(kind_of, plan.changes.values())))
    revision = None
    if not plan.changes:
        words = f"There is nothing to revert to revision {plan.target}."
    elif line.on("dry-run"):
        words = f"Reverting to revision {plan.target} would make these changes: {counts}. Nothing was changed."
    else:
        unseen = () if output.is_on_screen else map(change_line, plan.changes.values())
        confirm(line, f"Revert these keys to revision {plan.target}?", details=unseen)
        with settings.writer() as client:
            revision = write_plan(client, plan)
        words = f"Reverted to revision {plan.target}: {counts}. The revision is now {revision}."
    output.end([words], to_revision=plan.target, revision=revision)


revert = Command(
    "revert",
    _revert,
    usage="--to=<revision|time> [prefix] [flags]",
    text="""
    Revert keys to their state at an earlier revision or time. Without a prefix, it reverts all keys.

    It shows the planned changes, and asks for confirmation. Then it makes all of them in one transaction. If another
    client's write has invalidated the plan meanwhile, it changes nothing. It skips keys that have a lease now or had
    one at that revision, and the keys of queues and jobs.
    """,
    examples="""
    coord revert --to 10m cfg/ --dry-run     # the same as "10m ago"
    coord revert --to 1200 cfg/ --yes
    """,
    flags=(
        Flag("to", "The revision or time to revert to.", None, moment_value, "REVISION|TIME"),
        Flag(
            "one-key",
            "Treat the argument as a single key instead of a prefix, and revert it even if it has or had a lease.",
        ),
        WITH_QUEUES_AND_JOBS,
        Flag("dry-run", "Show the planned changes, without making them."),
        Flag("yes", "Do not ask for confirmation."),
    ),
)
