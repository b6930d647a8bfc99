"""Reads the values of options. Each parser raises a `ValueError` that says what is allowed."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import frozen

from coord.config.quantities import duration_ms
from coord.limits import QUOTA_BACKEND_BYTES_DEFAULT
from coord.text.durations import duration_text
from coord.text.sizes import size_bytes, size_text

QUOTA_OFF: Final = -1
"""The value of `quota_backend_bytes` that means that the quota is turned off."""
_CIPHER_SUITES: Final = {
    f"TLS_ECDHE_{key}_WITH_{in_iana}": f"ECDHE-{key}-{in_openssl}"
    for key in ("ECDSA", "RSA")
    for in_iana, in_openssl in (
        ("AES_128_GCM_SHA256", "AES128-GCM-SHA256"),
        ("AES_256_GCM_SHA384", "AES256-GCM-SHA384"),
        ("CHACHA20_POLY1305_SHA256", "CHACHA20-POLY1305"),
    )
}
_FEATURE_GATES: Final = (
    "AllAlpha", "AllBeta", "CompactHashCheck", "FastLeaseKeepAlive", "InitialCorruptCheck", "LeaseCheckpoint",
    "LeaseCheckpointPersist", "PriorityRequest", "SetMemberLocalAddr", "StopGRPCServiceOnDefrag",
    "TxnModeWriteWithSharedBuffer",
)  # fmt: skip


class TooHighError(ValueError):
    """A well-formed value is above its option's bound. `bound` is the text of the highest value."""

    def __init__(self, allowed: str, bound: str) -> None:
        super().__init__(allowed)
        self.bound = bound


def _within(value: int, low: int, high: int, allowed: str, bound: str) -> int:
    if value > high:
        raise TooHighError(allowed, bound)
    if value < low:
        raise ValueError(allowed)
    return value


def path(text: str) -> str:
    """Read a path."""
    if not text or not text.isprintable():
        raise ValueError("a path")
    if text != text.strip():
        raise ValueError("a path without leading or trailing whitespace")
    return text


def token(text: str) -> str:
    """Validate the value of `--initial-cluster-token`."""
    if not text or not text.isprintable():
        raise ValueError("a non-empty string without control characters")
    return text


def names(text: str) -> tuple[str, ...]:
    """Split a comma-separated list, and drop empty items."""
    return tuple(item.strip() for item in text.split(",") if item.strip())


@frozen
class Choice:
    """A parser that accepts one of `words`, ignoring case."""

    words: tuple[str, ...]

    def __call__(self, text: str) -> str:
        """Return the word in lower case."""
        if text.lower() not in self.words:
            raise ValueError(f"one of {', '.join(self.words)}")
        return text.lower()


def choice(*words: str) -> Choice:
    """Return a parser that accepts one of these words, ignoring case."""
    return Choice(words)


def integer(low: int, high: int) -> Callable[[str], int]:
    """Return a parser for a whole number within these bounds."""

    def parse(text: str) -> int:
        allowed = f"a whole number from {low} to {high}"
        if not (text.isascii() and text.isdigit()):
            raise ValueError(allowed)
        return _within(int(text), low, high, allowed, str(high))

    return parse


def boolean(text: str) -> bool:
    """Read true or false."""
    if text.lower() not in ("true", "false", "1", "0"):
        raise ValueError("true or false")
    return text.lower() in ("true", "1")


def milliseconds(low: int, high: int) -> Callable[[str], int]:
    """Return a parser for a duration within these bounds."""

    def parse(text: str) -> int:
        unit = f"; without a unit, {text} means milliseconds: did you mean {text}s?" if text.isdigit() else ""
        allowed = f"a duration from {duration_text(low)} to {duration_text(high)}{unit}"
        return _within(duration_ms(text, plain_ms=1), low, high, allowed, duration_text(high))

    return parse


def token_ttl(text: str) -> int:
    """Parse the lifetime of an auth token, and return it in milliseconds. A plain number is seconds."""
    return _within(duration_ms(text, plain_ms=1_000), 1_000, 30 * 86_400_000, "a duration from 1s to 720h", "720h")


def size(low: int, high: int) -> Callable[[str], int]:
    """Return a parser for a number of bytes within these bounds."""

    def parse(text: str) -> int:
        allowed = f"a size from {size_text(low)} to {size_text(high)}"
        return _within(size_bytes(text), low, high, allowed, size_text(high))

    return parse


def quota(text: str) -> int:
    """Read a quota as etcd does: 0 is the default, a negative number turns it off."""
    if text.startswith("-") and text[1:].isdigit():
        return QUOTA_OFF
    return size_bytes(text) or QUOTA_BACKEND_BYTES_DEFAULT


def feature_gates(text: str) -> tuple[str, ...]:
    """Read etcd's feature gates."""
    for gate in names(text):
        name, _, value = (part.strip() for part in gate.partition("="))
        if name not in _FEATURE_GATES or value.lower() not in ("true", "false", "t", "f", "1", "0"):
            raise ValueError(
                f"a list such as InitialCorruptCheck=true, using only the feature gates {', '.join(_FEATURE_GATES)}"
            )
    return names(text)


def cipher_suites(text: str) -> tuple[str, ...]:
    """Convert a list of cipher suites from their IANA names to OpenSSL's names.

    Suites that coord never offers are dropped, which is safe because it only narrows what is accepted.
    """
    given = (f"{name}_SHA256" if name.endswith("POLY1305") else name for name in names(text))
    suites = tuple(_CIPHER_SUITES[name] for name in given if name in _CIPHER_SUITES)
    if text and not suites:
        raise ValueError(f"a list with at least one of {', '.join(_CIPHER_SUITES)}")
    return suites


def retention_text(text: str) -> str:
    """Return the text unchanged. Its syntax depends on `--auto-compaction-mode`, so `load` parses it later."""
    return text
