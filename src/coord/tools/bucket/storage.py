"""Lists, reads, writes and removes objects with the library `obstore`. All methods raise `CommandError`."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import TYPE_CHECKING, Final, TypeVar

import obstore
from attrs import frozen
from obstore.exceptions import BaseError
from obstore.store import ObjectStore, from_url

from coord.limits import MIB
from coord.tools.bucket.answers import Answer
from coord.tools.bucket.failures import DeniedError, MissingError, OddNameError, check_variables, explain
from coord.tools.bucket.url import BucketUrl
from coord.tools.errors import CommandError

if TYPE_CHECKING:
    from obstore import GetOptions, ObjectMeta

_PART_BYTES: Final = 5 * MIB
"""The least that S3 takes. It allows 10 000 parts."""
_PARTS_AT_ONCE: Final = 2
SILENCE_S: Final = 30.0
"""A request fails after this long without an answer. The whole transfer has no time limit."""
RETRY_S: Final = 15.0
"""A request is repeated for this much longer than one silence lasts, so that a timeout is followed by another try."""
_TRIES_MAX: Final = 3
_TAIL_BYTES: Final = 64
"""Snapshots of coord and of etcd end in a SHA-256 of their content, so this much of the end identifies one."""
_ERRORS: Final = (BaseError, OSError, ValueError)

T = TypeVar("T")


@frozen
class Version:
    """The content that an object had at one moment."""

    url: BucketUrl
    size_bytes: int
    e_tag: str | None


@frozen
class Storage:
    """One bucket."""

    _store: ObjectStore
    _retry_s: float

    @classmethod
    def of(cls, url: BucketUrl, silence_s: float = 0) -> Storage:
        """Return the bucket of a URL. The library takes credentials, region and endpoint from the environment."""
        check_variables(url, os.environ)
        silence_s = max(SILENCE_S, silence_s)
        retry_s = silence_s + RETRY_S
        with _explained("use", url):
            store = from_url(
                url.root,
                client_options={
                    "allow_http": True,  # only an endpoint that the operator has written begins so
                    "read_timeout": timedelta(seconds=silence_s),
                    "timeout": timedelta(days=1),
                },
                retry_config={
                    "retry_timeout": timedelta(seconds=retry_s),
                    "backoff": {"max_backoff": timedelta(seconds=RETRY_S / 5)},
                },
            )
        return cls(store, retry_s)

    def sizes(self, folder: BucketUrl) -> dict[str, int]:
        """Return the bytes of each object in a folder by its name, without the objects in folders below it."""
        key = folder.key
        objects = self._ask("list", folder, lambda: obstore.list_with_delimiter(self._store, key or None))["objects"]
        return {one["path"].removeprefix(key): one["size"] for one in objects if one["path"].startswith(key)}

    def names(self, folder: BucketUrl) -> list[str]:
        """Return the names of the objects in a folder, without those in folders below it."""
        return list(self.sizes(folder))

    def check_bucket(self, url: BucketUrl) -> None:
        """Fail if the bucket is missing. Some servers would create it at a write, and so hide a mistyped name."""
        with suppress(DeniedError, OddNameError):
            self.names(url)

    def version(self, url: BucketUrl) -> Version:
        """Return what an object has now."""
        try:
            found = self._head(url)
        except (MissingError, DeniedError) as error:
            self.check_bucket(url)
            error.hint = "the URL of a folder ends in a slash" * isinstance(error, MissingError)
            raise
        return Version(url, found["size"], found["e_tag"])

    def _head(self, url: BucketUrl) -> ObjectMeta:
        with _explained("read", url):
            try:
                return obstore.head(self._store, url.key)
            except _ERRORS as error:
                if Answer.of(str(error)).status.startswith("4"):
                    # The answer to HEAD has no body. The same refusal of a GET has one, which gives the reason.
                    obstore.get(self._store, url.key, options={"range": (0, 1)})
                raise

    def read(self, version: Version) -> Iterator[bytes]:
        """Yield the content in parts. Each is a request of its own, so a broken connection costs only that one."""
        for start in range(0, version.size_bytes, _PART_BYTES):
            yield self._part(version, start, min(start + _PART_BYTES, version.size_bytes))

    def _part(self, version: Version, start: int, end: int) -> bytes:
        def get() -> bytes:
            options: GetOptions = {"range": (start, end), "if_match": version.e_tag}
            return bytes(obstore.get(self._store, version.url.key, options=options).bytes())

        return self._ask("read", version.url, get)

    @contextmanager
    def writing(self, url: BucketUrl, *, is_name_new: bool = False) -> Iterator[Callable[[bytes], None]]:
        """Yield how to write an object. It exists only once the block has ended without an error.

        `is_name_new` promises that an object with this name can only be a backup of the same cluster and moment.
        """
        with _explained("write", url):
            writer = obstore.open_writer(self._store, url.key, buffer_size=_PART_BYTES, max_concurrency=_PARTS_AT_ONCE)

        is_answering = True
        tail = b""

        def write(data: bytes) -> None:
            nonlocal is_answering, tail
            tail = (tail + data[-_TAIL_BYTES:])[-_TAIL_BYTES:]
            try:
                with _explained("write", url):
                    writer.write(data)
            except CommandError:
                is_answering = False
                raise

        try:
            yield write
        except BaseException as error:
            # This removes the parts, which cost money. A storage that is down would only double the wait.
            if is_answering:
                with suppress(BaseError, OSError):
                    writer.__exit__(type(error), error, None)
            raise
        with _explained("write", url):
            try:
                writer.close()
            except _ERRORS as error:
                if not (Answer.of(str(error)).may_be_written and self._has_arrived(url, tail, is_name_new)):
                    raise

    def _has_arrived(self, url: BucketUrl, tail: bytes, is_name_new: bool) -> bool:
        """Return True if a write is known to have succeeded. The credentials may allow only listing or reading."""
        with suppress(CommandError):
            if is_name_new and self._is_listed(url):
                return True
        with suppress(CommandError):
            found = self.version(url)
            return is_name_new or self._part(found, max(0, found.size_bytes - len(tail)), found.size_bytes) == tail
        return False

    def _is_listed(self, url: BucketUrl) -> bool:
        return url.key.rpartition("/")[2] in self.sizes(url.beside(""))

    def remove(self, url: BucketUrl) -> None:
        """Remove an object, unless another `save` has."""
        try:
            self._ask("remove", url, lambda: obstore.delete(self._store, url.key))
        except MissingError:
            return
        except CommandError:
            # Servers differ in what they answer when two hosts remove the same object at once.
            with suppress(CommandError):
                if not self._is_listed(url):
                    return
            raise

    def _ask(self, action: str, url: BucketUrl, send: Callable[[], T]) -> T:
        """Send a request that is safe to repeat.

        The library repeats most lost requests by itself, but neither a delete nor a list whose answer breaks off.
        """
        give_up_at = time.monotonic() + self._retry_s
        with _explained(action, url):
            for _ in range(_TRIES_MAX - 1):
                try:
                    return send()
                except _ERRORS as error:
                    if not Answer.of(str(error)).may_pass or time.monotonic() > give_up_at:
                        raise
            return send()


@contextmanager
def _explained(action: str, url: BucketUrl) -> Iterator[None]:
    try:
        yield
    except _ERRORS as error:
        raise explain(str(error), action, url, os.environ) from None
