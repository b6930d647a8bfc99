"""`coord snapshot diff`: the keys that differ between two backups, or a backup and the running cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from attrs import define, field

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.files import locate, open_snapshot
from coord.cli.commands.keys.get import pages_of
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.stdio import show
from coord.codec import decode_trusted
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.store.layout import CHECKSUM_BYTES, RECORDS
from coord.store.snapshot.contents import ContentsCollector
from coord.store.snapshot.file import scan_snapshot

_DIFFERENT: Final = 1
_FAILED: Final = 2

Values = Mapping[bytes, int]
"""Maps each key to the hash of its value. Keeping the values themselves could take too much memory."""


@define
class _LiveKeys:
    """Replays a snapshot's records in revision order, to find the keys under `prefix` that exist at the end."""

    prefix: bytes
    values: dict[bytes, int] = field(factory=dict)

    def put(self, name: str, keys: Sequence[bytes], values: Sequence[bytes]) -> None:
        """Apply a batch of snapshot records: store the hash of each value, and drop deleted keys.

        See `PairConsumer`.
        """
        if name != RECORDS:
            return
        for record in values:
            key, _, _, version, _, value = decode_trusted(record[CHECKSUM_BYTES:])
            if not key.startswith(self.prefix):
                continue
            if version:
                self.values[key] = hash(value)
            else:
                self.values.pop(key, None)


def differences(before: Values, after: Values) -> Iterator[tuple[str, bytes]]:
    """Yield `("added" | "removed" | "changed", key)` for each key that differs, in key order."""
    for key in sorted(before.keys() | after.keys()):
        if key not in before:
            yield "added", key
        elif key not in after:
            yield "removed", key
        elif before[key] != after[key]:
            yield "changed", key


def _diff(line: Parsed, settings: Settings) -> None:
    try:
        if not 1 <= len(line.words) <= 2:
            raise bad_arguments(
                "snapshot diff needs one or two snapshot files as arguments",
                "for example: coord snapshot diff old.snapshot new.snapshot",
            )
        printer = settings.printer("report")
        prefix = line.text("prefix").encode("utf-8", "surrogateescape")
        in_file = partial(_in_file, namespace=settings.namespace.encode(), prefix=prefix)
        before = in_file(line.words[0])
        after = in_file(line.words[1]) if len(line.words) == 2 else _in_cluster(settings, prefix)
    except CommandError as failure:
        failure.status = _FAILED
        raise
    rows = [(change, key.decode("utf-8", "backslashreplace")) for change, key in differences(before, after)]
    changes = [change for change, _ in rows]
    summary = {change: changes.count(change) for change in ("added", "removed", "changed")}
    summary["same"] = len(before.keys() | after.keys()) - len(rows)
    words = ", ".join(f"{count} {change}" for change, count in summary.items())
    show(printer.report(Report("keys", ("change", "key"), rows, summary, [words])))
    if rows:
        raise CommandError("", status=_DIFFERENT)


def _in_file(name: str, namespace: bytes, prefix: bytes) -> Values:
    with file_errors(), open_snapshot(locate(name, only_inspects=True)) as (read, shown):
        live_keys = _LiveKeys(namespace + prefix)
        counter = ContentsCollector(shown, live_keys)
        counter.result(scan_snapshot(read, shown, counter))
    return {key[len(namespace) :]: value for key, value in live_keys.values.items() if key != namespace}


def _in_cluster(settings: Settings, prefix: bytes) -> Values:
    with settings.client() as client:
        return {pair.key: hash(pair.value) for page in pages_of(client, prefix, {"prefix": True}) for pair in page.kvs}


diff = Command(
    "diff",
    _diff,
    usage="<file or URL> [file or URL] [flags]",
    text="""
    Show the keys whose values differ between two snapshot files, or a file and the running cluster.

    The files may be from coord or etcd. The exit status is 0 if all keys are the same, 1 if some differ, and 2 if
    something went wrong.
    """,
    examples="""
    coord snapshot diff monday.snapshot tuesday.snapshot
    coord snapshot diff backup.snapshot --prefix=cfg/      # what has changed since
    """,
    flags=(Flag("prefix", "Compare only the keys that begin with this prefix.", "", text_value, "PREFIX"),),
)
