"""The saved events outlast crashes and power cuts, stay small, and never fail a node."""

from __future__ import annotations

import json
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from coord.disk import RealDisk, RealFile
from coord.errors import DiskError
from coord.limits import SAVED_EVENTS_BYTES_MAX, SAVED_PROCESSES_MAX
from coord.observe import event_file
from coord.observe.event_file import SYNC_S, EventFile
from coord.observe.log import LogContext, RecordingLog
from coord.server.monitoring.event_saver import EventSaver
from coord.store.data_directory import open_data_directory
from coord.testing.sim.disk import SimDisk

PATH = Path("/data/events")
READY = {"client_urls": [], "peer_urls": [], "revision": 1, "auth": False, "ms": 1.0}


class Host:
    def __init__(self):
        self.disk = SimDisk()
        self.now_s = 1000.0
        self.booted_s = 0.0
        self.boot = 0
        self.disk.make_directory(PATH.parent)
        self.disk.sync_directory(PATH.parent.parent)
        self.start()

    def start(self):
        self.disk.restart()
        self.boot += 1
        self.log = log = RecordingLog()
        log.begin(lambda: int(self.now_s * 1e9), lambda: self.now_s, b"run")
        log.context = lambda: LogContext("n1", 0xC1)
        self.say("first")
        self.file = EventFile(self.disk, PATH, self.boot, log, lambda: self.now_s, lambda: self.now_s - self.booted_s)
        log.recent.follow(self.file.add)
        log("node.service.ready", **READY)
        self.run(0)

    def say(self, text):
        self.log("config.flag.ignored", reason=text)

    def run(self, seconds):
        for step in (0, *[1] * seconds):
            self.now_s += step
            self.pause_s = self.file.save()
            self.log.pump()

    def cut_power(self):
        self.disk.crash(lambda choices: 0)
        self.booted_s = self.now_s + 1

    @property
    def earlier(self):
        return {one.boot: [json.loads(line) for line in one.lines.values()] for one in self.log.recent.earlier}

    @property
    def downtime(self):
        return next(iter(self.log.of("node.downtime.measured")), None)

    @property
    def size(self):
        return self.disk.open(PATH).size()


def test_a_crash_is_dated_to_the_second_and_keeps_each_line():
    host = Host()
    host.run(7)
    host.say("last")
    host.run(0)
    lines = host.log.recent.lines
    host.now_s = host.now_s + 10
    host.start()
    assert host.downtime == {"boot": 2, "ms": 10_000, "state": "serving", "cluster_id": 0xC1, "uptime_ms": None}
    assert [(one.boot, one.cluster, one.lines) for one in host.log.recent.earlier] == [(1, "c1", lines)]


def test_a_power_cut_takes_back_only_the_time_since_the_last_sync():
    host = Host()
    host.say("early")
    host.run(64)
    host.cut_power()
    host.now_s += 30
    host.start()
    assert (host.downtime["ms"], host.downtime["uptime_ms"]) == (34_000, 29_000)
    assert host.earlier[1][-1]["reason"] == "early"


@pytest.mark.parametrize(
    ("event", "fields", "state"),
    [
        ("node.shutdown.started", {"reason": ""}, "stopping"),
        ("node.process.failed", {"actor": "", "error": ""}, "failed"),
    ],
)
def test_a_process_that_ends_says_so_and_begins_no_sync(event, fields, state):
    host = Host()
    host.log(event, **fields)
    host.disk.operations.clear()
    host.run(10)
    assert not [one for one in host.disk.operations if "sync" in one]
    host.start()
    assert host.downtime["state"] == state


def test_an_idle_node_writes_one_block_in_place_and_a_slow_disk_gets_few_syncs():
    host = Host()
    size = host.size
    host.disk.operations.clear()
    host.run(60)
    syncs = [one for one in host.disk.operations if "sync" in one]
    assert (len(syncs), host.size) == (60 / SYNC_S, size)
    assert set(host.disk.operations) - set(syncs) == {"write events at 0, 512 of 512 bytes"}

    def take_long(operation):
        host.now_s += "sync" in operation

    host.disk.observer = take_long
    host.disk.operations.clear()
    host.run(60)
    assert sum("sync" in one for one in host.disk.operations) == 1


@pytest.mark.slow
def test_a_flood_is_slowed_down_and_pushes_out_only_itself():
    host = Host()
    host.log("raft.election.won", votes=2, quorum=2)
    assert host.pause_s < 0.1
    for _ in range(40):
        for _ in range(100):
            host.say("x" * 1_000)
        before = host.size
        host.run(0)
        assert host.size < min(before + 80_000, 2.2 * SAVED_EVENTS_BYTES_MAX)
    assert host.pause_s == 1
    host.say("last")
    host.run(0)
    host.start()
    assert [line["event"] for line in host.earlier[1][:2]] == ["node.service.ready", "raft.election.won"]
    assert host.earlier[1][-1]["reason"] == "last"
    assert sum(map(len, host.log.recent.earlier[0].lines.values())) < SAVED_EVENTS_BYTES_MAX


def test_a_crash_loop_keeps_its_beginning_and_what_came_before():
    host = Host()
    for life_s in [86_400] * 3 + [5] * 50:
        host.now_s += life_s
        host.start()
    assert list(host.earlier) == [1, 2, 3, 4, *range(42, 54)]
    for _ in range(SAVED_PROCESSES_MAX + 2):
        host.now_s += 86_400
        host.start()
    assert list(host.earlier) == list(range(host.boot - SAVED_PROCESSES_MAX, host.boot))


@pytest.mark.parametrize("damage", ["torn", "flipped", "head", "huge", "junk"])
def test_damage_costs_only_what_it_hits(damage):
    host = Host()
    host.say("last")
    host.run(0)
    file = host.disk.open(PATH)
    match damage:
        case "torn":
            file.truncate(host.size - 9)
        case "flipped":
            file.write(host.size - 9, [b"7"])
        case "head":
            file.write(500, [b"x"])
        case "huge":
            file.truncate(5 * SAVED_EVENTS_BYTES_MAX)
        case "junk":
            rows = (b"{", b"[]", b"[1,2]", b'[1,{"seq":"9"}]', b"\xff")
            file.write(host.size, [event_file._with_checksum(row) for row in rows])
    host.start()
    assert len(host.earlier[1]) == (2 if damage in ("torn", "flipped") else 3)
    assert (host.downtime is None) == (damage == "head")
    host.start()
    assert host.earlier[2][0]["reason"] == "first"
    assert host.size < 10_000


def test_the_file_of_a_later_release_is_replaced(monkeypatch):
    with monkeypatch.context() as later:
        later.setattr(event_file, "_FORMAT", 2)
        host = Host()
    host.start()
    assert (host.earlier, host.downtime) == ({}, None)
    host.start()
    assert list(host.earlier) == [2]


@pytest.mark.parametrize(("boots", "ahead_s", "kept"), [(1, 0, [1]), (-1, 0, []), (0, -60, [1])])
def test_no_time_is_told_after_an_old_release_on_a_new_identity_or_by_a_clock_in_the_past(boots, ahead_s, kept):
    host = Host()
    host.boot = host.boot + boots
    host.now_s = host.now_s + ahead_s
    host.start()
    assert (list(host.earlier), host.downtime) == (kept, None)


def test_a_full_disk_is_logged_once_and_the_time_is_still_saved():
    host = Host()
    host.disk.fill(0)
    for _ in range(30):
        host.say("lost")
        host.run(1)
    assert len(host.log.of("log.file.failed")) == 1
    host.disk.capacity_bytes = None
    host.say("saved")
    host.run(20)
    host.disk.fill(0)
    host.say("lost")
    host.run(3)
    assert len(host.log.of("log.file.failed")) == 2
    host.start()
    assert host.downtime["ms"] == 0
    assert "saved" in [line.get("reason") for line in host.earlier[1]]


def test_a_time_that_cannot_be_renewed_is_removed():
    host = Host()
    host.disk.write_budget_bytes = 0
    host.run(30)
    host.disk.write_budget_bytes = None
    host.start()
    assert host.downtime is None


def test_a_removed_file_is_made_again_from_memory():
    host = Host()
    host.start()
    host.disk.write_budget_bytes = 0
    host.run(3)
    host.disk.write_budget_bytes = None
    host.run(10)
    host.start()
    assert [lines[0]["reason"] for lines in host.earlier.values()] == ["first", "first"]


def test_a_directory_with_only_saved_events_is_empty(tmp_path):
    (tmp_path / "events").touch()
    directory = open_data_directory(RealDisk(), tmp_path, member=1, token="", random64=lambda: 1)
    directory.close()
    assert directory.is_new


def saver_in(path):
    log = RecordingLog()
    saver = EventSaver(log)
    saver.start(RealDisk(), SimpleNamespace(path=path, identity=SimpleNamespace(boot=1)))
    return log, saver


def test_the_thread_writes_the_last_lines(tmp_path):
    log, saver = saver_in(tmp_path)
    thread = saver._thread
    saver.start(RealDisk(), SimpleNamespace(path=tmp_path, identity=SimpleNamespace(boot=2)))
    log("node.process.failed", actor="node", error="the end")
    saver.stop()
    assert saver._thread is thread, "a second boot in one process goes on in the same file"
    thread.join()
    head, *_, last = (tmp_path / "events").read_bytes().splitlines()
    assert b"[1,2," in head
    assert b"the end" in last


@pytest.mark.parametrize("fault", ["hangs", "read-only"])
def test_a_bad_disk_holds_up_neither_a_start_nor_a_line_nor_a_stop(tmp_path, monkeypatch, fault):
    is_repaired = threading.Event()
    is_reached = threading.Event()

    def write(*_):
        is_reached.set()
        if fault == "hangs":
            is_repaired.wait()
        raise DiskError("Read-only file system")

    monkeypatch.setattr(RealFile, "write_synced", write)
    log, saver = saver_in(tmp_path)
    is_reached.wait()
    log("node.shutdown.started", reason="SIGTERM")
    time.sleep(0.01)
    saver.stop()
    assert fault != "hangs" or saver._thread.is_alive()
    is_repaired.set()
    saver._thread.join()
    log.pump()
    assert log.of("log.file.failed") == [{"error": "Read-only file system"}]
