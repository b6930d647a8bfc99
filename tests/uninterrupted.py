"""Makes sure that the checks inside `pytest.raises` are reached."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def uninterrupted() -> Iterator[None]:
    """Fail the test unless the block runs to its end.

    The block of a lost lock raises when it ends. The `pytest.raises` around it would also accept the same error from an
    earlier line, or the cancellation that a loss causes, and the checks after that line would never run.
    """
    try:
        yield
    except BaseException as error:
        raise AssertionError(f"the block was interrupted by {error!r}") from error
