"""Flags, settings and times read the same durations."""

from __future__ import annotations

import pytest

from coord.cli.flags import days_value, duration_value
from coord.cli.signals import TTL
from coord.config import load
from coord.config.quantities import duration_ms
from coord.store.offline.replay import time_text
from coord.text.moments import parse_time_ms
from coord.text.sizes import size_bytes


@pytest.mark.parametrize(("text", "seconds"), [("30s", 30), ("1d", 86_400), ("1.5w", 907_200), ("1 h 2 min", 3720)])
def test_a_duration_means_the_same_everywhere(text: str, seconds: int) -> None:
    assert duration_value(text) == TTL.read(text) == seconds
    assert duration_ms(text, plain_ms=1) == 10**12 - parse_time_ms(text, 10**12) == seconds * 1000


def test_a_count_keeps_its_unit_and_is_never_rounded() -> None:
    assert (TTL.read("30"), TTL.read("0x1d"), days_value("30"), days_value("2w")) == (30, 29, 30, 14)
    with pytest.raises(ValueError, match="not a whole number of seconds"):
        TTL.read("1500ms")


def test_sizes_are_read_as_kubernetes_writes_them() -> None:
    assert {size_bytes(text) for text in ("8Gi", "8GiB", "8 gib")} == {8 << 30}
    assert {size_bytes(text) for text in ("8G", "8GB", "8000000k")} == {8 * 10**9}


@pytest.mark.parametrize(
    ("name", "text", "meanings"),
    [
        ("backup-interval", "86400", ["86.4s"]),
        ("corrupt-check-time", "60000", ["1m"]),
        ("auto-compaction-retention", "3600", ["3600h"]),
        ("auto-compaction-retention", "1", []),
        ("backup-interval", "1d", []),
        ("corrupt-check-time", "0", []),
        ("election-timeout", "1000", []),
    ],
)
def test_a_bare_number_is_stated_unless_it_is_usual_in_etcd(name: str, text: str, meanings: list[str]) -> None:
    config = load({name: text, "backup-dir": "backups"}, {}, str)
    assert config.without_unit == tuple((name, text, meaning) for meaning in meanings)


def test_the_time_that_a_restore_prints_is_exact() -> None:
    assert parse_time_ms(time_text(1_800_000_000_123), 0) == 1_800_000_000_123
