"""`coord snapshot list`: the backups in a bucket or a directory, as their names describe them."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from stat import S_ISREG

from coord.cli.command import Command
from coord.cli.commands.backups.snapshot.bucket import storage_of
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings
from coord.cli.output.printer import Report
from coord.cli.output.rows import human_bytes
from coord.cli.stdio import show
from coord.command_base.errors import bad_arguments, file_errors
from coord.copying.bucket.names import backups_among
from coord.copying.bucket.url import EXAMPLE, is_url, parse_url


def _list(line: Parsed, settings: Settings) -> None:
    if len(line.words) != 1 or not line.words[0]:
        raise bad_arguments(
            "snapshot list needs exactly one argument: a directory or a URL",
            f"for example: coord snapshot list {EXAMPLE}",
        )
    printer = settings.printer("report")
    folder = line.words[0].removesuffix("/") + "/"
    if is_url(line.words[0]):
        url = parse_url(folder)
        sizes = storage_of(url).sizes(url)
    else:
        with file_errors():
            sizes = _sizes_in(Path(folder))
    rows = []
    items = []
    for backup in backups_among(sizes):
        time = backup.made_at.strftime("%Y-%m-%dT%H:%M:%SZ")
        cluster = f"{backup.cluster_id:016x}"
        size = sizes[backup.name]
        file = folder + backup.name
        rows.append((time, cluster, str(backup.revision), human_bytes(size), file))
        items.append({"time": time, "cluster": cluster, "revision": backup.revision, "size_bytes": size, "file": file})
    others = len(sizes) - len(rows)
    words = (
        [] if rows else [f"No backups were found in {folder}. Only files that coord named automatically are listed."]
    )
    if others:
        words.append(f"Files that are not shown, because they are not named like coord's backups: {others}.")
    columns = ("time", "cluster", "revision", "size", "file")
    show(printer.report(Report("backups", columns, rows, {"other_files": others}, words, items)))


def _sizes_in(directory: Path) -> dict[str, int]:
    sizes = {}
    for path in directory.iterdir():
        # Skip a file that has vanished since the directory was listed: a node may delete an old backup at any time.
        with suppress(FileNotFoundError):
            if S_ISREG((found := path.stat()).st_mode):
                sizes[path.name] = found.st_size
    return sizes


list_ = Command(
    "list",
    _list,
    usage="<directory or URL> [flags]",
    text="""
    List the backups in a directory or in object storage, the newest last. No running node is needed.

    It shows only the backups that were named automatically, by a node or by 'coord snapshot save'. The time in UTC, the
    cluster and the revision come from each name. No backup is read, so check the one that you choose with 'coord
    snapshot verify'.
    """,
    examples="""
    coord snapshot list s3://bucket/coord/
    coord snapshot list /var/lib/coord-backups -w json
    """,
)
