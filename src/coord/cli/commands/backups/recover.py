"""`coord recover`: make a single-member cluster from a data directory, after the majority is lost."""

from __future__ import annotations

import os
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from attrs import evolve, frozen

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.restore import LONG_REVISIONS
from coord.cli.commands.hosts.setup import HOST_FLAGS, existing_host, layout_of, show_tokens
from coord.cli.confirmation import check_can_confirm, confirm
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.printer import Report
from coord.cli.progress import showing_progress
from coord.cli.stdio import show, show_message
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.command_base.progress import Phase
from coord.config import ServeConfig, load, read_file
from coord.disk import ReadOnlyDisk, RealDisk
from coord.hosts.earlier_revisions import Traces
from coord.hosts.recovery_check import check_recovery, joined, names_of
from coord.hosts.setup import copies
from coord.mvcc.revisions.revision_floor import LONG_REVISION_MIN
from coord.protocol.entries import Member
from coord.protocol.features import RESTORE_TIMES
from coord.store.member_folder import data_path
from coord.store.offline.policy import BY_HAND, RECOVER_HOST, WAIT_FOR_HOLDERS, Policy
from coord.store.offline.reader import OfflineMember, open_member
from coord.store.offline.recover import force_new_cluster
from coord.store.offline.replay import time_text
from coord.store.offline.resume import resume_cluster
from coord.text.printable import join_lines

_COLUMNS = ("directory", "member", "last term", "last entry", "revision", "keys", "last write")
_READING = "Reading the data directory"
_PLACES = ("config-file", "data-dir")
_VARIABLES = ("COORD_CONFIG_FILE", "COORD_DATA_DIR")


def _recover(line: Parsed, settings: Settings) -> None:
    modes = [name for name in ("show", "resume", "long-revisions") if line.on(name)]
    if len(modes) > 1:
        raise bad_arguments(f"--{modes[0]} and --{modes[1]} cannot be used together", "remove one of the two flags")
    if line.on("show"):
        _show(line, settings)
        return
    if line.words:
        raise bad_arguments(
            "recover accepts directories as arguments only with --show",
            "specify the directory to recover with --data-dir",
        )
    if line.on("resume"):
        _refuse_copy(line)
        _resume(line, settings)
        return
    if _is_on_host(line):
        _recover_host(line)
        return
    printer = settings.printer("report")
    path = _data_dir(line)
    with showing_progress(_READING), file_errors(), open_member(RealDisk(), path) as survivor:
        _check(survivor, line, _config(line), BY_HAND)
        revision, notes = _force(survivor, line, _config(line), BY_HAND)
        names = _others(survivor)
        keys = survivor.keys
        words = [_recovered(survivor, revision), *notes]
    if names:
        words.append(
            f"Start the recovered member's node. When it is ready, start {names} with empty data directories. Move "
            "their old directories aside and keep them, because they may hold writes that the recovered member does "
            "not have."
        )
    summary = {"data_dir": str(path), "revision": revision, "totalKey": keys}
    show(printer.report(Report("recover", (), (), summary, [*words, WAIT_FOR_HOLDERS])))


def _check(survivor: OfflineMember, line: Parsed, config: ServeConfig, policy: Policy) -> None:
    Phase("Asking the other members").begin()
    check_recovery(survivor, config, policy, is_forced=line.on("force"))
    _confirm(survivor, line)


def _force(
    survivor: OfflineMember,
    line: Parsed,
    config: ServeConfig,
    policy: Policy,
    on_this_host: Callable[[Member], Member] = lambda member: member,
) -> tuple[int, list[str]]:
    policy = evolve(policy, has_long_revisions=line.on("long-revisions"))
    # The records are nearly all of the pairs that are copied.
    phase = Phase("Recovering", survivor.engine.record_count()).begin()
    traces = Traces.around(config)
    revision, notes = force_new_cluster(
        RealDisk(),
        survivor,
        _random64,
        policy=traces.inform(policy),
        on_this_host=on_this_host,
        on_copied=phase.advance,
    )
    return revision, [*notes, *traces.remember(revision)]


def _random64() -> int:
    return random.SystemRandom().randrange(1, 2**64)


def _is_on_host(line: Parsed) -> bool:
    """Return True if the command targets the node that `coord init` or `coord join` set up on this host."""
    named = [name for name in _PLACES if name in line.given]
    if "dir" in line.given:
        if named:
            raise bad_arguments(f"--dir and --{named[0]} cannot be used together", "remove one of the two flags")
        return True
    # Without flags, the command uses the data directory that `coord serve` would use. It targets the
    # node from `coord init` only if no flag, variable or default directory points elsewhere.
    is_default = not named and not any(map(os.environ.get, _VARIABLES)) and not Path(ServeConfig().data_dir).exists()
    return is_default and layout_of(line).progress.exists()


def _recover_host(line: Parsed) -> None:
    from coord.hosts.setup.recovery import Recovery  # imported lazily: it loads `cryptography`

    def check(survivor: OfflineMember) -> None:
        _check(survivor, line, host.config, RECOVER_HOST)

    def force(survivor: OfflineMember) -> None:
        revision, notes = _force(survivor, line, host.config, RECOVER_HOST, host.on_this_host)
        for text in (_recovered(survivor, revision), *notes, WAIT_FOR_HOLDERS):
            show_message(text)
        Phase("Starting the node").begin()

    def run_node(config: ServeConfig) -> None:
        display.close()  # without systemd, the node runs in this process, and logs to the terminal
        host.run_node(config)

    with ExitStack() as display, file_errors(), cluster_errors():
        display.enter_context(showing_progress("Asking the other members"))
        host = existing_host(line, Recovery)
        if not line.on("force"):
            host.check_quorum_is_lost()
        check_can_confirm(line)
        Phase(_READING).begin()
        evolve(host, run_node=run_node).recover(check, force, show_tokens)


def _recovered(survivor: OfflineMember, revision: int) -> str:
    return f"Recovered {survivor.keys} keys in {survivor.path}. The revision is now {revision}."


def _refuse_copy(line: Parsed) -> None:
    config = _config(line)
    with file_errors():
        if _is_on_host(line):
            copies.refuse_copied_directory(layout_of(line), config)
        if config.host_files is not None:
            copies.refuse_copy(config)


def _resume(line: Parsed, settings: Settings) -> None:
    path = _data_dir(line)
    home = layout_of(line).home if "dir" in line.given else None
    printer = settings.printer("report")
    with showing_progress("Asking the other members"), file_errors():
        chosen = resume_cluster(path, _random64(), is_forced=line.on("force"), home=home)
    words = [
        f"Cluster {chosen:x} is serving again. Its other members resume automatically.",
        "The other cluster keeps its data. If it is started again, it stops serving as soon as it reaches this one. "
        "Wait for the longest TTL of your sessions before you let clients acquire locks again.",
    ]
    show(printer.report(Report("recover", (), (), {"data_dir": str(path), "chosen": f"{chosen:x}"}, words)))


def _data_dir(line: Parsed) -> Path:
    return data_path(Path(_config(line).data_dir).resolve())


def _config(line: Parsed) -> ServeConfig:
    given = {name: line.given[name] for name in _PLACES if name in line.given}
    with file_errors():
        if _is_on_host(line):
            return load({"config-file": str(layout_of(line).settings)}, {}, read_file)
        return load(given, os.environ, read_file)


def _confirm(survivor: OfflineMember, line: Parsed) -> None:
    """Print which data the recovery may lose, and ask for confirmation. Raises `CommandError` if the user declines."""
    assert survivor.member is not None
    show_message(f"{survivor.member.name} will become a new single-member cluster, with the data in {survivor.path}:")
    for text in (_describe(survivor), *_possible_losses(survivor)):
        show_message(f"- {text}")
    # S55: the warning about --long-revisions must come before the confirmation prompt. A recovery changes the data
    # directory in place, so afterwards it would be too late to choose that flag.
    has_long_revisions = line.on("long-revisions") or survivor.machine.revision >= LONG_REVISION_MIN
    if not has_long_revisions and not RESTORE_TIMES.is_on(survivor.machine.version):
        show_message(
            "If coord 0.6 has restored or recovered this cluster on other hosts, its fencing tokens had 16 digits, "
            "and the new ones can be lower. In that case, recover with --long-revisions."
        )
    confirm(line, "Go on?")


def _describe(survivor: OfflineMember) -> str:
    (term, index) = survivor.place
    written = _time(survivor)
    when = f", last written at {written}" if written else ""
    return f"term {term}, entry {index}, revision {survivor.machine.revision}, {survivor.keys} keys{when}"


def _possible_losses(survivor: OfflineMember) -> Iterator[str]:
    names = _others(survivor)
    if survivor.is_ahead_of_log:
        yield (
            "The Raft log ends before the last entry that the store has applied, as in a copy of a running member's "
            "directory. The data may be inconsistent, so restoring a backup is safer"
        )
    if names:
        yield (
            f"Writes that only {names} had will be lost. If enough of those members can be started to form a "
            "majority, start them instead of recovering, unless their disks were rolled back to disk snapshots: "
            "fencing tokens would then repeat. 'coord recover --show' shows how recent each data directory is"
        )
        yield (
            f"If {names} come back and reach the new cluster, either the old or the new cluster stops serving. If "
            "the two cannot reach each other, both serve and both grant locks, which coord cannot prevent"
        )
    term, index = survivor.history.committed
    if (term, index) > survivor.place:
        yield f"At least entry {index} of term {term} is missing from this directory: another member had it"
    if survivor.uncertain:
        yield (
            f"The last {survivor.uncertain} log entries may never have been acknowledged to a client. The recovery "
            "keeps them"
        )


def _others(survivor: OfflineMember) -> str:
    return names_of(member for member in survivor.machine.members.values() if member != survivor.member)


def _time(survivor: OfflineMember) -> str:
    return time_text(survivor.last_write_ms) if survivor.last_write_ms else ""


@frozen
class _Directory:
    """What `--show` prints about a directory."""

    path: str
    place: tuple[int, int]
    cluster_id: int
    row: tuple[str, ...]
    words: tuple[str, ...]


def _show(line: Parsed, settings: Settings) -> None:
    if line.words and line.given.keys() & {"dir", *_PLACES}:
        raise bad_arguments(
            "--show cannot combine directory arguments with --dir, --data-dir or --config-file",
            "pass all data directories as arguments",
        )
    printer = settings.printer("report")
    found: list[_Directory] = []
    failures: list[str] = []
    for path in [Path(word) for word in line.words] or [_data_dir(line)]:
        try:
            with showing_progress(_READING), file_errors(), open_member(ReadOnlyDisk(), path) as survivor:
                found.append(_inspect(path, survivor))
        except CommandError as failure:
            failures.append(failure.text)
    if found:
        rows = [each.row for each in found] if settings.format != "simple" else []
        words = [text for each in found if not rows for text in each.words]
        show(printer.report(Report("directories", _COLUMNS, rows, {}, [*words, *_recommend(found)])))
    if failures:
        raise CommandError(join_lines(failures))


def _inspect(path: Path, survivor: OfflineMember) -> _Directory:
    name = survivor.member.name if survivor.member else "a removed member"
    others = _others(survivor)
    (term, index) = survivor.place
    machine = survivor.machine
    row = (str(path), name, str(term), str(index), str(machine.revision), str(survivor.keys), _time(survivor))
    words = [f"{path}, {name}{f' (other members: {others})' if others else ''}: {_describe(survivor)}"]
    if survivor.is_alone:
        words.append(
            "  This member has a quorum by itself: start its node instead of recovering, unless its disk was "
            "rolled back to a disk snapshot"
        )
    return _Directory(str(path), survivor.place, machine.cluster_id, row, tuple(words))


def _recommend(found: Sequence[_Directory]) -> list[str]:
    """Return advice on which data directory to recover from: the one with the highest last term and log index."""
    if len({each.cluster_id for each in found}) > 1:
        return ["These directories belong to different clusters, so they cannot be compared."]
    best = max(each.place for each in found)
    names = [each.path for each in found if each.place == best]
    if len(found) == 1:
        return [
            "If you have several hosts, recover the one with the highest term. If the terms are equal, choose the "
            "highest entry."
        ]
    if len(names) > 1:
        return [f"The best directories to recover from are {joined(names)}. They are equally recent."]
    return [f"The best directory to recover from is {names[0]}."]


recover = Command(
    "recover",
    _recover,
    usage="[flags], or --show [<dir> ...]",
    text="""
    Turn a surviving member into a new single-member cluster, when the majority of members is permanently lost.

    Also run it when all disks were restored from snapshots, even in a single-member cluster, so that fencing tokens
    keep increasing.

    On a host that 'coord init' or 'coord join' set up, it stops the node, recovers its data, starts it again, and
    prints a 'coord join' line for each lost host. After a failure or Ctrl-C, run the same command again to finish. With
    --data-dir or --config-file, it only changes the data directory of a stopped node, and the old members then rejoin
    with empty data directories.

    All data in the directory is kept. The command first lists what may be missing, and asks for confirmation. The
    result is a new cluster. As after a restore, the revision jumps far ahead, and users must log in again. The command
    refuses to run while it can reach a quorum of the old cluster, or of a cluster that has replaced it.

    Old members that return with their data stop serving when they reach the new cluster. The new cluster stops instead
    only if it is still unused, and a quorum of the old members has served without interruption. If the two clusters
    cannot reach each other, both serve, which coord cannot prevent.

    To choose the cluster that has stopped serving, run --resume on one of its members. That cluster then serves again,
    with higher fencing tokens. Nothing is changed unless a majority of its members is running, and you have stopped the
    nodes of the other cluster.

    Recover from the most recent data directory that is left. --show shows how recent each one is, and changes nothing.
    """,
    examples="""
    coord recover
    coord recover --show                  # on each host, with its node stopped
    coord recover --data-dir=coord.data   # on a host that was set up by hand
    coord recover --resume                # on a member that has stopped serving
    """,
    flags=(
        Flag(
            "data-dir",
            "The data directory of the member. Its node must be stopped, except with --resume.",
            "",
            text_value,
            "DIR",
        ),
        Flag("config-file", "The file with the settings of the node.", "", text_value, "FILE"),
        Flag("show", "Show how recent each data directory is, and change nothing."),
        Flag(
            "resume",
            "Make this member's cluster serve again after it stopped in favor of another cluster. The member's node "
            "must be running.",
        ),
        Flag(
            "force",
            "Recover even if the old cluster still has a quorum. With --resume, continue even if new fencing tokens "
            "cannot be made higher than earlier ones.",
        ),
        LONG_REVISIONS,
        Flag("yes", "Do not ask for confirmation."),
        *HOST_FLAGS,
    ),
)
