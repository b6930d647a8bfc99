"""The key of a registered instance: its desired state, and the steps that reconcile the cluster with it. Pure."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, ClassVar

from attrs import define, field, frozen

from coord.client import requests
from coord.client.program.misuse import true_with_warning
from coord.client.recipes.locks.lease.claims import remove_key
from coord.client.recipes.views.discovery.instances import Instance, instance_key
from coord.client.steps import Steps, call
from coord.client.txn import Key, key_bytes
from coord.protocol.services import encode_document
from coord.types import LeaseId


@frozen
class InstanceClaim:
    """The key of an instance under the session that it was registered with."""

    key: bytes
    lease: int
    name: str
    advice: ClassVar[str] = "a session registers one instance of a service, so use a session for each task"

    def leave(self) -> Steps[None]:
        """Remove the key."""
        yield from remove_key(self.key, self.lease)


def instance_claim(service: Key, lease: int) -> InstanceClaim:
    """Return the claim of an instance of `service` under a lease."""
    shown = key_bytes(service).decode(errors="backslashreplace")
    return InstanceClaim(instance_key(service, lease), lease, f"registration of {shown}")


@define(eq=False)
class Registrar:
    """An instance of a service, under one lease after another. It is deregistered while it is not healthy.

    This describes a desired state, not an ownership (S28). `reconcile` may run at any time.
    """

    service: Key
    address: str
    metadata: Mapping[str, Any] | None = None
    is_healthy: bool = True
    """If False, the instance is deregistered."""
    lease: int = 0
    """The lease of the key; `move_to` sets it."""
    _document: bytes = b""
    _actual: bytes | None = field(default=None, init=False)
    """The value of the key; None if the key is absent."""
    _is_certain: bool = field(default=True, init=False)
    """True if `_actual` is right, and no write in flight can change it."""

    def __attrs_post_init__(self) -> None:
        instance_key(self.service, 0)
        self.set_metadata(self.metadata)

    @property
    def key(self) -> bytes:
        """The key of the instance, which changes with its lease."""
        return instance_key(self.service, self.lease)

    @property
    def is_registered(self) -> bool:
        """True if the instance is in the registry as desired."""
        return self.is_healthy and self.is_reconciled

    @property
    def is_reconciled(self) -> bool:
        """True if the instance is in the registry as desired, or is deregistered because it is not healthy."""
        return self._is_certain and self._actual == self._desired and self.lease > 0

    @property
    def _desired(self) -> bytes | None:
        return self._document if self.is_healthy else None

    def held_keys(self) -> list[bytes]:
        """Return the key of the instance, if it is in the registry."""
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

    def reconcile(self) -> Steps[None]:
        """Bring the registry to the desired state, with changes that come meanwhile."""
        while not self.is_reconciled:
            desired = self._desired
            self._is_certain = False
            if desired is None:
                yield from call(requests.delete(self.key, False, None, False))
            else:
                yield from call(requests.put(self.key, desired, self.lease, False, False, False))
            self._actual = desired
            self._is_certain = True

    def confirm(self) -> Steps[None]:
        """Check whether the key is still there.

        Keys get deleted by mistake, and a restored backup may have only the lease.
        """
        reply = yield from call(requests.range_(self.key, {}, 0))
        kvs = reply.answer.kvs
        self._actual = kvs[0].value if kvs and kvs[0].lease == self.lease else None


class RegistrationState(ABC):
    """What the registrations of both clients report."""

    def __init__(self, registrar: Registrar, lease: int) -> None:
        self._registrar = registrar
        self._claim = instance_claim(registrar.service, lease)
        self._is_entered = False

    def __bool__(self) -> bool:
        return self._is_open or true_with_warning("enter it and test `.is_registered`")

    @property
    def _is_open(self) -> bool:
        return self._is_entered

    def __repr__(self) -> str:
        state = "registered" if self.is_registered else f"not registered: {self.why_not}"
        return f"<{self._claim.name} at {self._registrar.address}, {state}>"

    @property
    def instance(self) -> Instance:
        """The instance, as others see it while it is registered."""
        registrar = self._registrar
        metadata = MappingProxyType(dict(registrar.metadata or {}))
        return Instance(registrar.address, metadata, registrar.key, LeaseId(registrar.lease))

    @property
    def is_registered(self) -> bool:
        """True if the instance is in the registry, as far as is known."""
        return self._registrar.is_registered

    @property
    def is_healthy(self) -> bool:
        """True if its checks pass, or if it has none."""
        return self._registrar.is_healthy

    @property
    @abstractmethod
    def why_not(self) -> str:
        """Why it is not registered."""
