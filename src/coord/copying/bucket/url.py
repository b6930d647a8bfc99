"""URLs of object storage, such as `s3://bucket/coord/`."""

from __future__ import annotations

import re
from typing import Final

from attrs import evolve, frozen

from coord.command_base.errors import bad_arguments

CLOUDS: Final = {
    **dict.fromkeys(("s3", "s3a"), "AWS"),
    "gs": "GOOGLE",
    **dict.fromkeys(("az", "azure", "abfs", "abfss"), "AZURE"),
}
"""Maps each URL scheme to the prefix of its cloud's environment variables."""
EXAMPLE: Final = "s3://BUCKET/coord/"
_URL: Final = re.compile(r"(?s)([A-Za-z][A-Za-z0-9+]*)://([^/]*)/?(.*)")
_BUCKET: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_CONTAINER: Final = re.compile(r"[a-z0-9-]+@[a-z0-9.]+")


@frozen
class BucketUrl:
    """The URL of an object or a folder. As in the clouds' own tools, `key` is taken literally, not URL-decoded."""

    scheme: str
    bucket: str
    key: str

    def __str__(self) -> str:
        return f"{self.root}/{self.key}"

    @property
    def root(self) -> str:
        """The URL of the bucket."""
        return f"{self.scheme}://{self.bucket}"

    @property
    def cloud(self) -> str:
        """The prefix of this cloud's environment variables: `AWS`, `GOOGLE` or `AZURE`."""
        return CLOUDS[self.scheme]

    @property
    def is_folder(self) -> bool:
        """True if the URL names a folder rather than an object, in which case coord picks the object's name."""
        return not self.key or self.key.endswith("/")

    def beside(self, name: str) -> BucketUrl:
        """Return the URL of `name` in this folder, or next to this object. An empty `name` gives the folder itself."""
        folder, slash, _ = self.key.rpartition("/")
        return evolve(self, key=folder + slash + name)


def is_url(text: str) -> bool:
    """Return True for any URL, so that a mistyped scheme is not taken for a directory."""
    return _URL.fullmatch(text) is not None


def is_bucket_url(text: str) -> bool:
    """Return True if the scheme is that of an object storage."""
    return is_url(text) and text.partition(":")[0].lower() in CLOUDS


def parse_url(text: str) -> BucketUrl:
    """Parse a bucket URL. Raises `CommandError`, without quoting the text, because a wrong URL often has a secret."""
    found = _URL.fullmatch(text)
    if found is None or not is_bucket_url(text):
        hint = "for another S3-compatible server, use s3:// and put the server's address in AWS_ENDPOINT_URL"
        raise bad_arguments(f"the URL of a backup must begin with s3://, gs:// or az://, as in {EXAMPLE}", hint)
    url = BucketUrl(found[1].lower(), found[2], found[3])
    is_container = url.cloud == "AZURE" and _CONTAINER.fullmatch(url.bucket)
    if not (is_container or _BUCKET.fullmatch(url.bucket)) or "?" in url.key:
        hint = f"set the credentials, region and endpoint in the environment variables {url.cloud}_*"
        raise bad_arguments(f"the URL of a backup must contain only a bucket and a path, as in {EXAMPLE}", hint)
    parts = url.key.removesuffix("/").split("/") if url.key else []
    if not url.key.isprintable() or {"", ".", ".."} & set(parts):
        raise bad_arguments("the path in a bucket must not contain '//', a control character, or a segment '.' or '..'")
    if "\\" in url.key:
        raise bad_arguments("the path in a bucket must not contain a backslash, which some servers treat as a slash")
    return url
