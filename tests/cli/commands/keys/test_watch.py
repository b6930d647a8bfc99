"""`coord watch -i` answers `progress`, however busy the watched key is."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest

from coord.cli.commands.keys.watch import WatchArguments, _WatchPrinter
from coord.cli.event_commands import EventCommands
from coord.cli.output.jsonl import JsonLinesPrinter
from coord.client.responses import Batch, Header
from coord.errors import DeadlineExceeded
from coord.types import Revision


class BusyWatch:
    """A watch whose next batch is always there, until the user presses Ctrl-C after the tenth."""

    is_live = True

    def __init__(self, is_answered: bool) -> None:
        self.is_answered = is_answered
        self.revision = 0
        self.progress_requests = 0
        self._feed = SimpleNamespace(header=lambda revision: Header(1, 1, revision, 1))

    def next(self, timeout: float | None) -> Batch:
        if self.revision == 10:
            raise KeyboardInterrupt
        self.revision += 1
        return Batch(Revision(self.revision), ())

    def request_progress(self) -> None:
        self.progress_requests += 1
        if not self.is_answered:
            raise DeadlineExceeded("no answer")


def followed(watch: BusyWatch) -> _WatchPrinter:
    """Print all batches of the watch, after the user has typed `progress`."""
    client = SimpleNamespace(watch=lambda *_, **__: watch)
    arguments = WatchArguments(b"k", None, False, 0, False, False, ())
    watcher = _WatchPrinter(client, arguments, JsonLinesPrinter(), threading.Lock(), EventCommands())
    watcher.progress_requests.put(None)
    with pytest.raises(KeyboardInterrupt):
        watcher.follow(0.1)
    return watcher


def test_a_watch_without_a_connection_prints_its_buffered_events_first() -> None:
    watch = BusyWatch(is_answered=True)
    watch.is_live = False
    assert not followed(watch).progress_requests.empty()
    assert watch.progress_requests == 0


@pytest.mark.parametrize("is_answered", [True, False])
def test_progress_is_requested_once_although_the_watch_never_falls_silent(is_answered: bool) -> None:
    watch = BusyWatch(is_answered)
    watcher = followed(watch)
    assert watch.progress_requests == 1
    assert watcher.progress_requests.empty() is is_answered, "an unanswered request is kept for later"
