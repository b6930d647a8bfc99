"""Settings that follow the cluster, for the blocking client."""

from __future__ import annotations

from contextlib import AbstractContextManager
from os import PathLike
from typing import Self

from coord.client.recipes.cache.informer import BlockingInformer
from coord.client.recipes.settings import Model, SettingsView
from coord.client.sync.driver import BlockingDriver
from coord.client.txn import Key


class BlockingSettings(SettingsView[Model], AbstractContextManager["BlockingSettings[Model]"]):
    """The newest valid settings of a program, as an object of its own class; made by `BlockingClient.settings`.

        @dataclass(frozen=True)
        class Limits:
            rate: int = 100                             # the key api/rate, such as 250
            colour: str = "green"                       # the key api/colour, with or without quotes

        with client.settings("api", Limits) as settings:
            print(settings.current.rate)
            limits = settings.changed()

    Entering reads the settings, and raises `ValueError` if they are invalid. After that, they follow the cluster by
    themselves. Invalid ones change nothing, and are logged once to `coord.client`. During an outage the settings
    stay as they are.

    Any number of threads may use them, but they can be entered only once.
    """

    def __init__(
        self,
        driver: BlockingDriver,
        name: Key,
        kind: type[Model],
        timeout: float | None,
        cache_file: str | PathLike[str] | None = None,
    ) -> None:
        super().__init__(name, kind, cache_file, "with client.settings(…) as settings:")
        self._informer = BlockingInformer(
            driver, self._prefix, self._first_timeout(timeout), f"coord settings {self._prefix_text}", self._refresh
        )

    def __enter__(self) -> Self:
        return self.open()

    def open(self) -> Self:
        """Enter the settings without a block, as at the top of a module.

        They follow the cluster until you call `close`, or the client closes.
        """
        self._require_new()
        cache = self._informer.cache
        try:
            self._load_first(cache.__enter__().kvs)
        except BaseException as error:
            if not self._load_last_known(error):
                cache.__exit__()
                raise
        self._informer.start()
        return self

    def close(self) -> None:
        """Stop following the cluster, as the end of a `with` block does. `current` keeps the last settings.

        It does nothing if the settings are not open.
        """
        if not self._how_to_enter:
            self._informer.stop()

    def __exit__(self, *_: object) -> None:
        self.close()

    def changed(self, known: Model | None = None, *, timeout: float | None = None) -> Model:
        """Wait until the settings have changed, and return them; several changes may come as one.

        If the settings differ from `known`, it returns at once. So this loop misses no change, however long its
        work takes:

            limits = settings.current
            while True:
                limits = settings.changed(limits)

        Raises `ClientClosed` if the settings are closed meanwhile.

        Raises `TimeoutError` after `timeout` seconds; None waits forever.
        """
        if known is None:
            # Read `_current` directly. After a fork, `current` would first catch up with the cluster, and a change that
            # it picked up would then go unreported.
            known = self.current if self._how_to_enter else self._current
        _ = self.current
        timeout_text = f"the settings under {self._prefix_text} have not changed"
        self._informer.wait(lambda: self._current != known, timeout, timeout_text, "the settings were closed")
        return self._current

    def _resume(self) -> None:
        self._informer.resume()

    def _refresh(self) -> bool:
        return self._informer.cache.was_read and self._update(self._informer.cache.kvs)
