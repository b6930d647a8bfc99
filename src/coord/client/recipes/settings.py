"""Typed settings, built from the keys below a prefix and updated when those keys change.

`schema/` converts the keys into an object of the program's own class. `SettingsLoader` keeps the last valid object, and
saves its keys in a `CacheFile` for starting during an outage.
"""

from __future__ import annotations

import json
import os
from collections.abc import Collection, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from os import PathLike
from pathlib import Path
from typing import (
    TYPE_CHECKING,
    Final,
    Self,
)

from attrs import frozen

from coord.client.core.retry import is_outage
from coord.client.driver import Driver
from coord.client.log import LOG, show
from coord.client.recipes.cache.contents import CATCH_UP_S, CachedRange
from coord.client.recipes.cache.informer import BlockingInformer, Informer
from coord.client.recipes.schema.keys import Schema
from coord.client.txn import Key, key_bytes
from coord.files.atomic_file import write_atomically
from coord.loops.loop import Nursery
from coord.types import KeyValue, LeaseId, Revision

if TYPE_CHECKING:
    from coord.client.sync.driver import BlockingDriver


_TYPO_LETTERS_MIN: Final = 4
"""Shorter names often differ in one letter on purpose, as `rps` and `qps` do."""


@frozen
class CacheFile:
    """A local JSON file with the values of the settings below `prefix`. Any number of processes may share it."""

    path: Path
    prefix: bytes

    def exists(self) -> bool:
        """Return whether the file exists and is readable. Unlike `Path.exists`, this never raises."""
        return os.access(self.path, os.R_OK)

    def read(self) -> dict[bytes, KeyValue]:
        """Return the saved settings as key-value pairs, by full key. Raises `OSError` or `ValueError`."""
        match json.loads(self.path.read_bytes()):
            case {"prefix": str(prefix), "values": dict(values)} if _bytes(prefix) == self.prefix:
                pairs = ((self.prefix + _bytes(name), _bytes(value)) for name, value in values.items())
                return {key: KeyValue(key, Revision(0), Revision(0), 0, LeaseId(0), value) for key, value in pairs}
        raise ValueError(f"the file does not contain the settings under the prefix {_text(self.prefix)}")

    def keys(self) -> Collection[bytes]:
        """Return the saved keys, or none if the file cannot be read."""
        try:
            return self.read().keys()
        except OSError, ValueError, RecursionError:
            return ()

    def write(self, pairs: Mapping[str, KeyValue]) -> None:
        """Replace the file if it differs. A failure is logged, because the settings work without the file."""
        values = {name: _text(pair.value) for name, pair in sorted(pairs.items())}
        text = json.dumps({"prefix": _text(self.prefix), "values": values}, indent=2) + "\n"
        try:
            if not self.exists() or self.path.read_bytes() != text.encode():
                self.path.parent.mkdir(parents=True, exist_ok=True)
                # Only the owner may read the file, because settings may contain secrets.
                write_atomically(self.path, text, 0o600, writer=os.urandom(8).hex())
        except OSError as error:
            LOG.warning(
                "cannot save the settings under %s to the cache file %s: %s", _text(self.prefix), self.path, error
            )


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _bytes(text: object) -> bytes:
    if not isinstance(text, str):
        raise ValueError("the file contains a value that is not a string")
    return text.encode(errors="surrogateescape")


def is_typo(name: str, field: str) -> bool:
    """Return whether `name` is `field` with one wrong, missing, extra or swapped letter, or in another case.

    Being similar is not enough, because so are `pool_min` and `pool_max`, or `host1` and `host2`.
    """
    typed, meant = (one.lower().replace("-", "_") for one in (name, field))
    is_long = len(meant) >= _TYPO_LETTERS_MIN
    while typed and typed[0] == meant[:1]:
        typed, meant = typed[1:], meant[1:]
    while typed and typed[-1] == meant[-1:]:
        typed, meant = typed[:-1], meant[:-1]
    is_slip = max(len(typed), len(meant)) == 1 or (len(typed) == 2 and typed == meant[::-1])
    return typed == meant or (is_long and is_slip and not (typed + meant).isdigit())


class SettingsLoader[Model]:
    """Keeps the newest valid settings below `name/` in `current`, which exists once `is_loaded` is True."""

    current: Model

    def __init__(self, name: Key, kind: type[Model], cache_file: str | PathLike[str] | None) -> None:
        self.prefix = key_bytes(name).rstrip(b"/") + b"/"
        self._file = None if cache_file is None else CacheFile(Path(cache_file).absolute(), self.prefix)
        self._saved: dict[str, KeyValue] | None = None
        self._schema = Schema(kind)
        self._class_name = kind.__name__
        self._checked_keys: set[bytes] = set()
        self.is_loaded = False
        self._why_invalid = ""
        """Why the current keys are not valid settings, or empty if they are. It is kept so that each problem is logged
        only once."""

    def first_timeout(self, timeout: float | None) -> float | None:
        """Return the timeout for the first read of the settings.

        If a cache file exists and the caller gave no timeout, it is short. During an outage, a web server's worker must
        start from the file before its master process gives up on it.
        """
        return CATCH_UP_S if timeout is None and self._file is not None and self._file.exists() else timeout

    def load_first(self, kvs: Mapping[bytes, KeyValue]) -> None:
        """Load the first settings. Raises `ValueError` if they are invalid."""
        self._report_typos(kvs)
        try:
            self.current = self._read(kvs)
        except ValueError as error:
            raise ValueError(
                f"the settings under the prefix {self.prefix_text} are invalid: {error}"
            ) from error.__cause__
        self.is_loaded = True
        self._save(kvs)

    def load_last_known(self, error: BaseException) -> bool:
        """Load the settings from the cache file, if the first read failed with an outage or an invalid value.

        Return whether that succeeded.
        """
        if self._file is None or not (isinstance(error, ValueError) or is_outage(error)):
            return False
        try:
            self.current = self._read(self._file.read())
        except (OSError, ValueError, RecursionError) as unusable:
            error.add_note(f"the settings cannot be loaded from the cache file {self._file.path} either: {unusable}")
            return False
        LOG.warning(
            "the settings under %s were loaded from the cache file %s, because loading them from the cluster failed: "
            "%s",
            self.prefix_text,
            self._file.path,
            error,
        )
        self.is_loaded = True
        return True

    def _report_typos(self, kvs: Mapping[bytes, KeyValue]) -> None:
        """Warn once of each key that is no field, but a typo of one. Other keys may be for another class or release."""
        keys = set(kvs)
        for key in sorted(keys - self._checked_keys):
            name = key.removeprefix(self.prefix).decode(errors="backslashreplace")
            known = self._schema.names_beside(name)
            if name in known or not name.isprintable():
                continue
            last = name.rpartition("/")[2]
            if meant := next((one for one in known if is_typo(last, one.rpartition("/")[2])), None):
                show(
                    f"the key {self.prefix_text}{name} is ignored, because {self._class_name} has no such field: did "
                    f"you mean {self.prefix_text}{meant}?"
                )
        self._checked_keys = keys

    def _save(self, kvs: Mapping[bytes, KeyValue]) -> None:
        if self._file is None:
            return
        # Save every key that could be a setting, not only those that this class uses. A process with another class,
        # such as the next release, may share the file, and would silently use its default for a missing name.
        # Other keys below the prefix may be anything, so of those only the ones that some class reads are saved.
        shared = self._file.keys()
        pairs = {
            name: pair
            for name, pair in self._by_name(kvs).items()
            if name.isidentifier() or pair.key in shared or self._schema.reads(name)
        }
        if pairs != self._saved:
            self._saved = pairs
            self._file.write(pairs)

    def follow(self, cached: CachedRange) -> bool:
        """Build new settings from the cache, and return whether they have changed. Invalid ones are only logged."""
        if not cached.state.was_read:
            return False
        kvs = cached.kvs
        self._report_typos(kvs)
        try:
            found = self._read(kvs)
            why_invalid = ""
            self._save(kvs)
        except ValueError as error:
            found = self.current
            why_invalid = str(error)
            if why_invalid != self._why_invalid:
                LOG.warning(
                    "the new settings under %s are invalid, so the previous values remain in use: %s",
                    self.prefix_text,
                    why_invalid,
                )
        self._why_invalid = why_invalid
        is_changed = bool(found != self.current)
        if is_changed:
            self.current = found
        return is_changed

    @property
    def prefix_text(self) -> str:
        """The prefix, as messages show it."""
        return self.prefix.decode(errors="backslashreplace")

    def _by_name(self, kvs: Mapping[bytes, KeyValue]) -> dict[str, KeyValue]:
        return {_text(key.removeprefix(self.prefix)): pair for key, pair in kvs.items()}

    def _read(self, kvs: Mapping[bytes, KeyValue]) -> Model:
        return self._schema.build({name: pair.value for name, pair in self._by_name(kvs).items()})


class SettingsView[Model]:
    """What `Settings` and `BlockingSettings` offer alike."""

    def __init__(self, loader: SettingsLoader[Model], usage: str) -> None:
        self._loader = loader
        self._usage = usage

    @property
    def current(self) -> Model:
        """The newest valid settings. This does not wait, except at its first use in a forked process."""
        if not self._loader.is_loaded:
            raise RuntimeError(f"the settings cannot be read before their block is entered: write `{self._usage}`")
        self._resume()
        return self._loader.current

    def _resume(self) -> None:
        """Restart the updates after a fork. This hook does nothing here; the blocking client overrides it."""

    def _require_new(self) -> None:
        if self._loader.is_loaded:
            raise ValueError("a settings object can be entered only once: create a new one with client.settings()")


class Settings[Model](SettingsView[Model], AbstractAsyncContextManager["Settings[Model]"]):
    """The newest valid settings of a program, as an object of its own class; made by `Client.settings`.

        @dataclass(frozen=True)
        class Limits:
            rate: int = 100                             # the key api/rate, such as 250
            colour: str = "green"                       # the key api/colour, with or without quotes

        async with client.settings("api", Limits) as settings:
            print(settings.current.rate)
            limits = await settings.changed()

    Entering reads the settings, and raises `ValueError` if they are invalid. After that, they follow the cluster by
    themselves. Invalid ones change nothing, and are logged once to `coord.client`. During an outage the settings
    stay as they are.

    Any number of tasks may use this object, but it can be entered only once.
    """

    def __init__(
        self,
        driver: Driver,
        nursery: Nursery,
        name: Key,
        kind: type[Model],
        timeout: float | None,
        cache_file: str | PathLike[str] | None = None,
    ) -> None:
        loader = SettingsLoader(name, kind, cache_file)
        super().__init__(loader, "async with client.settings(…) as settings:")
        self._driver = driver
        self._informer = Informer(driver, nursery, loader.prefix, loader.first_timeout(timeout), loader.follow)

    async def __aenter__(self) -> Self:
        self._require_new()
        cache = self._informer.cache
        try:
            self._loader.load_first((await cache.__aenter__()).kvs)
        except BaseException as error:
            if not self._loader.load_last_known(error):
                await cache.__aexit__()
                raise
        self._informer.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        self._driver.require_own_run()
        await self._informer.stop()

    async def changed(self, known: Model | None = None) -> Model:
        """Wait until the settings have changed, and return them; several changes may come as one.

        If the settings differ from `known`, it returns at once. So this loop misses no change, however long its
        work takes:

            limits = settings.current
            while True:
                limits = await settings.changed(limits)

        Raises `ClientClosed` if the settings are closed meanwhile.
        """
        self._driver.require_own_run()
        current = self.current
        known = current if known is None else known
        await self._informer.wait(lambda: self._loader.current != known, "the settings were closed")
        return self._loader.current


class BlockingSettings[Model](SettingsView[Model], AbstractContextManager["BlockingSettings[Model]"]):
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
        loader = SettingsLoader(name, kind, cache_file)
        super().__init__(loader, "with client.settings(…) as settings:")
        self._informer = BlockingInformer(
            driver, loader.prefix, loader.first_timeout(timeout), f"coord settings {loader.prefix_text}", loader.follow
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
            self._loader.load_first(cache.__enter__().kvs)
        except BaseException as error:
            if not self._loader.load_last_known(error):
                cache.__exit__()
                raise
        self._informer.start()
        return self

    def close(self) -> None:
        """Stop following the cluster, as the end of a `with` block does. `current` keeps the last settings.

        It does nothing if the settings are not open.
        """
        if self._loader.is_loaded:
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
            # Ask the loader directly. After a fork, `current` would first catch up with the cluster, and a change that
            # it picked up would then go unreported.
            known = self._loader.current if self._loader.is_loaded else self.current
        _ = self.current
        timeout_text = f"the settings under {self._loader.prefix_text} have not changed"
        self._informer.wait(lambda: self._loader.current != known, timeout, timeout_text, "the settings were closed")
        return self._loader.current

    def _resume(self) -> None:
        self._informer.resume()
