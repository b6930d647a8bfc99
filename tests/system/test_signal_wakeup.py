"""A signal that another thread takes reaches its handler while the main thread waits."""

import os
import select
import signal
import threading

import pytest

from coord.system.signal_wakeup import WAKE_SIGNAL, waking_main_thread


def test_a_signal_to_another_thread_ends_the_wait_of_the_main_thread():
    timer = threading.Timer(0.1, lambda: signal.pthread_kill(threading.get_ident(), signal.SIGINT))
    ended = threading.Event()
    readable, writable = os.pipe()
    # Without the wakeup, the handler runs only after this ends the wait.
    rescue = threading.Timer(10, lambda: (ended.set(), os.write(writable, b".")))
    with waking_main_thread():
        rescue.start()
        with pytest.raises(KeyboardInterrupt):  # noqa: PT012
            timer.start()
            select.select([readable], [], [])
    rescue.cancel()
    os.close(readable)
    os.close(writable)
    assert not ended.is_set()


def test_the_wakeup_does_not_repeat_itself():
    calls = []
    with waking_main_thread():
        signal.signal(WAKE_SIGNAL, lambda *_: calls.append(True))
        signal.raise_signal(WAKE_SIGNAL)
        select.select([], [], [], 0.1)
    assert calls == [True]


def test_the_block_leaves_nothing_behind(monkeypatch):
    pipe = os.pipe()
    monkeypatch.setattr(os, "pipe", lambda: pipe)
    handler = signal.getsignal(WAKE_SIGNAL)
    threads = set(threading.enumerate())
    with waking_main_thread():
        (waker,) = (one for one in threading.enumerate() if one not in threads and one.name == "coord-wakeup")
    waker.join(10)
    assert signal.getsignal(WAKE_SIGNAL) == handler
    assert signal.set_wakeup_fd(-1) == -1
    for end in pipe:
        with pytest.raises(OSError, match="Bad file descriptor"):
            os.fstat(end)
