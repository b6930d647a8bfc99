"""Wrong URLs, wrong variables and the library's errors get one sentence without a secret. Nothing is sent."""

from __future__ import annotations

import subprocess
import sys

import pytest

from coord.tools.bucket.failures import check_variables, explain
from coord.tools.bucket.storage import Storage
from coord.tools.bucket.url import parse_url
from coord.tools.errors import CommandError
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
        ("verify https://host/file?sig=SECRET", "begins with s3://"),
        ("save s3://vault/coord\\daily/", "cannot have a backslash"),
        ("verify s3://id:SECRET/x@vault/", "only a bucket and a path"),
        ("verify s3://SECRET@vault/", "only a bucket and a path"),
        ("save s3://vault/a?sig=SECRET", "only a bucket and a path"),
        ("save s3:///a", "only a bucket and a path"),
        ("save s3://vault//", "cannot have '//'"),
        ("save s3://vault/a\x07b", "a control character"),
        ("save s3://vault/a/../b", "cannot have '//'"),
        ("save s3://vault/a --keep=2", "ends in a slash"),
        ("save directory/ --keep=2", "ends in a slash"),
        ("save s3://vault/ --keep=0", "1 or more"),
        ("fetch s3://vault/", "a URL and a file"),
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
        ("Error performing PUT http://metadata/latest/api/token in 9s - HTTP error", "there are no credentials"),
        ("Generic S3 error: Missing SecretAccessKey", "there are no credentials"),
        (f"{ANSWER}400 Bad Request: <Code>ExpiredToken</Code><Token-0>SECRET</Token-0>", "refuses the credentials"),
        (f"{ANSWER}400 Bad Request: <Code>AuthorizationHeaderMalformed</Code>", "set AWS_REGION"),
        ("Received redirect without LOCATION", "set AWS_REGION"),
        (f"{ANSWER}401 Unauthorized", "refuses the credentials (401)"),
        (f"{ANSWER}403 Forbidden: <Code>RequestTimeTooSkewed</Code>", "clock"),
        (f"{ANSWER}403 Forbidden: <Code>AccessDenied</Code>", "no permission"),
        (f"{ANSWER}404 Not Found", "the bucket s3://vault does not exist"),
        (f"{ANSWER}412 Precondition Failed", "replaced meanwhile"),
        ("Error performing GET https://host/ in 1s - HTTP error", "https://host does not answer"),
        (f"{ANSWER}503 Slow Down: <Code>SlowDown</Code>", "https://host has answered with 503 SlowDown"),
        ("Error performing GET https://host/ in 1s\n\nInvalidCertificate(UnknownIssuer)", "not trusted"),
        ("Something new about SECRET\n\nDebug source:", "Something new about AWS_..."),
    ],
)
def test_an_error_of_the_library_becomes_a_sentence(error: str, message: str) -> None:
    text = explain(error, "list", URL, VARIABLES).text.replace("AWS_SECRET_ACCESS_KEY", "AWS_...")
    assert (message in text, "SECRET" in text, "\n" in text) == (True, False, False)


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
        assert not [name for name in sys.modules if name.startswith("coord.tools.bucket")]
        import coord.cli.commands.backups.snapshot.command
        assert "obstore" not in sys.modules"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


@pytest.mark.parametrize(("file", "remedy"), [("", "ca-certificates"), ("/dev/null", "check SSL_CERT_FILE")])
def test_a_host_without_ca_certificates_is_told_what_to_do(monkeypatch, tmp_path, file, remedy):
    for name, value in (VARIABLES | {"SSL_CERT_FILE": file, "SSL_CERT_DIR": str(tmp_path)}).items():
        monkeypatch.setenv(name, value)
    with pytest.raises(CommandError, match=f"no CA certificates, so .*{remedy}"):
        Storage.of(URL)
