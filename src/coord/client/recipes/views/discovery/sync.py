"""The instances of a service, for the blocking client."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from random import Random
from typing import Self

from coord.client.recipes.cache.informer import BlockingInformer
from coord.client.recipes.discovery import Picker, Policy, ServiceView
from coord.client.recipes.registration.instances import Instance
from coord.client.sync.driver import BlockingDriver
from coord.client.txn import Key, integer
from coord.system import forks, real_time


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
        super().__init__(service, random, _now)
        self._how_to_enter = "with client.discover(…) as view:"
        name = f"coord discover {self.service}"
        self._informer = BlockingInformer(
            driver, self._prefix, timeout, name, self._refresh, lambda: self._set_live(False)
        )
        self._random = random
        forks.register(self)

    def reset_after_fork(self) -> None:
        """Mark the view as stale in a forked child. Its updates restart when it is next used (S21)."""
        if not self._how_to_enter:
            self._set_live(False)
        # The fork may have interrupted an update, so let the next one start from scratch.
        self._source = None
        # Reseed the random generator. Otherwise all forked workers of a server would pick the same first instance.
        self._random.seed()
        self._picker = Picker(self._random)

    def __enter__(self) -> Self:
        return self.open()

    def open(self) -> Self:
        """Enter the view without a block, as at the top of a module.

        It follows the cluster until you call `close`, or the client closes.
        """
        if not self._how_to_enter:
            raise ValueError(
                "a view can be entered only once: share it between threads, or create a new one with client.discover()"
            )
        self._informer.cache.__enter__()
        self._how_to_enter = ""
        self._refresh()
        self._informer.start()
        return self

    def close(self) -> None:
        """Stop following the cluster, as the end of a `with` block does. The view keeps its last instances.

        It does nothing if the view is not open.
        """
        if not self._how_to_enter:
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
        known = self._version if since is None else integer(since, "since")
        self._resume()

        def is_changed() -> bool:
            self._require_entered()
            return self._version != known

        timeout_text = f"the instances of {self.service} have not changed"
        self._informer.wait(is_changed, timeout, timeout_text, "the view of the service was closed")
        return self._instances

    def _resume(self) -> None:
        if not self._how_to_enter:
            self._informer.resume()

    def _refresh(self) -> bool:
        self._set_live(self._informer.cache.is_live)
        return bool(self._update(self._informer.cache.state))
