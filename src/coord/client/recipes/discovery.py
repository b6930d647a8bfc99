"""The local list of a service's instances, and the load-balancing policies that pick one. It does no I/O."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from operator import attrgetter
from random import Random
from typing import Final, Literal

from attrs import define, field

from coord.client.arguments import wrong_type
from coord.client.recipes.cache.contents import CacheState
from coord.client.recipes.registration.instances import Instance, decode_instance, service_prefix
from coord.client.txn import Key, key_bytes
from coord.errors import NoInstance
from coord.types import KeyValue

Policy = Literal["round_robin", "random", "least_used"]
_ADDRESS: Final = attrgetter("address")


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
        if where is not None and not callable(where):
            raise wrong_type("where", "a function", where)
        if policy == "random" or self._last is None:
            if where is not None:
                instances, where = list(filter(where, instances)), None
            if not instances:
                return None
            # Start at a random instance, so that clients that start together do not all pick the same one first.
            start = self.random.randrange(len(instances))
            if policy == "random":
                return instances[start]
        else:
            # Continue after the address that was picked last, instead of keeping an index. That way no instance is
            # skipped or repeated when others are added or removed.
            start = bisect_right(instances, self._last, key=_ADDRESS)
        # The negative indexes run from `start` to the end, and the others from the beginning to `start`.
        in_turn = filter(where, map(instances.__getitem__, range(start - len(instances), start)))
        chosen = self._least_used(in_turn) if policy == "least_used" else next(in_turn, None)
        if chosen is not None:
            self._last = chosen.address
        return chosen

    def _least_used(self, instances: Iterable[Instance]) -> Instance | None:
        """Return the first of the least used instances. The search ends at an unused one, since none can beat it."""
        used = []
        for instance in instances:
            if instance.address not in self._in_use:
                return instance
            used.append(instance)
        return min(used, key=lambda instance: self._in_use[instance.address], default=None)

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
        self._source: dict[bytes, KeyValue] | None = None
        """The cache's dict as of the last update. The cache creates a new dict whenever it reads the service again."""
        self._by_key: dict[bytes, Instance] = {}
        self._by_address: dict[str, dict[bytes, Instance]] = {}
        """The registrations of each address, by key."""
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

    def _update(self, cache: CacheState) -> dict[str, Instance | None]:
        """Apply what has happened to the service's keys since the last call.

        Return the instances that are new or have changed, by address, and None for each address that is gone.
        """
        keys: Iterable[bytes] = {key for key, _ in cache.take_written()}
        addresses = set[str]()
        if cache.kvs is not self._source:
            keys = self._source = cache.kvs
            addresses.update(map(_ADDRESS, self._instances))
            self._by_key, self._by_address = {}, {}
        for key in keys:
            if (old := self._by_key.pop(key, None)) is not None:
                del self._by_address[old.address][key]
                addresses.add(old.address)
            if key in cache.kvs and (new := decode_instance(self._prefix, cache.kvs[key])) is not None:
                self._by_key[key] = self._by_address.setdefault(new.address, {})[key] = new
                addresses.add(new.address)
        return self._list_again(addresses) if addresses else {}

    def _list_again(self, addresses: Iterable[str]) -> dict[str, Instance | None]:
        """Bring the list of instances up to date at these addresses, and return the changes."""
        changes = {}
        # Build a new tuple, because other threads read the old one without a lock.
        instances: list[Instance] = []
        copied = 0
        for address in sorted(addresses):
            place = bisect_left(self._instances, address, copied, key=_ADDRESS)
            instances += self._instances[copied:place]
            is_listed = place < len(self._instances) and self._instances[place].address == address
            copied = place + is_listed
            if (newest := self._newest_at(address)) is not None:
                instances.append(newest)
            if newest != (self._instances[place] if is_listed else None):
                changes[address] = newest
        self._instances = (*instances, *self._instances[copied:])
        self._version += bool(changes)
        return changes

    def _newest_at(self, address: str) -> Instance | None:
        """Return the instance at an address, or forget the address if it has none.

        An instance that restarted or lost its session has two keys with the same address until the old lease expires.
        The newer key wins.
        """
        if registrations := self._by_address.get(address):
            return min(registrations.values(), key=lambda instance: (-instance.revision, instance.key))
        self._by_address.pop(address, None)
        return None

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
