"""`coord import URL`: mirror a running etcd, and switch to coord with `--finish`."""

from __future__ import annotations

from contextlib import closing
from functools import partial

from attrs import evolve

from coord.cli.catalog import left_alone_fields, left_alone_lines, spared
from coord.cli.commands.backups.mirror import cluster_of, resolve_batch_in, settings_with, started_mirror
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.stdio import show, show_message
from coord.client.connection.name import client_name
from coord.command_base.errors import bad_arguments
from coord.command_base.progress import Phase
from coord.copying.importer.atomic_mirror import AtomicImport
from coord.copying.importer.etcd_snapshot import check_protected
from coord.copying.importer.running_etcd import call_as_root, cut_over, read_auth
from coord.copying.mirror.changes import TxnLimits
from coord.copying.mirror.engine import RETRY_PAUSE_S, Mirror
from coord.copying.mirror.key_filter import KeyMapping
from coord.copying.mirror.retries import Retries
from coord.limits import MAX_TXN_OPS_DEFAULT, MIB


def import_running(line: Parsed, settings: Settings) -> None:
    """Copy the etcd cluster named on the command line and keep copying its changes. `--finish` does the switch."""
    if line.on("dry-run"):
        raise bad_arguments(
            "--dry-run works only with a file, not with a running etcd",
            "save a snapshot with 'etcdctl snapshot save', and import that file with --dry-run",
        )
    settings.refuse_namespace("an import from a running etcd always writes to the whole cluster")
    printer = settings.printer("report")
    Phase("Connecting").begin()
    # Prompt for the password now and store it in the settings, so that the connections below do not each prompt.
    settings = evolve(settings, password=settings.credentials[1])
    source = cluster_of("source", line.words[0], settings_with("source-", line, settings), "source-")
    target = cluster_of("target", ",".join(settings.endpoints), settings)
    with closing(source), closing(target):
        # etcd's users and roles are needed only for the final switch (`--finish`). Read them on every run anyway, so
        # that a problem shows up early, and not after the programs were stopped for the switch.
        auth = read_auth(source, Retries(lambda error: show_message(f"{error}; trying again"), RETRY_PAUSE_S))
        call_as_root(target, "auth/user/list")  # fail early without the root role, which --finish needs
        with settings.client(exactly_once=True, name=client_name(program="coord import")) as client:
            check_protected(client, auth, is_insecure=line.on("insecure"))
            limits = TxnLimits(MAX_TXN_OPS_DEFAULT - 1, MIB)
            resolve = partial(resolve_batch_in, settings)
            make = partial(Mirror, source, target, KeyMapping(b"", b""), limits, resolve)
            atomic = AtomicImport(client, show_message, partial(spared, client, line))
            with started_mirror(make, line, settings, atomic.begin) as mirror:
                assert mirror.spared is not None
                left_alone = set(mirror.spared.markers.values())
                for text in left_alone_lines(left_alone):
                    show_message(text)
                if line.on("finish"):
                    revision, result = cut_over(atomic, mirror, auth)
                    summary = {"revision": revision, **result.counts, **left_alone_fields(left_alone)}
                    show(printer.report(Report("import", (), (), summary, result.notes)))
                else:
                    show_message(
                        "To switch to coord, stop the programs that write to etcd, and run this command again with "
                        "--finish."
                    )
                    mirror.run()
