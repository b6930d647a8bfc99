"""Parses the error texts of `obstore`: which request failed, and what the server replied or why it did not reply.

These texts span many lines, and contain signed URLs and responses that echo the credentials. So only individual facts
are extracted, and `without_secrets` cleans each one before it is shown.
"""

from __future__ import annotations

import html
import re
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import quote, unquote

from attrs import frozen

from coord.text.printable import printable
from coord.text.redaction import HIDDEN

_REQUEST: Final = re.compile(r"Error performing ([A-Z]+) (https?://)(?:[^/\s]*@)?([^/\s?]+)(\S*)")
_ANSWER: Final = re.compile(r"(?s)Server returned (?:non-2xx status code: (\d{3})[^:]*|error response)(?:: (.*))?")
_REFUSED_DELETE: Final = re.compile(r"(?s)DeleteObjects request failed for key .*?: (.*) \(code: (.*)\)")
_TRANSIENT_STATUSES: Final = ("408", "429", "500", "502", "503", "504")
_TRANSIENT_CODES: Final = (
    *("RequestTimeout", "RequestTimeoutException", "IncompleteBody"),  # the connection has stalled or broken
    *("InternalError", "ServiceUnavailable", "SlowDown"),  # these can also come with the status 200
    *("OperationAborted", "ConditionalRequestConflict", "NoSuchUpload"),  # a new upload starts afresh
)
_SECRET_NAME: Final = re.compile(r"(AWS|GOOGLE|AZURE)_.*(KEY|SECRET|TOKEN|SAS|PASSWORD).*")
_SECRET_SHAPES: Final = (
    r"(://)\S*(?=@)",
    r"(\?)\S+",
    r"(?i)((?:sig|signature|credential|token|secret|password)\w*[\"']?(?:=|:(?! )|: (?=\S*\d)))[^\s,;&]+",
    r"\b((?:Bearer|Basic|SharedKey) )(?![a-z]+\b)\S+",
    r"()\beyJ[\w.-]+",
    r"()(?=[A-Za-z+/=%_]*\d)[\w+/=%]{40,}",
)
"""Patterns for secrets that are not in any environment variable, such as signatures and a role's temporary tokens. The
first group of each pattern is kept, and the rest of the match is hidden."""
_SHORT_SECRET_MAX: Final = 7
_SEARCHED_MAX: Final = 4_000
_SHOWN_MAX: Final = 500
"""The most characters of an error text to show. It is generous because Amazon's message for a missing permission gives
the reason last, after the user, the action and the object."""


@frozen
class Answer:
    """The facts parsed from an `obstore` error text. A field is empty if the text does not have that fact."""

    summary: str
    """The part of the error text that `obstore` wrote itself, without the server's response."""
    method: str
    server: str
    path: str
    status: str
    code: str
    message: str
    cause: str
    """The debug dump of the underlying errors, joined into one line. Upload errors have no such dump."""

    @classmethod
    def of(cls, error: str) -> Answer:
        """Parse the text of an `obstore` error."""
        summary, _, dump = error.partition("\n\nDebug source:")
        status = code = message = ""
        if found := _ANSWER.search(summary):
            status = found[1] or "200"
            code, message = _read_body(found[2] or "")
        elif found := _REFUSED_DELETE.search(summary):
            message, code = found.groups()
            status = {"AccessDenied": "403", "NoSuchKey": "404"}.get(code, "200")
        if found:
            summary = summary[: found.start()]
            dump = ""
        request = _REQUEST.search(summary)
        method, scheme, host, path = request.groups() if request else ("",) * 4
        return cls(summary, method, scheme + host, path, status, code, message, re.sub(r"\n *", "", dump))

    @property
    def is_lost(self) -> bool:
        """True if the request failed without a complete HTTP response."""
        return not self.status and "HTTP error" in self.summary

    @property
    def may_pass(self) -> bool:
        """True if the failure may be transient: the connection succeeded, but no complete response arrived."""
        return self.is_lost and "kind: Connect," not in self.cause

    @property
    def is_transient_refusal(self) -> bool:
        """True if the server answered with an error that can go away by itself."""
        return self.status in _TRANSIENT_STATUSES or self.code in _TRANSIENT_CODES

    @property
    def is_of_cleanup(self) -> bool:
        """True if this error comes from aborting a failed multipart upload, and so hides the original error."""
        return self.method == "DELETE" and "uploadId=" in self.path

    @property
    def may_be_written(self) -> bool:
        """True if the object may exist even though the write reported this error.

        The first attempt may have succeeded with its response lost, so that the server rejects the retry. Another host
        may also have written the same name at the same moment.
        """
        if self.is_of_cleanup or self.status == "409" or self.code in ("NoSuchUpload", "InvalidBlockList"):
            return True
        # The object may have been written if the only attempt got no response, or if a retry was rejected (the error
        # text then mentions "retries"). If the retries got no response either, the storage is unreachable, and checking
        # for the object would only make the caller wait again.
        return self.is_lost != (" retries, " in self.summary)

    @property
    def tls_reason(self) -> str:
        """The TLS library's name for what has failed, such as `InvalidCertificate: UnknownIssuer`."""
        names = _first(r"kind: InvalidData,error: ([\w(]+)", self.cause) or _first(
            r"(InvalidCertificate[\w(]*)", self.cause
        )
        return ": ".join(name for name in names.split("(") if name not in ("", "Other", "OtherError"))

    @property
    def network_reason(self) -> str:
        """Why there was no answer, such as `Connection refused at 10.0.0.1:3128`."""
        innermost = self.cause.rpartition("source: ")[2]
        reason = _first(r'(?:message|error): "([^"]*)"', innermost) or _first(r"(\w+)\W*$", innermost)
        address = _first(r'"tcp connect error",([\w.:\[\]]+),', innermost)
        return f"{reason} at {address}" if address else reason or self.summary.rpartition("HTTP error")[2].strip(": ")


def _read_body(body: str) -> tuple[str, str]:
    """Return the error code and message from a response: a storage's XML, a token service's JSON or a proxy's page."""
    if "<Code>" in body or "<Message>" in body:
        return _element("Code", body), _element("Message", body)
    if body.lstrip().startswith("{"):
        message = _first(r'"(?:[Mm]essage|error_description)": *"((?:[^"\\]|\\.)*)"', body)
        return _first(r'"(?:[Cc]ode|error)": *"([^"]*)"', body), message.replace("\\/", "/")
    text = _element("title", body) or html.unescape(re.sub(r"<[^<>]*>", " ", body[:_SEARCHED_MAX]))
    return "", (text if body.lstrip().startswith("<") else body).strip().partition("\n")[0]


def _element(name: str, body: str) -> str:
    return html.unescape(body.partition(f"<{name}>")[2].partition(f"</{name}>")[0])


def _first(pattern: str, text: str) -> str:
    return found[1] if (found := re.search(pattern, text)) else ""


def without_secrets(text: str, environ: Mapping[str, str]) -> str:
    """Return untrusted text as one printable line of bounded length, without credentials or signatures."""
    for value, name in sorted(_secrets_in(environ), key=lambda secret: -len(secret[0])):
        # Replace short secrets only as whole words. A test server's key may be "id", which must not garble the word
        # "invalid".
        edge = r"\b" if len(value) <= _SHORT_SECRET_MAX and value.isalnum() else ""
        text = re.sub(edge + re.escape(value) + edge, name, text)
    text = " ".join(text[:_SEARCHED_MAX].split())
    for shape in _SECRET_SHAPES:
        text = re.sub(shape, rf"\1{HIDDEN}", text)
    text = printable(text)
    return text[:_SHOWN_MAX] + (HIDDEN if len(text) > _SHOWN_MAX else "")


def _secrets_in(environ: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield (secret, variable name) for each secret in the environment, in plain, URL-encoded and URL-decoded form."""
    for name, value in environ.items():
        secrets = [value, _first(r"\bsig=([^&]+)", value)] if _SECRET_NAME.fullmatch(name) else []
        if "PROXY" in name.upper():
            secrets.append(_first(r"^(?:\w+://)?[^:/]*:(.+)@", value))
        for secret in filter(None, secrets):
            for form in {secret, unquote(secret), quote(secret, safe="", errors="replace")}:
                yield form, re.sub(r"\W", "_", name)
