"""One sentence for each way in which object storage fails.

The library's errors have many lines, with signed URLs and with answers that repeat the credentials. So only single
facts are taken from them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from coord.tools.bucket.url import BucketUrl
from coord.tools.errors import CommandError

_CREDENTIALS: Final = {
    "AWS": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "GOOGLE": "GOOGLE_APPLICATION_CREDENTIALS",
    "AZURE": "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
}
_ENDPOINT_NAME: Final = re.compile(r"AWS_ENDPOINT(_URL(_S3)?)?|AZURE(_STORAGE)?_ENDPOINT")
_ENDPOINT: Final = re.compile(r"https?://([\w.-]+|\[[0-9A-Fa-f:]+\])(?::(?P<port>\d{1,5}))?(/[\w./-]*)?", re.ASCII)
_WORD_NAME: Final = re.compile(r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|(DEFAULT_)?REGION)")
_SECRET_NAME: Final = re.compile(r"KEY|SECRET|TOKEN|SAS|PASSWORD")
_REQUEST: Final = re.compile(r"Error performing [A-Z]+ (https?://)(?:[^/\s]*@)?([^/\s?]+)(\S*)")
_OF_METADATA: Final = ("/latest/api/token", "/latest/meta-data/", "/computeMetadata/", "/metadata/identity/")
_BAD_CREDENTIALS: Final = ("InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken")
_BAD_REGION: Final = ("AuthorizationHeaderMalformed", "PermanentRedirect", "IllegalLocationConstraintException")
_TEXT_MAX: Final = 200


class DeniedError(CommandError):
    """The credentials lack one permission. They may have others."""


class OddNameError(CommandError):
    """The library lists no folder in which one object has a name that it would not write."""


class MissingError(CommandError):
    """The object does not exist. The answer may not tell whether its bucket does."""


def check_variables(url: BucketUrl, environ: Mapping[str, str]) -> None:
    """Raise `CommandError` for the values at which the library would panic, and print its stack."""
    for name, value in environ.items():
        if not name.startswith(url.cloud):
            continue
        if _ENDPOINT_NAME.fullmatch(name) and not _is_endpoint(value):
            raise CommandError(f"{name} must look like https://HOST or http://HOST:PORT")
        if _WORD_NAME.fullmatch(name) and not re.fullmatch(r"[\w-]+" if "REGION" in name else r"[ -~]*", value, re.A):
            raise CommandError(f"{name} has a line break or another character that it cannot have, or is empty")


def _is_endpoint(text: str) -> bool:
    found = _ENDPOINT.fullmatch(text)
    return found is not None and int(found["port"] or 0) < 2**16


def explain(error: str, action: str, url: BucketUrl, environ: Mapping[str, str]) -> CommandError:
    """Return the error for the library's text. `action` is a verb, such as "read"."""
    failed = f"cannot {action} {url}"
    credentials = _CREDENTIALS[url.cloud]
    request = _REQUEST.search(error)
    status = _first(r"status code: (\d{3})", error)
    code = _first(r"<Code>([A-Za-z]{1,64})</Code>", error)
    if code in _BAD_REGION or "redirect without LOCATION" in error:
        return CommandError(f"{failed}: the bucket is in another region, so set AWS_REGION")
    if re.search(r"Missing (AccessKeyId|SecretAccessKey)", error) or (request and request[3].startswith(_OF_METADATA)):
        return CommandError(f"{failed}: there are no credentials, so set {credentials}")
    if odd_name := _first(r'object with invalid path: [^"]*("(?:[^"\\]|\\.)*")', error):
        return OddNameError(f"{failed}: the name {odd_name} has '//' or a control character, so rename that object")
    if "No CA certificates were loaded" in error:
        remedy = "check SSL_CERT_FILE" if environ.get("SSL_CERT_FILE") else "install the package ca-certificates"
        return CommandError(f"{failed}: there are no CA certificates, so {remedy}")
    if request is None:
        return CommandError(f"{failed}: {_without_secrets(error, environ)}")
    server = request[1] + request[2]
    if code in ("NoSuchBucket", "ContainerNotFound") or (status == "404" and action == "list"):
        return CommandError(f"the bucket {url.root} does not exist at {server}")
    if status == "404":
        return MissingError(f"{failed}: it does not exist")
    if code in _BAD_CREDENTIALS or status == "401":
        return CommandError(f"{failed}: {server} refuses the credentials ({code or status}), so check {credentials}")
    if code == "RequestTimeTooSkewed":
        return CommandError(f"{failed}: this host's clock is too far from that of {server}")
    if status == "403":
        return DeniedError(f"{failed}: the credentials have no permission for that")
    if status == "412":
        return CommandError(f"{failed}: it was replaced meanwhile, so try again")
    if status:
        return CommandError(f"{failed}: {server} has answered with {f'{status} {code}'.strip()}")
    if "InvalidCertificate" in error:
        return CommandError(f"{failed}: the certificate of {server} is not trusted, so name its CA in SSL_CERT_FILE")
    return CommandError(f"{failed}: {server} does not answer")


def _first(pattern: str, text: str) -> str:
    return found[1] if (found := re.search(pattern, text)) else ""


def _without_secrets(error: str, environ: Mapping[str, str]) -> str:
    for name, value in environ.items():
        if value and name.startswith(tuple(_CREDENTIALS)) and _SECRET_NAME.search(name):
            error = error.replace(value, name)
    return re.sub(r"\?\S+", "", error.partition("\n")[0])[:_TEXT_MAX]
