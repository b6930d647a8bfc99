"""Which failures systemd answers with another start."""

from __future__ import annotations

import errno
import os

import pytest

from coord.errors import ConfigError
from coord.observe.log import RecordingLog
from coord.observe.sdnotify import Notifier
from coord.server.failure import report_failure


@pytest.mark.parametrize(
    ("number", "status"), [(errno.ENOSPC, 1), (errno.EADDRNOTAVAIL, 1), (errno.EACCES, os.EX_CONFIG)]
)
def test_a_full_disk_or_a_late_address_is_no_wrong_setting(number: int, status: int) -> None:
    error = ConfigError("no start")
    between = ValueError()
    error.__context__ = between
    between.__context__ = OSError(number, "")
    assert report_failure([error], RecordingLog(), Notifier(is_service=True)) == status
    assert report_failure([error], RecordingLog(), Notifier()) == 1
