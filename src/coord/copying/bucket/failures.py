"""Turns each kind of object storage failure into a one-line error, with the server's or the library's reason.

A message includes advice only if that reason leaves no doubt about the remedy.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import Final

from coord.command_base.errors import CommandError, NotYetError
from coord.copying.bucket.answers import Answer, without_secrets
from coord.copying.bucket.url import BucketUrl

_CREDENTIALS: Final = {
    "AWS": "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
    "GOOGLE": "GOOGLE_APPLICATION_CREDENTIALS",
    "AZURE": "AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY",
}
_ENDPOINT_NAME: Final = re.compile(r"AWS_ENDPOINT(_URL(_S3)?)?|AZURE(_STORAGE)?_ENDPOINT")
_ENDPOINT: Final = re.compile(r"https?://([\w.-]+|\[[0-9A-Fa-f:]+\])(?::(?P<port>\d{1,5}))?(/[\w./-]*)?", re.ASCII)
_WORD_NAME: Final = re.compile(r"AWS_(ACCESS_KEY_ID|SECRET_ACCESS_KEY|SESSION_TOKEN|(DEFAULT_)?REGION)")
_OF_METADATA: Final = ("/latest/api/token", "/latest/meta-data/", "/computeMetadata/", "/metadata/identity/")
_BAD_CREDENTIALS: Final = ("InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken")
_BAD_REGION: Final = ("AuthorizationHeaderMalformed", "PermanentRedirect", "IllegalLocationConstraintException")
_NO_PERMISSION: Final = ("AccessDenied", "AuthorizationPermissionMismatch")
_ODD_NAME: Final = re.compile(r'object with invalid path: [^"]*("(?:[^"\\]|\\.)*")')


class DeniedError(CommandError):
    """The server denied a request (HTTP 403). The same credentials may still be allowed to make other requests."""


class OddNameError(CommandError):
    """`obstore` refuses to list a folder, because an object in it has `//` or a control character in its name."""


class MissingError(CommandError):
    """The object does not exist. Its bucket may be missing too, since the response does not always say."""


class UnconfirmedError(NotYetError):
    """The last step of an upload failed, but the storage may have carried it out. `has_arrived` asks the storage."""

    def __init__(self, text: str, has_arrived: Callable[[], bool]) -> None:
        super().__init__(text)
        self.has_arrived = has_arrived


def check_variables(url: BucketUrl, environ: Mapping[str, str]) -> None:
    """Raise `CommandError` for environment variables whose values would make `obstore` panic with a stack trace."""
    for name, value in environ.items():
        if not name.startswith(url.cloud):
            continue
        if _ENDPOINT_NAME.fullmatch(name) and not _is_endpoint(value):
            raise CommandError(f"{name} must look like https://HOST or http://HOST:PORT")
        if _WORD_NAME.fullmatch(name) and not re.fullmatch(r"[\w-]+" if "REGION" in name else r"[ -~]*", value, re.A):
            raise CommandError(f"{name} is empty, or contains a line break or another invalid character")


def _is_endpoint(text: str) -> bool:
    found = _ENDPOINT.fullmatch(text)
    return found is not None and int(found["port"] or 0) < 2**16


def explain(error: str, action: str, url: BucketUrl, environ: Mapping[str, str]) -> CommandError:
    """Convert the text of an `obstore` error into a `CommandError`. `action` is a verb, such as "read".

    The result is a `NotYetError` if the failure can go away by itself.
    """
    failed = f"cannot {action} {url}"
    answer = Answer.of(error)
    summary = answer.summary
    if re.search(r"Missing (AccessKeyId|SecretAccessKey)", summary) or answer.path.startswith(_OF_METADATA):
        reason = f"{answer.server}: {_said(answer) or answer.network_reason}" if answer.server else summary
        reason = without_secrets(reason, environ)
        # Silence is no transient failure here, because a host outside a cloud has no metadata service.
        kind = NotYetError if answer.is_transient_refusal else CommandError
        return kind(f"{failed}: no credentials were found, so set {_CREDENTIALS[url.cloud]} ({reason})")
    if answer.status:
        return _refusal(answer, action, url, environ)
    if "redirect without LOCATION" in summary:
        return CommandError(f"{failed}: {answer.server} redirected the request, as S3 does when AWS_REGION is wrong")
    if odd := _ODD_NAME.search(summary):
        return OddNameError(f"{failed}: the object name {odd[1]} contains '//' or a control character, so rename it")
    if "No CA certificates were loaded" in error:
        remedy = "check SSL_CERT_FILE" if environ.get("SSL_CERT_FILE") else "install the package ca-certificates"
        return CommandError(f"{failed}: no CA certificates were found, so {remedy}")
    if answer.tls_reason:
        return CommandError(f"{failed}: {_tls_failure(answer, environ)}")
    if answer.is_lost:
        return NotYetError(f"{failed}: {_silence(answer, environ)}")
    first_line = summary.partition("\n")[0]
    return CommandError(f"{failed}: {without_secrets(first_line, environ)}")


def _said(answer: Answer) -> str:
    return ": ".join(filter(None, [f"{answer.status} {answer.code}".strip(), answer.message]))


def _refusal(answer: Answer, action: str, url: BucketUrl, environ: Mapping[str, str]) -> CommandError:
    """Convert a server's error response into a `CommandError`. Callers use its subclass to decide whether to go on."""
    failed = f"cannot {action} {url}"
    server = answer.server or "the server"
    status = answer.status
    code = answer.code
    said = without_secrets(_said(answer), environ)
    if answer.is_of_cleanup:
        return NotYetError(f"{failed}: {server} did not confirm the upload, and removing its parts failed too ({said})")
    if code in _BAD_REGION and re.search(r"(?i)region|location|endpoint", answer.message):
        return CommandError(f"{failed}: the bucket is in another region, so set AWS_REGION to that region ({said})")
    if code in ("NoSuchBucket", "ContainerNotFound") or (status == "404" and action == "list"):
        return CommandError(f"the bucket {url.root} does not exist at {server} ({said})")
    if code in _BAD_CREDENTIALS or status == "401":
        return CommandError(f"{failed}: {server} rejected the credentials ({said})")
    if code == "RequestTimeTooSkewed":
        return CommandError(f"{failed}: this host's clock differs too much from that of {server} ({said})")
    if answer.is_transient_refusal:
        return NotYetError(f"{failed}: {server} responded with {said}")
    kind = {"403": DeniedError, "404": MissingError}.get(status, CommandError)
    if action == "write" and url.cloud == "AWS" and _wants_checksum(said) and "AWS_CHECKSUM_ALGORITHM" not in environ:
        return kind(f"{failed}: {server} asks for a checksum, so set AWS_CHECKSUM_ALGORITHM=sha256 ({said})")
    if status == "404" and action != "write":
        return kind(f"{failed}: it does not exist ({said})")
    if status == "403" and (code in _NO_PERMISSION or said == status):
        return kind(f"{failed}: the credentials do not permit this operation ({said})")
    if status == "412" and action == "read":
        return kind(f"{failed}: the object was replaced while it was being read, so try again ({said})")
    return kind(f"{failed}: {server} responded with {said}")


def _wants_checksum(said: str) -> bool:
    """Return True if the server's error asks for a missing checksum, not if it rejects a wrong or unsupported one."""
    is_about_one = re.search(r"(?i)checksum|content-?md5", said)
    return bool(is_about_one and not re.search(r"(?i)match|BadDigest|not ?(supported|implemented)|unsupported", said))


def _tls_failure(answer: Answer, environ: Mapping[str, str]) -> str:
    reason = answer.tls_reason
    if reason.startswith("InvalidMessage"):
        return f"{answer.server} responded, but does not speak TLS ({reason})"
    if not reason.startswith("InvalidCertificate"):
        return f"the TLS handshake with {answer.server} failed ({reason})"
    text = f"the certificate of {answer.server} is not trusted ({reason})"
    if environ.get("SSL_CERT_FILE"):
        text += ", although SSL_CERT_FILE is set"
    elif reason.endswith("UnknownIssuer"):
        text += ", so set SSL_CERT_FILE to the file of its CA"
    if reason.endswith("CaUsedAsEndEntity"):
        text += ": it is marked as a CA, and the server needs a certificate with basicConstraints=CA:FALSE"
    return text


def _silence(answer: Answer, environ: Mapping[str, str]) -> str:
    facts = [without_secrets(answer.network_reason, environ)]
    proxies = (answer.server.partition(":")[0].upper() + "_PROXY", "ALL_PROXY")
    facts += [f"{name} is set" for name, value in environ.items() if value and name.upper() in proxies]
    return f"{answer.server or 'the server'} does not answer ({'; '.join(facts)})"
