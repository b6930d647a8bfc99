"""Events that repeat are written at their start and their end, and recent ones stay in memory."""

import json
from typing import Any

import pytest

from coord.cli.commands.nodes.dev.log_format import DELAYS, format_event, is_shown
from coord.limits import CONDITIONS_PER_EVENT_MAX, RECENT_EVENTS_BYTES_MAX
from coord.observe.event_spec import Level
from coord.observe.events import CATALOGUE, CONDITIONS
from coord.observe.log import Log, RecordingLog
from coord.observe.output import MemoryOutput
from coord.observe.recent import page
from coord.server.tls.weak_settings import WARN_INTERVAL_S


class Rig:
    def __init__(self, **options: Any) -> None:
        self.now = 0.0
        self.output = MemoryOutput()
        self.log = Log(self.output, clock=lambda: self.now, **options)

    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.log.pump()

    def lines(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.output.lines]


def test_a_condition_is_one_line_at_its_start_and_one_at_its_end() -> None:
    rig = Rig()
    for ms in (110, 300, 120):
        rig.log("wal.sync.slow", ms=ms, bytes=ms, entries=1)
        rig.wait(5)
    assert len(rig.lines()) == 1
    rig.wait(5)
    start, end = rig.lines()
    assert (start["event"], start["ms"], start["began"]) == ("wal.sync.slow", 110, True)
    counts = {"count": 3, "lasted_ms": 10_000, "total_ms": 530, "quiet_ms": 10_000, "ms": 300, "bytes": 300}
    assert end.items() >= {"condition": "wal.sync.slow", "began_seq": 1, "level": "warn", **counts}.items()
    assert "began" not in end


def test_a_long_stall_does_not_hide_behind_a_short_one() -> None:
    rig = Rig()
    for ms in (110, 2300, 2400):
        rig.log("wal.sync.slow", ms=ms, bytes=1, entries=1)
    rig.log.end_conditions()
    ends = [(110, None), (110, "worse"), (2300, None), (2400, "shutdown")]
    assert [(line["ms"], line.get("ended_by")) for line in rig.lines()] == ends


def test_short_stalls_neither_hide_long_ones_nor_join_them() -> None:
    rig = Rig()
    for ms in (2000, 150, 150, 150, 150, 150, 1900, 1800):
        rig.log("lease.clock.delayed", ms=ms)
        rig.wait(2)
    rig.wait(10)
    long = [(line["ms"], line.get("count")) for line in rig.lines() if line["ms"] > 150]
    assert long == [(2000, None), (2000, 1), (1900, None), (1900, 2)]


def test_a_link_ends_the_failed_dials_of_its_member_alone() -> None:
    rig = Rig()
    for member in (2, 3, 2, 3):
        rig.log("peer.link.failed", member=member, error="refused")
    rig.log("peer.link.opened", member=3)
    assert [(line["member"], line.get("count")) for line in rig.lines()] == [
        ("2", None),
        ("3", None),
        ("3", None),
        ("3", 2),
    ]


def test_a_crowd_gets_a_bounded_number_of_lines_and_all_are_counted() -> None:
    rig = Rig()
    for number in range(1_000):
        rig.log("client.connection.refused", peer=f"10.0.0.{number % 100}:{number}", status=0, reason="no")
    rig.wait(10)
    assert len(rig.lines()) == 2 * (CONDITIONS_PER_EVENT_MAX + 1)
    assert sum(line.get("count", 0) for line in rig.lines()) == 1_000


def test_only_equal_votes_are_left_out() -> None:
    rig = Rig()
    for term in (1, 1, 1, 2):
        rig.log("raft.vote.granted", pre=True, candidate=2, term=term)
    rig.log("raft.leader.found", leader=2)
    assert [line.get("count") for line in rig.lines()] == [None, None, None, 3]


def test_the_table_of_conditions_fits_the_catalogue() -> None:
    for name, condition in CONDITIONS.items():
        spec = CATALOGUE[name]
        assert not spec.limited, name
        assert set(condition.until) <= CATALOGUE.keys(), name
        assert not spec.fields.keys() & {"began", *CATALOGUE["log.condition.ended"].fields}, name


@pytest.mark.slow
def test_memory_keeps_json_at_any_level_and_a_flood_pushes_out_only_itself() -> None:
    rig = Rig(level=Level.ERROR, console=True)
    rig.log("raft.election.won", votes=2, quorum=2)
    for _ in range(1_500):
        rig.log("config.flag.ignored", reason="x" * 1_000)
    lines, has_more = page(rig.log.recent.lines, 0, 2 * RECENT_EVENTS_BYTES_MAX)
    assert not rig.output.lines
    assert not has_more
    assert sum(map(len, lines)) < RECENT_EVENTS_BYTES_MAX
    assert json.loads(lines[0])["event"] == "raft.election.won"
    assert json.loads(lines[-1])["seq"] == 1_501 == len(lines) + rig.log.recent.dropped
    assert page(rig.log.recent.lines, 1, 1) == (lines[1:2], True)


def test_coord_dev_hides_the_short_stalls_of_a_busy_laptop() -> None:
    rig = Rig()
    for ms in (300, 1_500):
        rig.log("lease.clock.delayed", ms=ms)
        rig.wait(10)
    assert [is_shown(line, False) for line in rig.lines()] == [False, False, True, True]
    assert {name for name, condition in CONDITIONS.items() if condition.is_timed} == DELAYS


def test_coord_dev_tells_the_end_of_a_condition_in_words() -> None:
    rig = Rig()
    for ms in (1_200, 1_500):
        rig.log("wal.sync.slow", ms=ms, bytes=1, entries=1)
        rig.wait(6)
    rig.log("peer.link.failed", member=2, error="refused")
    rig.wait(6)
    rig.log.end_conditions()
    assert [format_event(line, "", {"2": "n2"}, False)[13:].strip() for line in rig.lines()[2:]] == [
        "wal.sync.slow is over: it occurred 2 times in 6.0 s, for up to 1.5 s  log.condition.ended term=0",
        "peer.link.failed (n2) ends with the process: it occurred once  log.condition.ended term=0",
    ]


@pytest.mark.parametrize(
    ("events", "interval_s", "ending"),
    [
        ("backup.file.started backup.file.failed backup.schedule.late", 86_400, "backup.file.finished"),
        ("backup.file.kept", 86_400, "backup.file.pruned"),
        ("archive.disk.failed", 60, "archive.disk.recovered"),
        ("cluster.version.refused", 86_400, "cluster.version.changed"),
        ("snapshot.file.started snapshot.file.failed", 1, "snapshot.file.finished"),
        ("snapshot.transfer.started snapshot.transfer.failed", 1, "snapshot.transfer.finished"),
        ("snapshot.receipt.started snapshot.receipt.refused snapshot.receipt.failed", 1, "snapshot.state.installed"),
        ("raft.peer.probing raft.peer.snapshot", 1, "raft.peer.replicating"),
    ],
)
def test_tries_that_fail_are_counted_until_one_succeeds(events: str, interval_s: float, ending: str) -> None:
    rig = Rig()
    names = events.split()
    for number in range(5):
        fields = {"member": 2, "index": number, "error": f"{number} bytes are free", "reason": f"it needs {number}"}
        for name in names:
            rig.log(name, **{field: fields.get(field) for field in CATALOGUE[name].fields})
        rig.wait(interval_s)
    rig.log(ending)
    assert [line.get("count", line["event"]) for line in rig.lines()] == [*names, ending, *[5] * len(names)]


@pytest.mark.parametrize(
    ("event", "interval_s"),
    [("tls.setting.weak", WARN_INTERVAL_S), ("tls.files.refused", 605), ("raft.role.changed", 2)],
)
def test_a_reminder_is_written_once_for_each_reason(event: str, interval_s: float) -> None:
    rig = Rig()
    for _ in range(5):
        rig.log(event, reason="about n1")
        rig.log(event, reason="about n2")
        rig.wait(interval_s)
    rig.wait(10 * interval_s)
    assert [line.get("count") for line in rig.lines()] == [None, None, 5, 5]


def test_one_follower_that_catches_up_does_not_end_the_condition_of_another():
    log = RecordingLog()
    for _ in range(2):
        log("raft.peer.snapshot", peer=3, match=0, first_index=9)
    log("raft.peer.replicating", peer=2, match=20)
    assert not [line for line in log.output.lines if b"log.condition.ended" in line]


def test_each_successful_reset_of_roots_password_has_its_line():
    log = RecordingLog()
    for _ in range(2):
        log("node.root.reset", reason="")
    assert len(log.output.lines) == 2
