"""Profiles: their format, what wins over them, and who gets their credentials."""

from __future__ import annotations

import pickle
from pathlib import Path

import pytest
import trio
from attrs import evolve

import coord
from bench.launcher import START_TIMEOUT_S, Server
from coord.cli import global_flags
from coord.cli.commands.backups import mirror
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS, Settings, settings_of
from coord.client.connection.profile import Profile, pem_of, read_profile, render_profile
from coord.client.connection.profile_file import with_profile
from coord.client.core.credentials import Credentials
from coord.hosts.profile_edits import update_profile
from tests.cli.runners import clean_environ, run_here
from tests.integration.certificates import Files

ROOT = Profile(("https://n1:1", "https://n2:1"), "/ca", "/cert", "/key", "root", "secret")


def saved(directory: Path, profile: Profile = ROOT) -> str:
    (directory / "client.toml").write_text(render_profile(profile), encoding="utf-8")
    return str(directory / "client.toml")


def settings(line: str = "", **environ: str) -> Settings:
    return settings_of(parse(line.split(), GLOBAL_FLAGS), environ)


@pytest.mark.parametrize("password", ['"""\\', "\n a\r\n\t\x7f\0é😀\\\n"])
def test_a_profile_is_read_as_it_was_written(password: str, tmp_path: Path) -> None:
    profile = evolve(ROOT, password=password, cacert="ca.crt")
    assert read_profile(saved(tmp_path, profile)) == evolve(profile, cacert=str(tmp_path / "ca.crt"))


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "endpoints must be set to a list of strings, such as"),
        ("endpoints = []", "no endpoint"),
        ("password = secret", "not valid TOML"),
        ('password =\u00a0"secret"', "type a blank instead"),
        ("a." * 500 + "a = 1", "too many nested"),
        ("pasword = 'secret'", "unknown setting 'pasword'"),
        ("user = 1", "must be a quoted string"),
        ("password = 'secret'", "user must be set too"),
        ('key = "secret\\n"', "must be a file path"),
    ],
)
def test_a_wrong_profile_is_named_and_its_secrets_are_not(text: str, why: str, tmp_path: Path) -> None:
    (tmp_path / "p").write_text(text)
    with pytest.raises(ValueError, match=f"^profile .*/p: .*{why}") as caught:
        coord.connect_sync(profile=tmp_path / "p")
    assert "secret" not in str(caught.value)


def test_flags_arguments_and_variables_win(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = saved(tmp_path)
    assert settings(COORD_PROFILE=path).profile == ROOT
    assert settings(f"--profile={path}", COORD_ENDPOINTS="n3").profile == evolve(ROOT, endpoints=("n3",))
    assert settings("--user=alice", COORD_PROFILE=path).password is None
    assert settings("--cert=a --key=b", COORD_PROFILE=path).profile == Profile(ROOT.endpoints, "/ca", "a", "b")
    assert settings("--profile=", COORD_PROFILE=path) == settings()
    monkeypatch.setenv("COORD_ENDPOINTS", "n3")
    (endpoint,), tls, login, *_ = with_profile(path, None, coord.Tls(ca_file="own"), Credentials("alice"))
    assert (endpoint.host, login.arguments()) == ("n3", ["alice", ""])
    assert tls == coord.Tls(ca_file="own", cert_file="/cert", key_file="/key")


def test_another_endpoint_does_not_turn_tls_off(tmp_path: Path) -> None:
    assert settings("--endpoints=n3", COORD_PROFILE=saved(tmp_path, Profile(ROOT.endpoints))).tls == coord.Tls()


def test_the_hosts_profile_is_only_for_commands_and_its_own_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(global_flags, "HOST_PROFILE", saved(tmp_path))
    monkeypatch.setattr("coord.client.connection.profile.HOST_PROFILE", saved(tmp_path))
    assert settings().profile == ROOT
    assert settings("--endpoints=n2:1").user == "root"
    line = parse(["n3:1", "n4:1"], GLOBAL_FLAGS)
    for other in (
        *map(settings, ("--endpoints=n1:1,n3:1", "--cacert=other", "--insecure-skip-tls-verify", "--profile=")),
        settings(COORD_ENDPOINTS="n1:2"),
        mirror.settings_with("dest-", line, settings()),
        mirror._source_settings(line),
    ):
        assert (other.user, other.password, other.profile.key) == ("", None, "")
    assert with_profile(None, None, None, Credentials())[1] is None


def test_an_inline_key_works_without_memory_files_and_is_never_shown(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("coord.system.linux_calls._IS_LINUX", False)
    files = Files(tmp_path)
    cert = files.issue("a", "a")[0].read_text()
    key = files.issue("b", "b")[1].read_text()
    tls = Profile((), str(files.ca), cert, key, path="p").tls()
    assert tls is not None
    assert "PRIVATE" not in repr(tls)
    with pytest.raises(ValueError, match=r"^key of p: this key does not belong to the certificate in cert of p$"):
        tls.context()


@pytest.mark.slow
def test_one_file_is_enough_for_commands_and_both_clients(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = Files(tmp_path)
    node = Server(tmp_path, scheme="https", ca_file=str(files.ca))
    node.flags = (*files.flags("n1"), f"--trusted-ca-file={files.ca}")
    ca, cert, key = (pem_of(str(file)) for file in (files.ca, *files.issue("app", "app")))
    path = saved(tmp_path, Profile((node.endpoint,), ca, cert, key, "root", "secret"))

    async def put() -> None:
        async with coord.connect(timeout=START_TIMEOUT_S) as client:
            await client.put("a", b"1")

    with node, coord.connect_sync(profile=path, timeout=START_TIMEOUT_S) as client:
        client.user_add("root", "secret")
        client.user_grant("root", "root")
        client.auth_enable()
        with pickle.loads(pickle.dumps(client)) as copy:
            copy.put("ab", b"2")
        monkeypatch.setenv("COORD_PROFILE", path)
        trio.run(put)
        words = ["get", "--prefix", "a", "--dial-timeout=60s", "--command-timeout=60s"]
        assert run_here(words, clean_environ(COORD_PROFILE=path)) == (0, b"a\n1\nab\n2\n", b"")


@pytest.mark.parametrize(("encoding", "newline"), [("utf-16", "\r\n"), ("utf-8-sig", "\r")])
def test_a_profile_is_read_and_updated_whichever_editor_has_saved_it(tmp_path, encoding, newline):
    file = tmp_path / "app.toml"
    file.write_text('endpoints = ["a:1"]\nuser = "shop"\npassword = "old"\n', encoding, newline=newline)
    assert read_profile(file).password == "old"
    update_profile(file, {"password": "new"})
    assert (read_profile(file).user, read_profile(file).password) == ("shop", "new")
