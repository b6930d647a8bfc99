"""Files that do not answer do not hold up the loop (S54)."""

from __future__ import annotations

import threading

import pytest
import trio

from coord.server.off_loop import Latest, off_loop


def test_a_stalled_read_leaves_the_last_value_and_its_late_result_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    answers = threading.Event()
    reads = []

    def read() -> int:
        reads.append(threading.current_thread())
        assert answers.wait(10)
        return len(reads)

    latest = Latest(read, 0)
    assert [latest.get(), latest.get()] == [0, 0]
    answers.set()
    latest._thread.join()
    assert len(reads) == 1
    answers.clear()
    assert latest.get() == 1
    answers.set()
    latest._thread.join()
    monkeypatch.setattr("coord.server.off_loop._WAIT_S", 10)
    assert latest.get() == 3


def test_only_a_shortage_of_threads_makes_the_loop_read(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise RuntimeError("can't start new thread")

    loop = threading.current_thread()
    assert trio.run(off_loop, threading.current_thread) is not loop
    monkeypatch.setattr(threading.Thread, "start", refuse)
    monkeypatch.setattr(trio.to_thread, "run_sync", refuse)
    assert trio.run(off_loop, threading.current_thread) is loop
    assert Latest(threading.current_thread, None).get() is loop
