"""Each format of a size, at the borders between its units."""

import pytest

from coord.text.sizes import human_bytes, show_size, size_bytes, size_text


@pytest.mark.parametrize(
    ("size", "text"),
    [
        (0, "0 B"),
        (9, "9 B"),
        (10, "10 B"),
        (999, "999 B"),
        (1000, "1.0 kB"),
        (10_000, "10 kB"),
        (20480, "20 kB"),
        (10**21, "1000 EB"),
        (1_500_000, "1.5 MB"),
        (10**9, "1.0 GB"),
    ],
)
def test_sizes_are_human_readable(size: int, text: str) -> None:
    assert human_bytes(size) == text


@pytest.mark.parametrize(
    ("size", "text"), [(1023, "1023 B"), (1024, "1.0 KiB"), (1572864, "1.5 MiB"), (1099511627776, "1024.0 GiB")]
)
def test_a_measured_size_has_binary_units(size: float, text: str) -> None:
    assert show_size(size) == text


def test_a_limit_is_exact() -> None:
    assert (size_text(1536 * 1024), size_text(2**24, " "), size_text(1025)) == ("1536KiB", "16 MiB", "1025")


def test_fractions_are_parsed_exactly_and_rounded_down() -> None:
    assert [size_bytes(text) for text in ("7", "1.9", "4.35kb", "0.25 MiB")] == [7, 1, 4350, 262144]
