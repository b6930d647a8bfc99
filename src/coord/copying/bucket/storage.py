"""Lists, reads, writes and removes objects with the library `obstore`. All methods raise `CommandError`."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Final

import obstore
from attrs import frozen
from obstore.exceptions import BaseError
from obstore.store import ObjectStore, from_url

from coord.command_base.errors import CommandError, NotYetError
from coord.copying.bucket.answers import Answer
from coord.copying.bucket.failures import (
    DeniedError,
    MissingError,
    OddNameError,
    UnconfirmedError,
    check_variables,
    explain,
)
from coord.copying.bucket.url import BucketUrl
from coord.limits import MIB

if TYPE_CHECKING:
    from obstore import GetOptions, ObjectMeta

_PART_BYTES: Final = 5 * MIB
"""The usual size of each part of a transfer, and the smallest that S3 accepts in a multipart upload. Larger parts need
more memory, and a faster link."""
_PARTS_MAX: Final = 10_000
"""The most parts that S3 accepts in one upload."""
_PARTS_AT_ONCE: Final = 2
SILENCE_S: Final = 30.0
"""A request fails after this long without an answer. The whole transfer has no time limit."""
RETRY_S: Final = 15.0
"""Retries go on for the read timeout plus this many seconds, so that a request that timed out is still retried."""
_TRIES_MAX: Final = 3
_TAIL_BYTES: Final = 64
"""Snapshots of coord and etcd end with a SHA-256 of their content, so comparing this many final bytes is enough to
identify a snapshot."""
_ERRORS: Final = (BaseError, OSError, ValueError)


@frozen
class Version:
    """One version of an object, identified by its ETag."""

    url: BucketUrl
    size_bytes: int
    e_tag: str | None


@frozen
class Storage:
    """A client for one bucket."""

    _store: ObjectStore
    _retry_s: float

    @classmethod
    def of(cls, url: BucketUrl, silence_s: float = 0) -> Storage:
        """Return a client for the URL's bucket.

        `obstore` reads credentials, region and endpoint from the environment.
        """
        check_variables(url, os.environ)
        silence_s = max(SILENCE_S, silence_s)
        retry_s = silence_s + RETRY_S
        with _explained("use", url):
            store = from_url(
                url.root,
                client_options={
                    "allow_http": True,  # only used if the operator has configured an http:// endpoint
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
        """Return the size in bytes of each object in a folder, by name. Subfolders are not included."""
        key = folder.key
        objects = self._ask("list", folder, lambda: obstore.list_with_delimiter(self._store, key or None))["objects"]
        return {one["path"].removeprefix(key): one["size"] for one in objects if one["path"].startswith(key)}

    def names(self, folder: BucketUrl) -> list[str]:
        """Return the names of the objects in a folder, without those in folders below it."""
        return list(self.sizes(folder))

    def check_bucket(self, url: BucketUrl) -> None:
        """Fail if the bucket does not exist. Some servers create a bucket on the first write, which hides a typo."""
        with suppress(DeniedError, OddNameError):
            self.names(url)

    def version(self, url: BucketUrl) -> Version:
        """Return the current size and ETag of an object."""
        try:
            found = self._head(url)
        except (MissingError, DeniedError) as error:
            self.check_bucket(url)
            error.hint = "if you mean a folder, end its URL with a slash" if isinstance(error, MissingError) else ""
            raise
        return Version(url, found["size"], found["e_tag"])

    def start_of(self, url: BucketUrl, length: int) -> bytes:
        """Return the first `length` bytes of an object, or none if it is missing or cannot be read."""
        with suppress(CommandError):
            found = self._head(url)
            if size := found["size"]:
                return self._part(Version(url, size, found["e_tag"]), 0, min(length, size))
        return b""

    def _head(self, url: BucketUrl) -> ObjectMeta:
        with _explained("read", url):
            try:
                return obstore.head(self._store, url.key)
            except _ERRORS as error:
                if Answer.of(str(error)).status.startswith("4"):
                    # A response to HEAD has no body. Repeat the request as a GET, whose error response gives the
                    # reason.
                    obstore.get(self._store, url.key, options={"range": (0, 1)})
                raise

    def read(self, version: Version) -> Iterator[bytes]:
        """Yield an object's content in parts, one request each, so that a broken connection only repeats one part."""
        for start in range(0, version.size_bytes, _PART_BYTES):
            yield self._part(version, start, min(start + _PART_BYTES, version.size_bytes))

    def _part(self, version: Version, start: int, end: int) -> bytes:
        def get() -> bytes:
            options: GetOptions = {"range": (start, end), "if_match": version.e_tag}
            return bytes(obstore.get(self._store, version.url.key, options=options).bytes())

        return self._ask("read", version.url, get)

    @contextmanager
    def writing(
        self, url: BucketUrl, size_bytes_max: int, *, is_name_new: bool = False
    ) -> Iterator[Callable[[bytes], None]]:
        """Yield a function that appends bytes to a new object, which appears only if the `with` block succeeds.

        The parts are large enough for an object of `size_bytes_max`. Pass `is_name_new` if any object with this name
        must be a backup of the same cluster at the same moment. After an ambiguous failure, the existence of the name
        then counts as success.
        """
        part_bytes = max(_PART_BYTES, -(-size_bytes_max // _PARTS_MAX))
        with _explained("write", url):
            writer = obstore.open_writer(self._store, url.key, buffer_size=part_bytes, max_concurrency=_PARTS_AT_ONCE)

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
            # Abort the upload, because leftover parts cost money. Skip that if a write to the storage has failed: if it
            # is down, the abort would only double the wait.
            if is_answering:
                with suppress(BaseError, OSError):
                    writer.__exit__(type(error), error, None)
            raise
        has_arrived = partial(self._has_arrived, url, tail, is_name_new)
        try:
            writer.close()
        except _ERRORS as error:
            if not (Answer.of(str(error)).may_be_written and has_arrived()):
                failure = explain(str(error), "write", url, os.environ)
                if isinstance(failure, NotYetError):
                    failure = UnconfirmedError(failure.text, has_arrived)
                raise failure from None

    def _has_arrived(self, url: BucketUrl, tail: bytes, is_name_new: bool) -> bool:
        """Return True if the object was stored even though its write reported an error.

        Both listing and reading are tried, because the credentials may allow only one of them.
        """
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
        """Delete an object. It is not an error if another host's `save` has already deleted it."""
        try:
            self._ask("remove", url, lambda: obstore.delete(self._store, url.key))
        except MissingError:
            return
        except CommandError:
            # Servers return various errors when two hosts delete the same object at once, so check whether the object
            # is gone.
            with suppress(CommandError):
                if not self._is_listed(url):
                    return
            raise

    def _ask[T](self, action: str, url: BucketUrl, send: Callable[[], T]) -> T:
        """Send an idempotent request, and retry it if the response is lost.

        `obstore` retries most lost requests by itself, but not a delete, nor a listing whose response is cut off.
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
