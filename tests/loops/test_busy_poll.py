"""When the poller polls for the next message without sleeping."""

from __future__ import annotations

import os

import pytest

from coord.loops.busy_poll import BUSY_POLL_S, SINGLE_SOCKET_PASSES, BusyPoll

SOON_S = BUSY_POLL_S / 4
LATER_S = BUSY_POLL_S * 4


def note(busy_poll: BusyPoll, passes: list[list[int]], gap_s: float = SOON_S) -> BusyPoll:
    for descriptors in passes:
        busy_poll.found([(fd, 1) for fd in descriptors])
        busy_poll.waited(gap_s)
    return busy_poll


def active() -> BusyPoll:
    busy_poll = note(BusyPoll(), [[7]] * 100)
    assert busy_poll.is_active
    return busy_poll


def test_a_fast_exchange_on_one_or_two_sockets_starts_busy_polling() -> None:
    assert not note(BusyPoll(), [[7]] * (SINGLE_SOCKET_PASSES + 1)).is_active
    assert note(BusyPoll(), [[7]] * 100).is_active
    assert note(BusyPoll(), [[7], [8]] * 50).is_active
    assert note(BusyPoll(), [[7], [7], [8]] * 50).is_active


@pytest.mark.parametrize("passes", [[[7, 8]], [[9], [8]], [[7], [9], [8]]])
def test_many_readable_sockets_stop_busy_polling(passes: list[list[int]]) -> None:
    busy_poll = note(active(), passes)
    assert not busy_poll.is_active
    assert not note(busy_poll, [[7], [8], [9]] * 100).is_active
    note(busy_poll, [[9]] * SINGLE_SOCKET_PASSES)
    assert busy_poll.is_active


def test_long_gaps_stop_busy_polling() -> None:
    assert not note(BusyPoll(), [[7]] * 100, LATER_S).is_active
    busy_poll = active()
    note(busy_poll, [[7]] * 20, LATER_S)
    assert not busy_poll.is_active
    note(busy_poll, [[7]] * 20)
    assert busy_poll.is_active


def test_a_sender_yields_its_cpu_only_while_busy_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    yields: list[None] = []
    monkeypatch.setattr(os, "sched_yield", lambda: yields.append(None))
    BusyPoll().sent()
    assert not yields
    active().sent()
    assert len(yields) == 1


def test_one_late_message_changes_nothing() -> None:
    assert note(active(), [[7]], LATER_S / 4 * 2).is_active


def test_a_contended_cpu_stops_busy_polling_for_fifty_messages() -> None:
    busy_poll = active()
    busy_poll.displaced()
    assert not busy_poll.is_active
    assert not note(busy_poll, [[7]] * 50).is_active
    assert note(busy_poll, [[7]] * 50).is_active
