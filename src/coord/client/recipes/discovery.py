"""Service discovery: a live view of the instances of a service, and the policies that pick one.

`registration/` writes the key of each instance. `InstanceList` turns those keys into a list, and `Service` adds what a
view knows besides. Neither does I/O.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, contextmanager
from operator import attrgetter
from random import Random
from typing import TYPE_CHECKING, Final, Literal, Self

from attrs import define, field

from coord.client.arguments import wrong_type
from coord.client.clock import Clock
from coord.client.driver import Driver
from coord.client.recipes.cache.contents import CachedRange, CacheState
from coord.client.recipes.cache.informer import BlockingInformer, Informer
from coord.client.recipes.registration.instances import Instance, decode_instance, service_prefix
from coord.client.txn import Key, integer, key_bytes
from coord.errors import NoInstance
from coord.loops.loop import Nursery
from coord.system import forks, real_time
from coord.types import KeyValue

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver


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


class InstanceList:
    """The last known instances of a service, one per address, sorted by address."""

    def __init__(self, service: Key) -> None:
        self.prefix = service_prefix(service)
        self.instances: tuple[Instance, ...] = ()
        self.version = 0
        self._source: dict[bytes, KeyValue] | None = None
        """The cache's dict as of the last update. The cache creates a new dict whenever it reads the service again."""
        self._by_key: dict[bytes, Instance] = {}
        self._by_address: dict[str, dict[bytes, Instance]] = {}
        """The registrations of each address, by key."""

    def update(self, cache: CacheState) -> dict[str, Instance | None]:
        """Apply what has happened to the service's keys since the last call.

        Return the instances that are new or have changed, by address, and None for each address that is gone.
        """
        keys: Iterable[bytes] = {key for key, _ in cache.take_written()}
        addresses = set[str]()
        if cache.kvs is not self._source:
            keys = self._source = cache.kvs
            addresses.update(map(_ADDRESS, self.instances))
            self._by_key, self._by_address = {}, {}
        for key in keys:
            if (old := self._by_key.pop(key, None)) is not None:
                del self._by_address[old.address][key]
                addresses.add(old.address)
            if key in cache.kvs and (new := decode_instance(self.prefix, cache.kvs[key])) is not None:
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
            place = bisect_left(self.instances, address, copied, key=_ADDRESS)
            instances += self.instances[copied:place]
            is_listed = place < len(self.instances) and self.instances[place].address == address
            copied = place + is_listed
            if (newest := self._newest_at(address)) is not None:
                instances.append(newest)
            if newest != (self.instances[place] if is_listed else None):
                changes[address] = newest
        self.instances = (*instances, *self.instances[copied:])
        self.version += bool(changes)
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


class Service(InstanceList):
    """What a view knows of a service: its instances, whether they are current, and which are in use."""

    def __init__(self, service: Key, random: Random, clock: Callable[[], float]) -> None:
        super().__init__(service)
        self.name = key_bytes(service).decode(errors="backslashreplace")
        self.picker = Picker(random)
        self.stale_since: float | None = None
        self.was_read = False
        self._clock = clock

    def follow(self, cached: CachedRange) -> bool:
        """Apply the cache's changes since the last call, and return whether the instances have changed."""
        self.was_read = True
        if cached.is_live:
            self.stale_since = None
        else:
            self.mark_stale()
        return bool(self.update(cached.state))

    def mark_stale(self) -> None:
        """Note that updates do not arrive. The instances stay, so that a program goes on with the last known list."""
        if self.stale_since is None:
            self.stale_since = self._clock()

    def reset_after_fork(self) -> None:
        """Mark the instances as stale in a forked child. The updates restart when the view is next used (S21)."""
        if self.was_read:
            self.mark_stale()
        # The fork may have interrupted an update, so let the next one start from scratch.
        self._source = None
        # Reseed the random generator. Otherwise all forked workers of a server would pick the same first instance.
        self.picker.random.seed()
        self.picker = Picker(self.picker.random)

    def why_none(self) -> str:
        """Return why no instance could be picked."""
        if self.instances:
            return (
                f"no instance of {self.name} matches: {len(self.instances)} are registered, but none passes the "
                "`where` filter"
            )
        if self.stale_since is None:
            return f"no instance of {self.name} is registered"
        age_s = self._clock() - self.stale_since
        return f"no instance of {self.name} was registered at the last contact with the cluster, {age_s:.1f} s ago"


class ServiceView:
    """What `Discovery` and `BlockingDiscovery` offer alike."""

    def __init__(self, service: Service, usage: str) -> None:
        self._service = service
        self._usage = usage

    @property
    def service(self) -> str:
        """The service's name."""
        return self._service.name

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances, one per address, sorted by address."""
        self._before_read()
        return self._service.instances

    @property
    def version(self) -> int:
        """A counter that increases whenever the instances change. Pass it to `changed` as `since`."""
        self._before_read()
        return self._service.version

    def __iter__(self) -> Iterator[Instance]:
        self._before_read()
        return iter(self._service.instances)

    def __len__(self) -> int:
        self._before_read()
        return len(self._service.instances)

    @property
    def is_stale(self) -> bool:
        """True while the cluster cannot be reached. The view then shows the last known instances.

        A silent node is noticed within 10 s, and one without a leader within an election timeout.
        """
        self._before_read()
        return self._service.stale_since is not None

    @property
    def stale_since(self) -> float | None:
        """The time at which the view became stale, on the client's clock; None if it is current."""
        self._before_read()
        return self._service.stale_since

    def pick(self, policy: Policy = "round_robin", *, where: Callable[[Instance], bool] | None = None) -> Instance:
        """Return one of the instances; with `where`, one for which it returns True. Raises `NoInstance`.

        - `round_robin`: all in turn, starting with a random one.
        - `random`: any of them.
        - `least_used`: the one with the fewest open `use` blocks; ties are broken round-robin.
        """
        chosen = self._service.picker.pick(self._service.instances, policy, where)
        if chosen is None:
            self._require_entered()
            raise NoInstance(self._service.why_none())
        return chosen

    def use(
        self, policy: Policy = "least_used", *, where: Callable[[Instance], bool] | None = None
    ) -> AbstractContextManager[Instance]:
        """Pick an instance, and count it as in use for `least_used` while the `with` block runs.

        Raises `NoInstance`.
        """
        return self._service.picker.using(self.pick(policy, where=where))

    def _before_read(self) -> None:
        self._require_entered()
        self._resume()

    def _require_entered(self) -> None:
        """Raise `TypeError` if the view was never entered, because it would look like a service without instances."""
        if not self._service.was_read:
            raise TypeError(f"the view of {self.service} cannot be used before it is entered: write `{self._usage}`")

    def _resume(self) -> None:
        """Restart the updates after a fork. This hook does nothing here; the blocking client overrides it."""


class Discovery(ServiceView, AbstractAsyncContextManager["Discovery"]):
    """A live view of a service's instances; made by `Client.discover`.

        async with client.discover("api") as api:
            instance = api.pick()                       # an Instance: address, metadata
            with api.use() as instance: ...             # the least used one
            for instance in api: ...
            await api.changed()

    Entering reads the instances, and raises what a read raises. After that, the view follows the cluster by itself.
    During an outage it keeps the last known instances, and `is_stale` is True.

    Any number of tasks may use the view, and enter it too. It follows the cluster until the last of them has left.
    """

    def __init__(
        self, driver: Driver, nursery: Nursery, service: Key, random: Random, clock: Clock, timeout: float | None
    ) -> None:
        known = Service(service, random, clock)
        super().__init__(known, "async with client.discover(…) as view:")
        self._driver = driver
        self._informer = Informer(driver, nursery, known.prefix, timeout, known.follow, known.mark_stale)
        self._users = 0
        self._entry_lock = driver.loop.lock()
        """Held while the view starts or stops following the cluster."""

    async def __aenter__(self) -> Discovery:
        self._driver.require_own_run()
        async with self._entry_lock:
            if not self._users:
                await self._informer.cache.__aenter__()
                self._service.follow(self._informer.cache)
                self._informer.start()
            self._users += 1
        return self

    async def __aexit__(self, *_: object) -> None:
        if not self._users:
            return
        self._driver.require_own_run()
        with self._driver.loop.scope(shield=True):
            async with self._entry_lock:
                self._users -= 1
                if not self._users:
                    await self._informer.stop()

    async def changed(self, since: int | None = None) -> tuple[Instance, ...]:
        """Wait until the instances have changed, and return them; several changes may come as one.

        If `version` is not `since`, it returns at once. So this loop misses no change, however long its work takes:

            known = -1
            while True:
                instances, known = await api.changed(known), api.version

        Without `since`, it waits for the next change. Raises `ClientClosed` if the view is closed meanwhile.
        """
        self._driver.require_own_run()
        known = self._service.version if since is None else integer(since, "since")
        if not self._service.was_read:
            # Another task may be entering the view right now.
            async with self._entry_lock:
                self._require_entered()
        await self._informer.wait(lambda: self._service.version != known, "the view of the service was closed")
        return self._service.instances


def _now() -> float:
    """Return the real time. `pickle` would stumble over the clock itself, before it gives the client's own error."""
    return real_time.monotonic()


class BlockingDiscovery(ServiceView, AbstractContextManager["BlockingDiscovery"]):
    """A live view of a service's instances; made by `BlockingClient.discover`.

        with client.discover("api") as api:
            instance = api.pick()                       # an Instance: address, metadata
            with api.use() as instance: ...             # the least used one
            for instance in api: ...
            api.changed()

    Entering reads the instances, and raises what a read raises. After that, the view follows the cluster by itself.
    During an outage it keeps the last known instances, and `is_stale` is True.

    Any number of threads may use the view, but it can be entered only once.
    """

    def __init__(self, driver: BlockingDriver, service: Key, random: Random, timeout: float | None) -> None:
        known = Service(service, random, _now)
        super().__init__(known, "with client.discover(…) as view:")
        name = f"coord discover {known.name}"
        self._informer = BlockingInformer(driver, known.prefix, timeout, name, known.follow, known.mark_stale)
        forks.register(known)

    def __enter__(self) -> Self:
        return self.open()

    def open(self) -> Self:
        """Enter the view without a block, as at the top of a module.

        It follows the cluster until you call `close`, or the client closes.
        """
        if self._service.was_read:
            raise ValueError(
                "a view can be entered only once: share it between threads, or create a new one with client.discover()"
            )
        self._informer.cache.__enter__()
        self._service.follow(self._informer.cache)
        self._informer.start()
        return self

    def close(self) -> None:
        """Stop following the cluster, as the end of a `with` block does. The view keeps its last instances.

        It does nothing if the view is not open.
        """
        if self._service.was_read:
            self._informer.stop()

    def __exit__(self, *_: object) -> None:
        self.close()

    def pick(self, policy: Policy = "round_robin", *, where: Callable[[Instance], bool] | None = None) -> Instance:
        """Return one of the instances; with `where`, one for which it returns True. Raises `NoInstance`.

        - `round_robin`: all in turn, starting with a random one.
        - `random`: any of them.
        - `least_used`: the one with the fewest open `use` blocks; ties are broken round-robin.
        """
        self._resume()
        with self._informer.lock:
            return super().pick(policy, where=where)

    @contextmanager
    def use(
        self, policy: Policy = "least_used", *, where: Callable[[Instance], bool] | None = None
    ) -> Iterator[Instance]:
        """Pick an instance, and count it as in use for `least_used` while the `with` block runs.

        Raises `NoInstance`.
        """
        self._resume()
        with self._informer.lock:
            # Count the instance as in use while still holding the lock, so that the next thread's pick takes it into
            # account.
            using = super().use(policy, where=where)
            instance = using.__enter__()
        try:
            yield instance
        finally:
            with self._informer.lock:
                using.__exit__(None, None, None)

    def changed(self, since: int | None = None, *, timeout: float | None = None) -> tuple[Instance, ...]:
        """Wait until the instances have changed, and return them; several changes may come as one.

        If `version` is not `since`, it returns at once. So this loop misses no change, however long its work takes:

            known = -1
            while True:
                instances, known = api.changed(known), api.version

        Without `since`, it waits for the next change. Raises `ClientClosed` if the view is closed meanwhile.

        Raises `TimeoutError` after `timeout` seconds; None waits forever.
        """
        known = self._service.version if since is None else integer(since, "since")
        self._resume()

        def is_changed() -> bool:
            self._require_entered()
            return self._service.version != known

        timeout_text = f"the instances of {self.service} have not changed"
        self._informer.wait(is_changed, timeout, timeout_text, "the view of the service was closed")
        return self._service.instances

    def _resume(self) -> None:
        if self._service.was_read:
            self._informer.resume()
