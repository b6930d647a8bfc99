"""The local list of a service's instances, and the load-balancing policies that pick one. It does no I/O."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from random import Random
from typing import Literal

from attrs import define, field

from coord.client.program.arguments import wrong_type
from coord.client.recipes.views.discovery.instances import Instance, decode_instance, service_prefix
from coord.client.txn import Key, key_bytes
from coord.errors import NoInstance
from coord.types import KeyValue, Revision

Policy = Literal["round_robin", "random", "least_used"]


@define(eq=False)
class Picker:
    """Chooses instances by policy, and counts which are in use."""

    random: Random
    _last: str | None = None
    _in_use: Counter[str] = field(factory=Counter)

    def pick(
        self, instances: Sequence[Instance], policy: Policy, where: Callable[[Instance], bool] | None
    ) -> Instance | None:
        """Return one of `instances`, which are sorted by address; None if there is none."""
        if policy not in ("round_robin", "random", "least_used"):
            raise ValueError(f"unknown policy {policy!r}: use round_robin, random or least_used")
        if where is not None:
            if not callable(where):
                raise wrong_type("where", "a function", where)
            instances = [instance for instance in instances if where(instance)]
        if not instances:
            return None
        if policy == "random":
            return self.random.choice(instances)
        if policy == "least_used":
            least = min(self._in_use[instance.address] for instance in instances)
            instances = [instance for instance in instances if self._in_use[instance.address] == least]
        return self._next(instances)

    def _next(self, instances: Sequence[Instance]) -> Instance:
        if self._last is None:
            # Start at a random instance, so that clients that start together do not all pick the same one first.
            chosen = self.random.choice(instances)
        else:
            # Continue after the address that was picked last, instead of keeping an index. That way no instance is
            # skipped or repeated when others are added or removed.
            place = bisect_right(instances, self._last, key=lambda instance: instance.address)
            chosen = instances[place % len(instances)]
        self._last = chosen.address
        return chosen

    @contextmanager
    def using(self, instance: Instance) -> Iterator[Instance]:
        """Count `instance` as in use while the block runs."""
        self._in_use[instance.address] += 1
        try:
            yield instance
        finally:
            self._in_use[instance.address] -= 1
            if not self._in_use[instance.address]:
                del self._in_use[instance.address]


class ServiceView:
    """The last known instances of a service. This is the base class of `Discovery` and `BlockingDiscovery`."""

    def __init__(self, service: Key, random: Random, clock: Callable[[], float]) -> None:
        self._service = key_bytes(service)
        self._prefix = service_prefix(service)
        self._picker = Picker(random)
        self._clock = clock
        self._decoded: dict[bytes, tuple[Revision, Instance | None]] = {}
        self._instances: tuple[Instance, ...] = ()
        self._version = 0
        self._stale_since: float | None = None
        self._how_to_enter = ""
        """The statement that error messages suggest for entering the view. It is cleared on entry, so a non-empty value
        also means that the view has not been entered yet."""

    @property
    def service(self) -> str:
        """The service's name."""
        return self._service.decode(errors="backslashreplace")

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances, one per address, sorted by address."""
        self._before_read()
        return self._instances

    @property
    def version(self) -> int:
        """A counter that increases whenever the instances change. Pass it to `changed` as `since`."""
        self._before_read()
        return self._version

    def __iter__(self) -> Iterator[Instance]:
        self._before_read()
        return iter(self._instances)

    def __len__(self) -> int:
        self._before_read()
        return len(self._instances)

    @property
    def is_stale(self) -> bool:
        """True while the cluster cannot be reached. The view then shows the last known instances.

        A silent node is noticed within 10 s, and one without a leader within an election timeout.
        """
        self._before_read()
        return self._stale_since is not None

    @property
    def stale_since(self) -> float | None:
        """The time at which the view became stale, on the client's clock; None if it is current."""
        self._before_read()
        return self._stale_since

    def pick(self, policy: Policy = "round_robin", *, where: Callable[[Instance], bool] | None = None) -> Instance:
        """Return one of the instances; with `where`, one for which it returns True. Raises `NoInstance`.

        - `round_robin`: all in turn, starting with a random one.
        - `random`: any of them.
        - `least_used`: the one with the fewest open `use` blocks; ties are broken round-robin.
        """
        chosen = self._picker.pick(self._instances, policy, where)
        if chosen is None:
            self._require_entered()
            raise NoInstance(self._why_none())
        return chosen

    def use(
        self, policy: Policy = "least_used", *, where: Callable[[Instance], bool] | None = None
    ) -> AbstractContextManager[Instance]:
        """Pick an instance, and count it as in use for `least_used` while the `with` block runs.

        Raises `NoInstance`.
        """
        return self._picker.using(self.pick(policy, where=where))

    def _before_read(self) -> None:
        self._require_entered()
        self._resume()

    def _require_entered(self) -> None:
        """Raise `TypeError` if the view was never entered, because it would look like a service without instances."""
        if self._how_to_enter:
            raise TypeError(
                f"the view of {self.service} cannot be used before it is entered: write `{self._how_to_enter}`"
            )

    def _resume(self) -> None:
        """Restart the updates after a fork. This hook does nothing here; the blocking client overrides it."""

    def _update(self, kvs: Mapping[bytes, KeyValue]) -> bool:
        """Rebuild the list of instances from `kvs`, all keys of the service, and return whether it has changed.

        An instance that restarted or lost its session has two keys with the same address until the old lease expires.
        The newer key wins.
        """
        # Decode only the keys that have changed. Decoding all instances of a large service on every change would
        # dominate the cost.
        self._decoded = {
            kv.key: known
            if (known := self._decoded.get(kv.key)) is not None and known[0] == kv.mod_revision
            else (kv.mod_revision, decode_instance(self._prefix, kv))
            for kv in kvs.values()
        }
        found: dict[str, Instance] = {}
        for _, instance in self._decoded.values():
            if instance is None:
                continue
            other = found.get(instance.address)
            if other is None or other.revision < instance.revision:
                found[instance.address] = instance
        before, self._instances = self._instances, tuple(found[address] for address in sorted(found))
        is_changed = before != self._instances
        self._version += is_changed
        return is_changed

    def _set_live(self, is_live: bool) -> None:
        if is_live:
            self._stale_since = None
        elif self._stale_since is None:
            self._stale_since = self._clock()

    def _why_none(self) -> str:
        if self._instances:
            return (
                f"no instance of {self.service} matches: {len(self._instances)} are registered, but none passes the "
                "`where` filter"
            )
        if self._stale_since is None:
            return f"no instance of {self.service} is registered"
        age_s = self._clock() - self._stale_since
        return f"no instance of {self.service} was registered at the last contact with the cluster, {age_s:.1f} s ago"
