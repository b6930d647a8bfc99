"""Lists, reads, writes and removes objects with the library `obstore`. All methods raise `CommandError`."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Final

import obstore
from attrs import frozen
from obstore.exceptions import BaseError
from obstore.store import ObjectStore, from_url

from coord.limits import MIB
from coord.tools.bucket.failures import DeniedError, MissingError, OddNameError, check_variables, explain
from coord.tools.bucket.url import BucketUrl
from coord.tools.errors import CommandError

_PART_BYTES: Final = 5 * MIB
"""The least that S3 takes. It allows 10 000 parts."""
_PARTS_AT_ONCE: Final = 2
SILENCE_S: Final = 30.0
"""A request fails after this long without an answer. The whole transfer has no time limit."""
RETRY_S: Final = 15.0
"""No request is repeated after this long. With `SILENCE_S`, that is below a minute."""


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

    @classmethod
    def of(cls, url: BucketUrl, silence_s: float = 0) -> Storage:
        """Return the bucket of a URL. The library takes credentials, region and endpoint from the environment."""
        check_variables(url, os.environ)
        with _explained("use", url):
            store = from_url(
                url.root,
                client_options={
                    "allow_http": True,  # only an endpoint that the operator has written begins so
                    "read_timeout": timedelta(seconds=max(SILENCE_S, silence_s)),
                    "timeout": timedelta(days=1),
                },
                retry_config={
                    "retry_timeout": timedelta(seconds=RETRY_S),
                    "backoff": {"max_backoff": timedelta(seconds=RETRY_S / 5)},
                },
            )
        return cls(store)

    def names(self, folder: BucketUrl) -> list[str]:
        """Return the names of the objects in a folder, without those in folders below it."""
        with _explained("list", folder):
            objects = obstore.list_with_delimiter(self._store, folder.key or None)["objects"]
        return [one["path"].removeprefix(folder.key) for one in objects if one["path"].startswith(folder.key)]

    def check_bucket(self, url: BucketUrl) -> None:
        """Fail if the bucket is missing. Some servers would create it at a write, and so hide a mistyped name."""
        with suppress(DeniedError, OddNameError):
            self.names(url)

    def version(self, url: BucketUrl) -> Version:
        """Return what an object has now."""
        try:
            with _explained("read", url):
                found = obstore.head(self._store, url.key)
        except (MissingError, DeniedError) as error:
            self.check_bucket(url)  # the answer to HEAD has no body that would give the reason
            error.hint = "the URL of a folder ends in a slash" * isinstance(error, MissingError)
            raise
        return Version(url, found["size"], found["e_tag"])

    def read(self, version: Version) -> Iterator[bytes]:
        """Yield the content in parts. Each is a request of its own, so a broken connection costs only that one."""
        for start in range(0, version.size_bytes, _PART_BYTES):
            span = start, min(start + _PART_BYTES, version.size_bytes)
            with _explained("read", version.url):
                answer = obstore.get(self._store, version.url.key, options={"range": span, "if_match": version.e_tag})
                part = bytes(answer.bytes())
            yield part

    @contextmanager
    def writing(self, url: BucketUrl) -> Iterator[Callable[[bytes], None]]:
        """Yield how to write an object. It exists only once the block has ended without an error."""
        with _explained("write", url):
            writer = obstore.open_writer(self._store, url.key, buffer_size=_PART_BYTES, max_concurrency=_PARTS_AT_ONCE)

        is_answering = True

        def write(data: bytes) -> None:
            nonlocal is_answering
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
            writer.close()

    def remove(self, url: BucketUrl) -> None:
        """Remove an object, unless another `save` has."""
        with suppress(MissingError), _explained("remove", url):
            obstore.delete(self._store, url.key)


@contextmanager
def _explained(action: str, url: BucketUrl) -> Iterator[None]:
    try:
        yield
    except (BaseError, OSError, ValueError) as error:
        raise explain(str(error), action, url, os.environ) from None
