"""`coord export`: print keys and values as JSON lines."""

from __future__ import annotations

from collections.abc import Iterator

from attrs import evolve

from coord.cli.command import Command
from coord.cli.commands.keys.get import GET_FLAGS, print_keys
from coord.cli.flags import Flag, Parsed, text_value
from coord.cli.global_flags import Settings
from coord.cli.progress import showing_progress
from coord.client.responses import RangeResponse
from coord.command_base.errors import bad_arguments
from coord.command_base.progress import KEYS, Phase


@showing_progress("Connecting")
def _export(line: Parsed, settings: Settings) -> None:
    if file := line.text("etcd"):
        if line.words or line.given.keys() & {"prefix", "from-key", "rev", "consistency"}:
            raise bad_arguments(
                "--etcd always exports the whole cluster at its current revision, and cannot select keys",
                "for example: coord export --etcd=etcd.snapshot",
            )
        if file == "-":
            raise bad_arguments(
                "--etcd cannot write to standard output: specify a file or URL",
                "for example: coord export --etcd=etcd.snapshot",
            )
        settings.refuse_namespace(
            "--etcd always exports the whole cluster at its current revision, and cannot select keys"
        )
        from coord.cli.commands.backups.import_export.to_etcd_file import export_etcd  # lazy: loads server code

        export_etcd(file, settings)
        return
    given = {**line.given, "prefix": True} if not line.words else line.given
    asked = evolve(
        line, words=line.words or ("",), given=given, defaults={flag.name: flag.default for flag in GET_FLAGS}
    )
    print_keys(asked, evolve(settings, format="jsonl"), _counted)


def _counted(pages: Iterator[RangeResponse]) -> Iterator[RangeResponse]:
    phase = Phase("Exporting", unit=KEYS).begin()
    for page in pages:
        phase.total = phase.total or page.count
        phase.done += len(page.kvs)
        yield page


export = Command(
    "export",
    _export,
    usage="[key] [range_end] [flags]",
    text="""
    Print keys and values, one JSON object per line: all keys, or those that the arguments select as in 'coord get'.

    All keys are read at the same revision. Keys and values that are not valid UTF-8 are printed in Base64.
    """,
    examples="coord export --prefix cfg/ > cfg.jsonl",
    flags=[
        *(flag for flag in GET_FLAGS if flag.name in ("prefix", "from-key", "rev", "consistency")),
        Flag(
            "etcd",
            "Write the whole cluster to this file in etcd's snapshot format, instead of printing JSON. An existing "
            "file is replaced only if it is empty or a snapshot.",
            "",
            text_value,
            "FILE|URL",
        ),
    ],
)
