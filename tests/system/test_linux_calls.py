"""The calls work on each build of Python, whether its `os` has them or not."""

from __future__ import annotations

import os
import socket
import sys
from pathlib import Path

import pytest

from coord.system.linux_calls import memory_file, write_without_waiting

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has these calls")


@pytest.fixture(autouse=True, params=["as built", "without the calls"])
def _python(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "without the calls":
        monkeypatch.delattr(os, "memfd_create", raising=False)
        monkeypatch.delattr(os, "RWF_NOWAIT", raising=False)


def test_a_file_lies_in_memory_and_is_not_inherited() -> None:
    descriptor = memory_file("name")
    assert descriptor is not None
    with os.fdopen(descriptor, "wb"):
        assert str(Path(f"/proc/self/fd/{descriptor}").readlink()).startswith("/memfd:name")
        assert not os.get_inheritable(descriptor)


@pytest.mark.limit(30)
def test_a_write_to_a_full_blocking_socket_does_not_wait() -> None:
    writer, reader = socket.socketpair()

    def fill() -> None:
        while write_without_waiting(writer.fileno(), bytes(4096)):
            pass

    with writer, reader:
        assert write_without_waiting(writer.fileno(), b"a\0b") == 3
        assert reader.recv(10) == b"a\0b"
        with pytest.raises(BlockingIOError):
            fill()
