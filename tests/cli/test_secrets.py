"""No message prints a password, a key or a token, wherever it was put by mistake."""

from __future__ import annotations

import socket
import subprocess
import sys
import traceback
from base64 import b64encode

import pytest

import coord
from coord.cli.command import Command
from coord.cli.global_flags import GLOBAL_FLAGS
from coord.client.connection.profile import Profile, render_profile
from coord.config import OPTIONS
from coord.config.etcd.flags import NAMES
from coord.errors import ConnectionFailed
from coord.observe.event_spec import clip
from coord.protocol.access.invites import Token
from coord.text.redaction import hide_login, redact
from tests.cli.runners import clean_environ, run_here
from tests.cli.test_command import commands
from tests.client.connection.test_causes import answering, http

WORD = "hunter2"
PEM = f"-----BEGIN EC PRIVATE KEY-----\nMHcCAQEE{'A' * 56}\n{WORD}AAAA==\n-----END EC PRIVATE KEY-----\n"
PROFILE = f'endpoints = ["http://127.0.0.1:1", "http://127.0.0.1:2"]\nuser = "shop"\npassword = "a,\\"b {WORD}"\n'
TOKEN = Token("n2", 1, b"s" * 32, b"p" * 32, ["127.0.0.1:1"], 0).text()
SECRETS = {
    "profile": PROFILE,
    "profile on one line": PROFILE.replace("\n", " "),
    "profile in base64": b64encode(PROFILE.encode()).decode(),
    "key": PEM,
    "key without its frame": PEM.split("\n", 1)[1].rsplit("\n", 2)[0],
    "key in base64": b64encode(PEM.encode()).decode(),
    "token": TOKEN,
}
URLS = (f"http://root:{WORD}@127.0.0.1:1", f"https://root:a b'{WORD}@127.0.0.1:1", f"root:{WORD}@127.0.0.1:1")
TRACES = (WORD, TOKEN[20:40], SECRETS["profile in base64"][-24:-4], SECRETS["key in base64"][120:140])
COMMANDS = {path.removeprefix("coord "): one for path, one in commands() if isinstance(one, Command)}
each_secret = pytest.mark.parametrize("secret", SECRETS.values(), ids=SECRETS)


def test_a_profile_that_coord_wrote_is_hidden_in_base64_too():
    written = render_profile(Profile(("http://127.0.0.1:1",), user="shop", password=WORD))
    encoded = b64encode(written.encode()).decode()
    assert encoded[-24:-4] not in redact(f"cannot read {encoded}")


def assert_clean(text, where=""):
    assert not [trace for trace in TRACES if trace.lower() in text.lower()], f"{where}: {text}"


@pytest.fixture
def address():
    """Of a server that refuses all, so each command ends at once."""
    with answering(http(403)) as address:
        yield address


@pytest.fixture
def run(address, tmp_path, monkeypatch):
    """Return a function that runs a command, checks its output and returns that. No node is started or reached."""

    def look_up(host, *rest, **options):
        assert host in ("127.0.0.1", "localhost"), "a name server would get it"
        return real(host, *rest, **options)

    def run(*words, **environ):
        _, stdout, stderr = run_here(list(words), clean_environ(**{"COORD_ENDPOINTS": address, **environ}))
        assert_clean((stdout + stderr).decode(), (words, environ))
        return stderr.decode()

    real = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    for command in ("serve", "etcd"):
        monkeypatch.setattr(f"coord.cli.commands.nodes.{command}.run_node", lambda *_: None)
    monkeypatch.chdir(tmp_path)
    return run


@pytest.mark.slow
@pytest.mark.nightly_but(3)
@each_secret
def test_each_flag_of_each_command_refuses_a_secret_unless_it_takes_any_text(run, secret):
    taken = set()
    for path, command in COMMANDS.items():
        for flag in (*command.flags, *(GLOBAL_FLAGS if path == "get" else ())):
            # The unknown flag ends each command that has taken the secret.
            if path != "etcd" and "unknown flag" in run(*path.split(), f"--{flag.name}={secret}", "--end"):
                taken.add(flag.name.rpartition("-")[2])
    assert taken - {"cacert", "cert", "key", "user"} == {"password", "check", "set", "metadata", "prefix", "prefixes"}
    assert ("key" in taken) == (secret == PEM)


@pytest.mark.slow
@pytest.mark.nightly_but(3)
@pytest.mark.parametrize("secret", [*SECRETS.values(), *URLS], ids=[*SECRETS, *URLS])
def test_no_variable_or_setting_is_printed(run, secret, tmp_path):
    for flag in GLOBAL_FLAGS:
        variables = {"COORD_PASSWORD": "x", f"COORD_{flag.name.upper().replace('-', '_')}": secret}
        run("get", "a", "--debug", **variables)
    for option in OPTIONS:
        run("serve", **{option.variable: secret})
        (tmp_path / "a.toml").write_text(f"{option.name} = '''{secret}'''")
        run("serve", "--config-file=a.toml")
    for name in NAMES:
        run("etcd", f"--{name}={secret}")


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize("secret", [PROFILE, PEM, TOKEN, URLS[0]], ids=["profile", "key", "token", "url"])
def test_no_argument_is_printed(run, address, secret):
    # `join` takes a token, and `dev` starts nodes with its arguments.
    for path in COMMANDS.keys() - {"join", "dev"}:
        for words in ([secret], ["--", secret], ["--", address, secret]):
            run(*path.split(), *words, COORD_COMMAND_TIMEOUT="100ms")
    run(secret)


@pytest.mark.parametrize(
    "line",
    [
        f"get a --pasword={WORD}",
        f"get a -password={WORD}",
        f"get a -p{WORD}",
        f"get a -uroot:{WORD}",
        f"get a -user=root:{WORD}",
        f"get a --password{WORD}",
        f"get a --password:{WORD}",
        f"get a ---password={WORD}",
        f"get a --command-timeout --password={WORD}",
        f"get a --user=root:{WORD} --debug",
        f"--user root {WORD} get a",
        f"member list --user root {WORD}",
        f"member list --user=root {WORD}",
        f"member list --user=root --password= {WORD}",
        f"member list --endpoints --password {WORD}",
        f"member list password {WORD}",
        f"member list token={WORD}",
        f"member list secret={WORD}",
        f"get a --cacert=root:{WORD}",
        f"explain root:{WORD}",
        f"etcd root:{WORD}",
        f"lease revoke {WORD} --password={WORD}",
        f"lease revoke --user=root:{WORD} -- {WORD}",
        f"user passwd ann {WORD}",
        f"user add ann {WORD}",
        f"serve --password={WORD}",
        f"serve password={WORD}",
        f"serve --advertise-client-urls=root:{WORD}@n1",
        f"etcd --discovery-password= {WORD}",
        f"etcd --password:{WORD}",
    ],
)
def test_a_password_in_a_wrong_place_of_the_line_is_not_printed(run, line):
    assert "Error: " in run(*line.split())


@pytest.mark.parametrize(
    "line",
    [
        "get a --endpoints={} --debug",
        "get a --endpoints={}:7379",
        "get a --endpoints=http://{}/a",
        "get a --endpoints=127.0.0.1:1,{}",
        "get a --profile={}",
        "get a --rev={}",
        "{} get a",
        "member list {}",
        "lease grant {}",
        "mirror {0} {0}",
        "serve {}",
        "serve --initial-cluster=n1=http://{}",
        "etcd --listen-client-urls={}",
        "init --dir=a --dry-run --address={}",
        "dns --listen={}",
    ],
)
def test_a_login_in_a_wrong_place_of_the_line_keeps_only_its_name(run, line):
    assert "shop:…" in run(*line.format(f"shop:{WORD}").split())


@pytest.mark.parametrize("variable", ["COORD_ENDPOINTS", "COORD_PROFILE", "COORD_COMMAND_TIMEOUT"])
def test_a_login_in_a_wrong_variable_keeps_only_its_name(run, variable):
    assert "shop:…" in run("get", "a", **{variable: f"shop:{WORD}"})


@pytest.mark.parametrize("place", ["endpoints", "profile"])
def test_a_login_in_a_wrong_argument_of_the_library_keeps_only_its_name(place):
    with pytest.raises(ValueError, match="shop:…") as raised:
        coord.connect_sync(**{place: f"shop:{WORD}"})
    assert_clean("".join(traceback.format_exception(raised.value)))


def test_a_file_that_may_be_a_key_keeps_its_name(run):
    assert "app:config" in run("import", "app:config")


@pytest.mark.parametrize(
    "text",
    [
        "n1:7379",
        "n1:99999,n2:1",
        "10.0.0.1:http",
        "localhost:http",
        "http://n1:7379/",
        "fe80::1:2:3",
        "unix:/run/a",
        "n1:x",
    ],
)
def test_an_address_is_no_login(text):
    assert hide_login(text, text) == text


@pytest.mark.parametrize(
    "text",
    [
        f'endpoints = ["shop:{WORD}"]',
        f'listen-client-urls = "shop:{WORD}"',
        f"password = {WORD}",
        f'password = "{WORD}',
        f'password = "\\{WORD}"',
        f'password = ["{WORD}"]',
        f"password.{WORD} = 1",
        f"password = “{WORD}”",
        f"password: {WORD}",
        f"password: *{WORD}",
        f"password: !{WORD}!a",
        f"password: {WORD}: a",
        f"{{password:{WORD}}}",
        f'endpoints = ["{URLS[0]}"]',
        f'endpoints = ["{TOKEN}"]',
        f"{TOKEN} = 1",
        f'endpoints = "127.0.0.1:1"\ncert = "a"\nkey = "{SECRETS["key in base64"]}"',
        PROFILE + PROFILE,
        PEM,
    ],
)
def test_a_wrong_file_is_not_quoted(run, address, text, tmp_path):
    (tmp_path / "file").write_text(text.replace("127.0.0.1:1", address))
    run("get", "a", "--profile=file", COORD_ENDPOINTS="")
    for line in ("serve --config-file=file", "etcd --config-file=file", "import file", "cert show file"):
        run(*line.split())


@pytest.mark.parametrize("line", ["snapshot save", "cert client", "render template"])
def test_no_file_is_named_after_a_secret(run, line):
    assert "an argument contains a join token" in run(*line.split(), TOKEN)


def test_the_text_of_a_profile_is_refused_with_advice(run):
    assert "COORD_PROFILE contains the text of a profile: save it in a file" in run("get", "a", COORD_PROFILE=PROFILE)


@each_secret
@pytest.mark.parametrize("place", ["endpoints", "profile", "ca_file", "cert_file", "key_file"])
def test_the_errors_of_the_library_have_no_secret(secret, place):
    with answering(b"") as address:
        options = {"endpoints": address, place: secret}
        if place.endswith("_file"):
            options["tls"] = coord.Tls(**{place: options.pop(place)})
            assert_clean(repr(options["tls"]))
        with pytest.raises((ValueError, ConnectionFailed)) as raised, coord.connect_sync(**options) as client:
            client.get("a")
    error = raised.value
    while error is not None:
        assert_clean(repr(error) + "".join(traceback.format_exception(error)))
        error = error.__context__


@each_secret
def test_the_log_and_reprs_have_no_secret(secret):
    assert_clean(clip(f"{'a' * 900} {secret}") + clip(FileNotFoundError(2, "No such file", secret)))
    assert_clean(repr(Profile((), secret, secret, secret, secret, secret)))


@pytest.mark.slow
def test_a_traceback_has_no_secret():
    script = "import sys; from coord.cli import main; main._run = lambda words: open(words[0]); main.main()"
    done = subprocess.run([sys.executable, "-c", script, PROFILE], capture_output=True, text=True, check=False)
    assert "FileNotFoundError" in done.stderr
    assert_clean(done.stderr)


@pytest.mark.parametrize(
    "text",
    [
        "an endpoint must not contain a user name or password: pass them with --user, or as user= and password=",
        "authentication failed, invalid user ID or password; n2:7379: connection refused",
        "http://n1:7379: held by app:worker[12]@host since 12:00",
        "http://[::1]:7379 refuses app@host",
        "coord1 and coord12 are members",
        'invalid argument "x" for "--no-password" flag',
        "-----BEGIN CERTIFICATE-----",
        f"/Users/Ann/MIG{'a/B1' * 20}",
    ],
)
def test_other_text_stays(text):
    assert redact(text) == text
