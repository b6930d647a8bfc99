"""A read, from its request until its reply."""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import Any

from attrs import define

from coord.node.ports import Sink

Steps = Generator[None, None, bytes | None]
"""Returns the encoded result, or None if the request is answered in another way."""
Serve = Callable[[], bytes | Steps | None]
"""Makes the reply: at once, in slices, or later by itself (None)."""


@define(eq=False)
class Read:
    """One request that waits. `serve` is called once a ReadIndex round confirms that the state is current."""

    sink: Sink
    request_id: int
    deadline: float
    serve: Serve
    min_revision: int = 0
    revision: int = 0
    """The revision that is shown by a read in slices."""
    method: int = 0
    arguments: Sequence[Any] = ()
    """What the client has asked for. Its permissions are checked when it is served, by the state that it sees."""
    key: bytes = b""
    """The key, if this is a plain get. Most reads are, and so two comparisons check their permission."""
    is_due: Callable[[int], bool] | None = None
    """Makes a read urgent: it is served when this is true for the index of its round, whatever is applied."""
