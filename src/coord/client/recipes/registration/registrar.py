"""The desired state of a registered instance, and the steps that make its key match that state. It does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from attrs import define, field, frozen

from coord.client import requests
from coord.client.recipes.lease.keys import remove_key
from coord.client.recipes.registration.instances import instance_key
from coord.client.steps import Steps, call
from coord.client.txn import Key, key_bytes
from coord.protocol.services import encode_document


@frozen
class InstanceKey:
    """Reserves an instance's key within the session that it was first registered with.

    This keeps two tasks from registering the same service under one session.
    """

    key: bytes
    lease: int
    name: str
    advice: ClassVar[str] = (
        "a session can register only one instance of a service, so use a separate session for each task"
    )

    def leave(self) -> Steps[None]:
        """Delete the instance's key from the store."""
        yield from remove_key(self.key, self.lease)


@define(eq=False)
class Registrar:
    """Keeps one service instance's key in the desired state: present while it is healthy, and absent otherwise.

    The key moves to a new lease whenever a session is lost. Unlike a lock, a registration confers no ownership (S28),
    so it is safe to run `reconcile` at any time.
    """

    service: Key
    address: str
    metadata: Mapping[str, Any] | None = None
    is_healthy: bool = True
    """Whether the instance passes its health checks. If False, `reconcile` deletes its key."""
    lease: int = 0
    """The id of the lease that the instance's key is attached to, or 0 while there is none. `move_to` sets it."""
    _document: bytes = b""
    _actual: bytes | None = field(default=None, init=False)
    """The value that the instance's key was last known to have in the cluster; None if the key is absent."""
    _is_certain: bool = field(default=True, init=False)
    """True if `_actual` is reliable. It is False while a write is in flight, and after one has failed."""

    def __attrs_post_init__(self) -> None:
        instance_key(self.service, 0)
        self.set_metadata(self.metadata)

    @property
    def key(self) -> bytes:
        """The key of the instance, which changes with its lease."""
        return instance_key(self.service, self.lease)

    @property
    def title(self) -> str:
        """What messages call the registration."""
        return f"registration of {key_bytes(self.service).decode(errors='backslashreplace')}"

    @property
    def is_registered(self) -> bool:
        """True if the instance is healthy, and its key is known to hold the current address and metadata."""
        return self.is_healthy and self.is_reconciled

    @property
    def is_reconciled(self) -> bool:
        """True if the instance is in the registry as desired, or is deregistered because it is not healthy."""
        return self._is_certain and self._actual == self._desired and self.lease > 0

    @property
    def _desired(self) -> bytes | None:
        return self._document if self.is_healthy else None

    def held_keys(self) -> list[bytes]:
        """Return the instance's key in a list, or an empty list if it is not registered."""
        return [] if self._actual is None else [self.key]

    def set_metadata(self, metadata: Mapping[str, Any] | None) -> None:
        """Replace the metadata. Raises `TypeError` or `ValueError` if it is invalid."""
        self._document = encode_document(self.address, metadata)
        self.metadata = metadata

    def move_to(self, lease: int) -> None:
        """Change to another lease, or to 0 while there is none. The old key disappears with the old lease."""
        self.lease = lease
        self._actual = None
        self._is_certain = True

    def reset_after_fork(self) -> None:
        """Treat the instance as unregistered in a forked child, because its key belongs to the parent (S21)."""
        self.move_to(0)

    def reconcile(self) -> Steps[None]:
        """Put or delete the instance's key until it matches the desired state, which may change in the meantime."""
        while not self.is_reconciled:
            desired = self._desired
            self._is_certain = False
            if desired is None:
                yield from call(requests.delete(self.key))
            else:
                yield from call(requests.put(self.key, desired, self.lease))
            self._actual = desired
            self._is_certain = True

    def confirm(self) -> Steps[None]:
        """Read the instance's key, so that the next `reconcile` repairs it if it is missing or was changed.

        Keys get deleted by mistake, and a restored backup may contain the lease but not the key.
        """
        reply = yield from call(requests.range_(self.key, {}, 0))
        kvs = reply.answer.kvs
        self._actual = kvs[0].value if kvs and kvs[0].lease == self.lease else None
