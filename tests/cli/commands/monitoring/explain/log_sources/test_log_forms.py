"""Every form in which people get a log gives the same events, and no input is fatal."""

from __future__ import annotations

import bz2
import gzip
import json
import lzma
import tracemalloc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from coord.cli.commands.monitoring.explain.log_sources.files import read_logs
from coord.cli.commands.monitoring.explain.log_sources.lines import LineReader
from coord.cli.main import main
from coord.observe.log import Log, LogContext
from coord.observe.output import MemoryOutput

FORGED = 'é\'s {"ts":"2026-01-01T00:00:00Z","event":"x","node":"n9"} \\ seq=9'


def written(**options: bool) -> list[str]:
    output = MemoryOutput()
    log = Log(output, **options)
    # This run looks like a number, and must be read as text.
    log.begin(lambda: 1_800_000_000 * 10**9, lambda: 0.0, bytes.fromhex("012345678e12"))
    log.context = lambda: LogContext("n 1", 0xABC, 3, "follower")
    log("peer.process.gone", member=0x123, name="n2", error=FORGED)
    log("raft.election.started", pre=True, reason="[x]", last_index=1, last_term=2, voters=[1, 0x2E5])
    log("wal.sync.slow", ms=1.5, bytes=1, entries=2)
    return [line.decode() for line in output.lines]


LINES = written()
EVENTS = [json.loads(line) for line in LINES]
TEXT = "\n".join(LINES) + "\n"
TIME = "2027-01-15T08:00:00.123456789Z"


def each(wrap: Callable[[str], str]) -> bytes:
    return "".join(wrap(line) + "\n" for line in LINES).encode()


FORMS = {
    "plain": TEXT.encode(),
    "no last end": TEXT.strip().encode(),
    "crlf": TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
    "utf-16": TEXT.encode("utf-16"),
    "utf-16, big-endian": f"\ufeff{TEXT}".encode("utf-16-be"),
    "one zero byte first": bytes(1) + TEXT.encode(),
    "truncated under its writer": bytes(100_000) + TEXT.encode(),
    "gzip": gzip.compress(TEXT[:99].encode()) + gzip.compress(TEXT[99:].encode()),
    "bzip2": bz2.compress(TEXT.encode()),
    "xz": lzma.compress(TEXT.encode("utf-16")),
    "journal": each(lambda line: f"Jan 15 08:00:00 host coord[12]: {line}"),
    "journal json": each(lambda line: json.dumps({"_PID": "12", "MESSAGE": line})),
    "journal bytes": each(lambda line: json.dumps({"MESSAGE": list(line.encode())})),
    "journal pretty": each(lambda line: json.dumps({"MESSAGE": line}, indent="\t")),
    "jq": each(lambda line: json.dumps(json.loads(line), indent=2, sort_keys=True)),
    "kubectl": each(lambda line: f"[pod/coord-0/coord] {TIME} {line}"),
    "compose": each(lambda line: f"\x1b[36mn1-1  |\x1b[0m {line}\x1b[0m"),
    "docker": each(
        lambda line: "\n".join(json.dumps({"log": part, "stream": "stderr"}) for part in (line[:9], line[9:] + "\n"))
    ),
    "cri": each(lambda line: f"{TIME} stderr P {line[:9]}\n{TIME} stderr F {line[9:]}"),
    "console": "\n".join(written(console=True)).encode(),
    "console in colour": "\n".join(f"n1 | {line}" for line in written(console=True, colors=True)).encode(),
}


def collector() -> tuple[LineReader, list[Any]]:
    events: list[Any] = []
    return LineReader(lambda line: "event" in line and not events.append(line)), events


@pytest.mark.parametrize("form", FORMS)
def test_each_form_gives_the_same_events(form: str, tmp_path: Path) -> None:
    (tmp_path / "log").write_bytes(FORMS[form])
    reader, events = collector()
    assert read_logs([str(tmp_path), str(tmp_path / "log")], reader) == []
    assert events == EVENTS
    assert (reader.events, reader.cut, reader.foreign) == (3, 0, 0)


def test_cut_and_foreign_lines_are_counted() -> None:
    reader, events = collector()
    last = LINES[2]
    reader.read(
        ["\n".join([last[:40], last[40:], last[:40] + last, "Traceback", "", '{"msg":1}', "{", "[" * 9999, last])]
    )
    assert events == [EVENTS[2]] * 2
    assert (reader.cut, reader.foreign) == (4, 3)


def test_an_endless_line_takes_little_memory() -> None:
    reader, events = collector()
    tracemalloc.start()
    try:
        reader.read(["x" * 2**18] * 100 + ["\n" + TEXT])
        assert tracemalloc.get_traced_memory()[1] < 2**23
    finally:
        tracemalloc.stop()
    assert (events, reader.foreign) == (EVENTS, 1)


def test_files_that_cannot_be_read_are_named(tmp_path: Path) -> None:
    (tmp_path / "a.gz").write_bytes(gzip.compress(TEXT.encode())[:-6])
    (tmp_path / "b.zip").write_bytes(b"PK\x03\x04")
    (tmp_path / "data").write_bytes(b"\1\0\2\n" + TEXT.encode())
    (tmp_path / "c.journal").write_bytes(b"LPKSHHRH")
    reader, events = collector()
    cut, zipped, journal, binary = read_logs([str(tmp_path)], reader)
    assert events == EVENTS
    assert cut.endswith("a.gz: the file is truncated.")
    assert "unpack" in zipped
    assert "-o json --all |" in journal
    assert binary.endswith("data.")


def test_the_command_prints_incidents_and_counts(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    log = tmp_path / "log"
    log.write_text(TEXT.replace('"n2"', '"n\\u001b2"') + "foreign\n")

    def run(*flags: str) -> tuple[str, str]:
        assert main(["explain", str(log), *flags]) == 0
        return tuple(capsys.readouterr())

    out, err = run("-w", "json")
    assert list(json.loads(out)) == ["unseen", "incidents", "changes", "warnings", "now"]
    incidents = json.loads(out)["incidents"]
    assert list(incidents[0]) == [
        "kind",
        "node",
        "began",
        "ended",
        "summary",
        "advice",
        "evidence",
        "cluster",
        "intervals",
    ]
    assert "Skipped 1 unrecognized line." in err
    out, _ = run("--verbose")
    assert out.startswith("There is no log of")
    assert "│ n 1" in out
    assert "n\\x1b2" in out
    assert "\x1b" not in out
    assert "No incidents match --until." in run("--until", "2020-01-01T00:00:00Z")[0]
    unanswered = " ".join(run("--lock", "report")[0].split())
    assert "No line tells how that lock was lost." in unanswered
    assert "--namespace shop/" in unanswered
    assert unanswered.count("a later change may be missing") == 1
    assert main(["explain", str(tmp_path / "absent")]) == 1


@pytest.mark.parametrize("form", ["simple", "json", "jsonl"])
@pytest.mark.parametrize(("data", "note"), [(b"", "Read 0"), (b"foreign\n", "Skipped 1"), (b"PK\x03\x04", "unpack")])
def test_the_command_fails_without_any_event(
    form: str, data: bytes, note: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "log").write_bytes(data)
    assert main(["explain", str(tmp_path / "log"), "-w", form]) == 1
    out, err = capsys.readouterr()
    assert not out
    assert note in err
    assert "no log event" in err


@pytest.mark.parametrize("field", ["level", "error", "condition", "other"])
@pytest.mark.parametrize("brackets", [("[", "]"), ('{"a":', "}")], ids=["lists", "objects"])
def test_a_deeply_nested_field_is_cut_off(field: str, brackets: tuple[str, str], tmp_path: Path) -> None:
    deep = f'{LINES[2][:-1]},"{field}":{brackets[0] * 1000}1{brackets[1] * 1000}}}'
    reader, events = collector()
    reader.read([deep])
    assert len(str(events[0][field])) < 200
    (tmp_path / "log").write_text(f"{TEXT}{deep}\n")
    assert main(["explain", str(tmp_path / "log"), "-v", "-w", "json"]) == 0


def test_common_warnings_are_one_line_and_all_else_is_told(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    logged = [
        {"event": "log.condition.ended", "condition": "wal.sync.slow", "ms": 130, "count": 4},
        {"event": "http.check.failed", "reason": "not now"},
        {"event": "peer.task.failed", "error": "KeyError: 7"},
        {"event": "backup.file.failed", "error": "read-only file system"},
    ]
    log = tmp_path / "log"
    log.write_text("".join(json.dumps({"ts": "2027-01-15T08:00:00Z", "node": "n1", **one}) + "\n" for one in logged))

    def run(*flags: str) -> str:
        assert main(["explain", str(log), *flags]) == 0
        return capsys.readouterr().out

    short = run()
    assert "\nWarnings: http.check.failed, wal.sync.slow. --verbose shows them.\n" in short
    assert [text in short for text in ("KeyError: 7", "read-only file system", "not now")] == [True, True, False]
    assert "n1 logged http.check.failed 1 time (reason: not now)" in run("-v")
    assert len(json.loads(run("-w", "json"))["warnings"]) == 2


def test_changes_are_one_line_but_deletes_of_ranges_are_told(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    logged = [
        {"event": "node.cluster.restored"},
        *({"event": "client.access.changed", "operation": "user_add", "users": [user]} for user in ("ann", "bob")),
        {"event": "client.order.ended", "operation": "defragment", "outcome": "done"},
        {"event": "client.keys.deleted", "keys": 3, "prefix": "config/", "start": "config/", "revision": 9},
        {"event": "cluster.member.added", "member": "ff", "name": "n2", "role": "leader"},
    ]
    lines = [{"ts": f"2027-01-15T08:0{at}:00Z", "node": "n1", "level": "info", **one} for at, one in enumerate(logged)]
    log = tmp_path / "log"
    log.write_text("".join(json.dumps(line) + "\n" for line in lines))

    def run(*flags: str) -> str:
        assert main(["explain", str(log), *flags]) == 0
        return capsys.readouterr().out

    short = run()
    assert "\nChanges: cluster restored; user_add (2), defragment requested by a client. --verbose shows" in short
    assert "deleted 3 keys with the prefix config/" in short
    assert "The member n2 was added." in short
    assert "bob" not in short
    assert run("--verbose").count("A client changed the access") == 2
    assert len(json.loads(run("-w", "json"))["changes"]) == len(logged)
    assert "The cluster was created by a restore" in run("--lock", "report")
