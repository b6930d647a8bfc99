"""What Tab offers at each place of a line, and how it asks the cluster."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import coord
from coord.cli import global_flags
from coord.cli.command import Command
from coord.cli.completion import names
from coord.cli.completion.argument_types import MEANINGS, forms_of, meaning_of_flag, word_of
from coord.cli.completion.candidates import offer
from coord.cli.completion.shells import answer
from coord.client import op
from tests.cli import runners
from tests.cli.test_command import commands

FREE_WORDS = {
    *("address", "HOST", "id", "item", "leaseID", "NAME=HOST,", "password", "proposal", "revision", "source", "target"),
    *("token", "ttl", "URL", "value"),
}
FREE_METAVARS = {
    *("AMOUNT", "BYTES", "COMMAND", "COUNT", "DAYS", "DURATION", "ENTRIES", "EXPRESSION", "HASH", "HOST", "HOSTS"),
    *("HOST:PORT", "HOST[:PORT]", "ID", "IP:PORT", "JSON", "N", "NAMES", "NAMESPACE/NAME", "NAME=BOOL", "NAME=URL"),
    *("NAME=VALUE", "NAME[:PASSWORD]", "ORIGINS", "PASSWORD", "PERIOD", "PORT", "REVISION", "REVISION|TIME", "SECONDS"),
    *("SIZE", "TEXT", "TIME", "TIME|REVISION", "TOKEN", "URL", "URLS", "VERSION", "WHEN", "YEARS", "ZONE"),
}
FREE_FLAGS = {"name NAME", "ca-secret NAME", "mode MODE"}
"""Tab has nothing to offer for these three sets. For a new word, give its `Command` or `Flag` a `means`, or add it."""


@pytest.mark.slow
def test_every_argument_and_flag_has_a_meaning() -> None:
    for path, command in commands():
        for flag in (*command.flags, *global_flags.GLOBAL_FLAGS):
            if meaning_of_flag(flag) == "text" and not flag.means:
                is_free = flag.metavar.removesuffix(",…") in FREE_METAVARS
                assert is_free or f"{flag.name} {flag.metavar}" in FREE_FLAGS, (path, flag.name)
        if isinstance(command, Command):
            arguments = [argument for form in forms_of(command) for argument in form]
            assert command.means.keys() <= set(map(word_of, arguments)), path
            for argument in arguments:
                word = word_of(argument)
                is_fixed = "|" in word or (argument["bare"] and word in ("break", "close"))
                assert is_fixed or word in {*command.means, *FREE_WORDS} or word.lower() in MEANINGS, (path, word)


def test_all_formats_are_offered() -> None:
    assert set(offer(["get", "-w"], "", (), lambda *_: [])) == global_flags._PRINTERS.keys()


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("lo", "lock locks"),
        ("--endpoints a:1 lease ti", "timetolive"),
        ("help lease g", "grant"),
        ("endpoint status --cl", "--cluster"),
        ("get --limit 3 ", "<key>"),
        ("get a b ", ""),
        ("get --limit ", ""),
        ("get -w js", "json jsonl"),
        ("get -wt", "-wtable"),
        ("get --prefix=", "--prefix=true --prefix=false"),
        ("get --consistency ", "l s"),
        ("--profile ", "files"),
        ("serve --data-dir=", "directories"),
        ("serve --log-format ", "auto console json"),
        ("put k ", ""),
        ("locks ", "<lock> break"),
        ("locks break ", "<lock>"),
        ("locks a ", ""),
        ("lock a -- ", "files"),
        ("once ", "<job>"),
        ("queue put ", "<queue>"),
        ("discover ", "<service>"),
        ("member remove a ", "<member>"),
        ("member add ", ""),
        ("user grant-role ", "<user>"),
        ("user grant-role ann ", "<role>"),
        ("user add ann --prefix a,", "a,<key>"),
        ("role grant-permission r readw", "readwrite"),
        ("explain a.log ", "files"),
        ("etcd --cert-file ", "files"),
    ],
)
def test_what_is_offered(line: str, expected: str) -> None:
    *before, typed = line.split(" ")
    found = offer(before, typed, (), lambda kind, *_: [f"<{kind}>"])
    assert sorted([found] if isinstance(found, str) else found) == sorted(expected.split())


def test_a_redirection_takes_a_file_and_is_no_argument() -> None:
    assert answer("bash", "coord export >ou", "coord export >ou", "ou") == ["files"]
    assert answer("zsh", "coord completion 2>log z", "coord completion 2>log z") == ["words", "zsh"]


@pytest.fixture
def patient(node: runners.Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "GIVE_UP_S", runners.RUN_WAIT_S)
    monkeypatch.setenv("COORD_ENDPOINTS", node.endpoint)


def offered(line: str) -> list[str]:
    return answer("zsh", f"coord {line}", f"coord {line}")[1:]


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_names_come_from_the_cluster_which_stays_unchanged(node: runners.Server) -> None:
    for line in ("queue put mail x", "user add ann:secret", "role add staff"):
        assert runners.run_here(line.split(), dict(os.environ))[0] == 0
    subprocess.run([sys.executable, "-m", "coord", "once", "report", "--id=1", "--", "true"], check=True)
    with (
        coord.connect_sync(node.endpoint) as client,
        client.session() as session,
        session.lock("nightly"),
        session.register("api", "127.0.0.1:80"),
    ):
        before = client.status().header.revision
        assert offered("get app/") == ["app/db/", "app/name"]
        assert offered("get bad/") == []
        assert "--endpoints=x" not in offered("get ")
        assert offered("get -- --e") == ["--endpoints=x"]
        assert offered("lock n") == ["nightly"]
        assert offered("queues ") == ["mail"]
        assert offered("runs ") == ["report"]
        assert offered("discover ") == ["api"]
        assert offered("member remove ") == ["default"]
        assert offered("user get ") == ["ann"]
        assert offered("role get ") == ["staff"]
        assert client.status().header.revision == before


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_the_line_overrides_the_environment(
    node: runners.Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "p.toml").write_text(f'endpoints = ["{node.endpoint}"]\nnamespace = "team/"\n')
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("NODE", node.endpoint)
    monkeypatch.delenv("COORD_ENDPOINTS")
    assert offered("--profile ~/p.toml get ") == ["own"]
    monkeypatch.setenv("COORD_NAMESPACE", "app/")
    assert offered("get --endpoints=$NODE ") == ["db/", "name"]
    assert offered("get --endpoints=$NODE --namespace te") == ["team/"]


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_a_password_is_never_asked_for(monkeypatch: pytest.MonkeyPatch) -> None:
    asked = []
    monkeypatch.setattr(global_flags, "ask_password", lambda *prompt: asked.append(prompt))
    assert (offered("get --user ann app/"), asked) == ([], [])


@pytest.mark.slow
@pytest.mark.usefixtures("patient")
def test_a_large_folder_is_sampled_and_hides_nothing(node: runners.Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(names, "_FIRST_PAGE_KEYS", 3)
    monkeypatch.setattr(names, "_LATER_PAGE_KEYS", 3)
    with coord.connect_sync(node.endpoint) as client:
        client.txn(then=[op.put(f"many/{key}", b"") for key in (*(f"a{n:03}" for n in range(120)), "z")])
    found = offered("get many/")
    assert len(found) <= 3 * names._PAGES_MAX
    assert "many/z" in found
    assert {"many/a000", "many/a100"} <= set(offered("get many/a"))


def asked_by_script(*arguments: str, **environ: str) -> tuple[int, str, str]:
    done = subprocess.run(
        [sys.executable, "-m", "coord", *arguments],
        env=runners.clean_environ(PYTHONPATH=str(runners.SOURCE), **environ),
        capture_output=True,
        text=True,
        timeout=runners.RUN_WAIT_S,
        check=False,
    )
    return done.returncode, done.stdout, done.stderr


@pytest.mark.slow
def test_a_silent_node_is_given_up_without_a_word() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        line = f"coord --debug --dial-timeout=1h --endpoints=127.0.0.1:{silent.getsockname()[1]} get "
        assert asked_by_script(line, line, _COORD_COMPLETE="zsh") == (0, "words\n", "")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("shell", "words", "place", "expected"),
    [
        ("bash", "coord snapshot restore ", "3", "file,\n"),
        ("zsh", "coord lease ti", "2", "plain\ntimetolive\n_\n"),
        ("fish", "coord lease ti", "ti", "plain,timetolive\n"),
        ("bash", "coord get app/", "2", ""),
    ],
)
def test_a_script_of_release_2_works_but_gets_no_keys(
    node: runners.Server, shell: str, words: str, place: str, expected: str
) -> None:
    environ = {"_COORD_COMPLETE": f"{shell}_complete", "COMP_WORDS": words, "COMP_CWORD": place}
    assert asked_by_script(**environ, COORD_ENDPOINTS=node.endpoint) == (0, expected, "")
