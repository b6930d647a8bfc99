"""Each guarantee of a watch, broken once."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest

from coord.protocol.ops import Op
from coord.testing.checks.history import Kind, WatchEnd, WatchEvents, WatchProgress, WatchRecord
from simulators.checks.watches import check_watches
from tests.simulation.checks.histories import PerfectServer


def scenario(*, asked: int = 1, prev_kv: bool = True) -> tuple[PerfectServer, WatchRecord]:
    """Return a watch that received every event: puts, a second put of a key, and a revision with two events."""
    server = PerfectServer(random.Random(1))
    server.put(b"a", b"1")
    server.put(b"b", b"2")
    server.put(b"a", b"3")
    puts = [[int(Op.PUT), [key, key + b"4"]] for key in (b"a", b"b")]
    server.do("someone", Kind.WRITE, [0, int(Op.TXN), None, [[], puts, []]])
    return server, server.watch(asked=asked, prev_kv=prev_kv)


def swap(record: WatchRecord) -> None:
    record.received[0], record.received[1] = record.received[1], record.received[0]


def lose(record: WatchRecord) -> None:
    del record.received[1]


def repeat(record: WatchRecord) -> None:
    record.received.insert(2, record.received[1])


def halve(record: WatchRecord) -> None:
    item = record.received[3]
    assert isinstance(item, WatchEvents)
    del item.events[1]


def halve_and_say_so(record: WatchRecord) -> None:
    item = record.received[3]
    assert isinstance(item, WatchEvents)
    item.events = item.events[:1]
    item.is_fragment = True


def overtake(record: WatchRecord) -> None:
    record.received.insert(2, WatchProgress(5))
    del record.received[3:]


def forget_before(record: WatchRecord) -> None:
    item = record.received[2]
    assert isinstance(item, WatchEvents)
    item.events[0][2] = None


def go_back(record: WatchRecord) -> None:
    record.received.append(WatchProgress(3))


def start_below(record: WatchRecord) -> None:
    record.start = record.requested_start = 3


def start_elsewhere(record: WatchRecord) -> None:
    record.start = 2


def end_and_go_on(record: WatchRecord) -> None:
    record.received.insert(1, WatchEnd(0, "no leader"))


def end_without_cause(record: WatchRecord) -> None:
    record.received.append(WatchEnd(4, "compacted"))


VIOLATIONS: dict[Callable[[WatchRecord], None], str] = {
    swap: "late",
    lose: "got 0 of 1 events of revision 3",
    repeat: "got revision 3 again",
    halve: "got 1 of 2 events of revision 5",
    halve_and_say_so: "got 1 of 2 events of revision 5",
    overtake: "got 0 of 1 events of revision 4",
    forget_before: "not [",
    go_back: "progress went back",
    start_below: "below its start",
    start_elsewhere: "though 1 was asked for",
    end_and_go_on: "after its end",
    end_without_cause: "that never was",
}


def test_a_complete_watch_is_accepted() -> None:
    for asked, prev_kv in ((1, True), (3, True), (1, False)):
        server, _ = scenario(asked=asked, prev_kv=prev_kv)
        assert check_watches(server.history, server.model) == []


@pytest.mark.parametrize("violate", VIOLATIONS, ids=lambda violate: violate.__name__)
def test_each_violation_is_found(violate: Callable[[WatchRecord], None]) -> None:
    server, record = scenario()
    violate(record)
    found = check_watches(server.history, server.model)
    assert any(VIOLATIONS[violate] in what for what in found), found


def test_a_filter_leaves_out_what_it_says() -> None:
    server, record = scenario()
    record.key = b"b"
    record.range_end = b""
    found = check_watches(server.history, server.model)
    assert any("events of revision 2" in what for what in found), found
    server, record = scenario()
    record.no_put = True
    assert check_watches(server.history, server.model)


def test_a_watch_resumes_after_its_last_whole_revision() -> None:
    _, record = scenario()
    assert record.next_revision == 6
    halve_and_say_so(record)
    record.received = record.received[:4]
    assert record.next_revision == 5


def test_a_watch_without_a_start_revision_starts_after_all_acknowledged_writes() -> None:
    server = PerfectServer(random.Random(1))
    server.put(b"a", b"1")
    record = server.watch(asked=0)
    server.put(b"a", b"2")
    assert record.start == 3
    record.received = []
    assert check_watches(server.history, server.model) == []
    record.start = 2
    assert any("before what was acknowledged" in what for what in check_watches(server.history, server.model))
    record.start = 4
    assert any("behind a write that came later" in what for what in check_watches(server.history, server.model))


def test_a_compacted_start_ends_with_the_revision() -> None:
    server, record = scenario()
    server.do("someone", Kind.WRITE, [0, int(Op.COMPACT), None, [5]])
    record.received = [WatchEnd(5, "compacted")]
    assert check_watches(server.history, server.model) == []
    record.received = []
    assert check_watches(server.history, server.model) == []


def test_progress_before_the_start_is_found() -> None:
    server, record = scenario(asked=4)
    record.received.insert(0, WatchProgress(3))
    assert check_watches(server.history, server.model) == []
    record.received[0] = WatchProgress(2)
    (found,) = check_watches(server.history, server.model)
    assert "before its start" in found
