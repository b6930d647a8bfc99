"""Wrong URLs, wrong variables and the library's errors get one sentence without a secret. Nothing is sent."""

from __future__ import annotations

import subprocess
import sys

import pytest

from coord.command_base.errors import CommandError, NotYetError
from coord.copying.bucket.failures import DeniedError, MissingError, check_variables, explain
from coord.copying.bucket.storage import Storage
from coord.copying.bucket.url import parse_url
from tests.cli.runners import run_here

URL = parse_url("s3://vault/coord/")
VARIABLES = {"AWS_ENDPOINT_URL": "http://127.0.0.1:1", "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "SECRET"}
ANSWER = "Error performing GET https://host/vault?sig=SECRET in 1s - Server returned non-2xx status code: "


@pytest.mark.parametrize(
    "text", ["s3://vault/", "s3://vault/a b/%41#/c", "gs://v_1/a/", "abfss://vault@shop.dfs.core.windows.net/a"]
)
def test_a_url_is_taken_as_it_is_written(text: str) -> None:
    assert str(parse_url(text)) == text


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("verify https://host/file?sig=SECRET", "must begin with s3://"),
        ("save s3://vault/coord\\daily/", "must not contain a backslash"),
        ("verify s3://id:SECRET/x@vault/", "only a bucket and a path"),
        ("verify s3://SECRET@vault/", "only a bucket and a path"),
        ("save s3://vault/a?sig=SECRET", "only a bucket and a path"),
        ("save s3:///a", "only a bucket and a path"),
        ("save s3://vault//", "must not contain '//'"),
        ("save s3://vault/a\x07b", "a control character"),
        ("save s3://vault/a/../b", "must not contain '//'"),
        ("save s3://vault/a --keep=2", "ends in a slash"),
        ("save directory/ --keep=2", "ends in a slash"),
        ("save s3://vault/ --keep=0", "--keep must be at least 1"),
        ("fetch s3://vault/", "the URL of a backup, and a local file"),
    ],
)
def test_a_wrong_line_is_refused_before_any_request(words: str, message: str) -> None:
    status, _, error = run_here(["snapshot", *words.split(), "--endpoints=127.0.0.1:1"], VARIABLES)
    assert (status, message in error.decode(), b"SECRET" in error) == (128, True, False)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:9000"),
        ("AWS_ENDPOINT_URL", "http://id:SECRET@127.0.0.1"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("AWS_ENDPOINT", ""),
        ("AWS_ACCESS_KEY_ID", "SECRET\n"),
        ("AWS_REGION", "eu west"),
    ],
)
def test_a_variable_that_would_crash_the_library_is_named(name: str, value: str) -> None:
    check_variables(parse_url("gs://vault/"), {name: value})
    with pytest.raises(CommandError, match=f"^{name} ") as refusal:
        check_variables(URL, {"HOME": "/root", **VARIABLES, name: value})
    assert "SECRET" not in refusal.value.text


@pytest.mark.parametrize("endpoint", ["https://s3.example.com", "http://[::1]:65535/"])
def test_usual_endpoints_are_taken(endpoint: str) -> None:
    check_variables(URL, {"AWS_ENDPOINT_URL": endpoint})


@pytest.mark.parametrize(
    ("error", "message"),
    [
        ("Error performing PUT http://metadata/latest/api/token in 9s - HTTP error", "no credentials were found"),
        (ANSWER.replace("/vault", "/latest/meta-data/") + "404 Not Found: no role", "(https://host: 404: no role)"),
        ("Error performing PUT https://host/ in 1s - HTTP error: error sending", "does not answer (error sending)"),
        ("HTTP error\n\nDebug source:\nError {\n  source: TimedOut,\n}", "the server does not answer (TimedOut)"),
        ("DeleteObjects request failed for key a: why (code: Busy)", "the server responded with 200 Busy: why"),
        (ANSWER.replace("GET", "PUT").replace("sig", "uploadId") + "400 Bad Request", "responded with 400"),
        ("Generic S3 error: Missing SecretAccessKey", "no credentials were found"),
        (f"{ANSWER}400 Bad Request: <Code>ExpiredToken</Code><Token-0>SECRET</Token-0>", "rejected the credentials"),
        (f"{ANSWER}400 Bad Request: <Code>PermanentRedirect</Code><Message>region</Message>", "set AWS_REGION"),
        (f"{ANSWER}400 Bad Request: <Code>AuthorizationHeaderMalformed</Code>", "responded with 400 Auth"),
        ("Received redirect without LOCATION", "when AWS_REGION is wrong"),
        (f"{ANSWER}401 Unauthorized", "rejected the credentials (401)"),
        (f"{ANSWER}403 Forbidden: <Code>RequestTimeTooSkewed</Code>", "clock"),
        (f"{ANSWER}403 Forbidden: <Code>AccessDenied</Code>", "do not permit"),
        (f"{ANSWER}404 Not Found", "the bucket s3://vault does not exist"),
        ("Error performing GET https://host/ in 1s - HTTP error", "https://host does not answer"),
        (f"{ANSWER}503 Slow Down: <Code>SlowDown</Code>", "https://host responded with 503 SlowDown"),
        ("Error performing GET https://host/ \n\nDebug source:InvalidCertificate(Expired)", "Certificate: Expired)"),
        (
            "Error performing GET https://host/\n\nDebug source:kind: InvalidData,error: AlertReceived(X)",
            "TLS handshake with",
        ),
        ("Something new about SECRET\n\nDebug source:", "Something new about AWS_..."),
    ],
)
def test_an_error_of_the_library_becomes_a_sentence(error: str, message: str) -> None:
    text = explain(error, "list", URL, VARIABLES).text.replace("AWS_SECRET_ACCESS_KEY", "AWS_...")
    assert (message in text, "SECRET" in text, "\n" in text) == (True, False, False)


LOCKED = "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters"


def answer(status: int, code: str, message: str) -> str:
    return f"{ANSWER}{status} Words: <Error><Code>{code}</Code><Message>{message}</Message><Id>SECRET</Id></Error>"


@pytest.mark.parametrize(
    ("status", "code", "action", "kind", "words"),
    [
        (400, "InvalidArgument", "list", CommandError, "https://host responded with"),
        (403, "InvalidObjectState", "read", DeniedError, "https://host responded with"),
        (403, "AccessDenied", "list", DeniedError, "do not permit"),
        (403, "SignatureDoesNotMatch", "list", CommandError, "rejected the credentials"),
        (403, "RequestTimeTooSkewed", "write", CommandError, "clock"),
        (404, "NoSuchKey", "read", MissingError, "it does not exist"),
        (404, "NoSuchUpload", "write", NotYetError, "responded with"),
        (400, "RequestTimeout", "write", NotYetError, "responded with"),
        (429, "TooManyRequests", "write", NotYetError, "responded with"),
        (502, "BadGateway", "list", NotYetError, "responded with"),
        (501, "NotImplemented", "write", CommandError, "responded with"),
        (404, "NoSuchBucket", "write", CommandError, "the bucket s3://vault does not exist"),
        (412, "PreconditionFailed", "read", CommandError, "replaced while it was being read"),
        (412, "PreconditionFailed", "write", CommandError, "responded with"),
    ],
)
def test_each_refusal_has_the_code_and_the_message(status: int, code: str, action: str, kind: type, words: str) -> None:
    error = explain(answer(status, code, "Missing AccessKeyId isn&apos;t\n valid"), action, URL, VARIABLES)
    assert (type(error), words in error.text) == (kind, True)
    assert error.text.removesuffix(")").endswith(f"{status} {code}: Missing AccessKeyId isn't valid")


@pytest.mark.parametrize(
    ("body", "said"),
    [
        ('{"error": "invalid_grant", "error_description": "No such account"}', "400 invalid_grant: No such account"),
        ("<html><title>Blocked by policy</title>Authorization: x</html>", "400: Blocked by policy"),
        ("<html><body><h1>Blocked by policy 7</h1></body></html>", "400: Blocked by policy 7"),
        (
            "Client sent an HTTP request to an HTTPS server.\nmore",
            "400: Client sent an HTTP request to an HTTPS server.",
        ),
        ("<Message>a\x1b[2Jb</Message>", "400: a\\x1b[2Jb"),
        (f"<Message>{'long ' * 9_000}</Message>", f"400: {'long ' * 99}…"),
    ],
    ids=["json", "html", "no title", "text", "escape", "long"],
)
def test_any_body_becomes_one_short_line(body: str, said: str) -> None:
    assert explain(f"{ANSWER}400 Bad Request: {body}", "list", URL, VARIABLES).text.endswith(f"with {said}")


@pytest.mark.parametrize(
    "secret",
    [
        *("key/hush+1", "key%2Fhush%2B1", "sas+hush", "proxy@hush", "http://me:hush@proxy", "/a?x=hush"),
        *("Signature=hush", "sig=hush", "x-amz-security-token:hush", "Token: hush1", "Bearer Hush.hush", "eyJhush.a"),
        *(f"hush{'0a' * 18}", "inlonghushwordin", "a +hush+ b"),
    ],
)
def test_a_secret_that_the_server_repeats_is_hidden(secret: str) -> None:
    environ = {
        "AWS_ACCESS_KEY_ID": "key",
        "AWS_SESSION_TOKEN": "longhushword",
        "AZURE_CLIENT_SECRET": "+hush+",
        "AWS_SECRET_ACCESS_KEY": "key/hush+1",
        "AZURE_STORAGE_SAS_TOKEN": "sv=1&sig=sas%2Bhush&sp=w",
        "https_proxy": "http://me:proxy%40hush@proxy:3128",
    }
    text = explain(answer(400, "Odd", f"keys {secret} after"), "list", URL, environ).text
    assert ("hush" in text, "400 Odd: keys " in text, text.endswith(" after")) == (False, True, True)


def test_only_a_server_that_misses_a_checksum_gets_that_advice() -> None:
    def is_advised(message: str, action: str = "write", url: str = "s3://vault/a", **environ: str) -> bool:
        error = explain(answer(400, "InvalidRequest", message), action, parse_url(url), environ)
        assert message in error.text
        return "set AWS_CHECKSUM_ALGORITHM=sha256" in error.text

    assert is_advised(LOCKED)
    assert not is_advised(LOCKED, AWS_CHECKSUM_ALGORITHM="sha256")
    assert not is_advised(LOCKED, "remove")
    assert not is_advised(LOCKED, url="az://vault/a")
    assert not any(map(is_advised, ["The checksum did not match", "Checksums are not supported", "Too large"]))


def test_a_failed_cleanup_is_not_taken_for_the_reason() -> None:
    error = answer(403, "AccessDenied", "no").replace("GET", "DELETE").replace("sig=", "uploadId=")
    assert "did not confirm the upload, and removing its parts failed too (403" in explain(error, "write", URL, {}).text


def test_an_empty_or_harmless_variable_hides_nothing() -> None:
    environ = {"AWS_SESSION_TOKEN": "", "AWS_REGION": "north"}
    assert explain("No route to north", "list", URL, environ).text.endswith(": No route to north")


def test_a_missing_extra_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "obstore", None)
    status, _, error = run_here(["snapshot", "verify", "s3://vault/"], VARIABLES)
    assert (status, error.count(b"\n")) == (1, 1)
    assert error.endswith(b"-m pip install obstore\n")


@pytest.mark.slow
def test_neither_a_node_nor_a_command_with_a_file_loads_the_library() -> None:
    program = """if True:
        import sys, coord.server.main, coord.cli.commands.nodes.kubernetes
        assert not [name for name in sys.modules if name.startswith("coord.copying.bucket")]
        import coord.cli.commands.backups.snapshot.save
        assert "obstore" not in sys.modules"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.parametrize(("file", "remedy"), [("", "ca-certificates"), ("/dev/null", "check SSL_CERT_FILE")])
def test_a_host_without_ca_certificates_is_told_what_to_do(monkeypatch, tmp_path, file, remedy):
    for name, value in (VARIABLES | {"SSL_CERT_FILE": file, "SSL_CERT_DIR": str(tmp_path)}).items():
        monkeypatch.setenv(name, value)
    with pytest.raises(CommandError, match=f"no CA certificates were found, so .*{remedy}"):
        Storage.of(URL)
