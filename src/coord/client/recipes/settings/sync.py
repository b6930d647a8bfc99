"""Settings that follow the cluster, for the blocking client."""

from __future__ import annotations

from contextlib import AbstractContextManager
from types import TracebackType
from typing import TYPE_CHECKING, Self

from coord.client.recipes.cache.sync import Following
from coord.client.recipes.settings.state import Model, SettingsView
from coord.client.txn import Key

if TYPE_CHECKING:
    from coord.client.sync.client import BlockingClient


class BlockingSettings(SettingsView[Model], AbstractContextManager["BlockingSettings[Model]"]):
    """The newest valid settings of a program, as an object of its own class; made by `BlockingClient.settings`.

        @dataclass(frozen=True)
        class Limits:
            rate: int = 100                             # the key api/rate, such as 250
            colour: str = "green"                       # the key api/colour, with or without quotes

        with client.settings("api", Limits) as settings:
            print(settings.current.rate)
            limits = settings.changed()

    Entering reads the settings, and raises `ValueError` if they are wrong. After that, they follow the cluster by
    themselves. Wrong ones change nothing, and are told once to the log `coord.client`. During an outage the settings
    stay as they are.

    Any number of threads may use them, but they can be entered only once.
    """

    def __init__(self, client: BlockingClient, name: Key, kind: type[Model], timeout: float | None) -> None:
        super().__init__(name, kind, "with client.settings(…) as settings:")
        self._following = Following(client, self._prefix, timeout, f"coord settings {self._shown}", self._take)

    def __enter__(self) -> Self:
        self._require_new()
        live = self._following.live.__enter__()
        try:
            self._begin(live.kvs)
        except BaseException:
            live.__exit__(None, None, None)
            raise
        self._following.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._following.end()

    def changed(self, known: Model | None = None, *, timeout: float | None = None) -> Model:
        """Wait until the settings have changed, and return them; several changes may come as one.

        If the settings are others than `known`, it returns at once. So this loop misses no change, however long its
        work takes:

            limits = settings.current
            while True:
                limits = settings.changed(limits)

        Raises `ClientClosed` if the settings are left meanwhile.

        Raises `TimeoutError` after `timeout` seconds; None waits for ever.
        """
        current = self.current
        known = current if known is None else known
        late = f"the settings below {self._shown} have not changed"
        self._following.start()
        self._following.wait(lambda: self._current != known, timeout, late, "the settings were closed")
        return self._current

    def _take(self) -> bool:
        return self._show(self._following.kvs)
