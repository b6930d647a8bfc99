"""`coord render`, on a real node."""

from __future__ import annotations

import json
import socket
import sys
from pathlib import Path

import pytest
import trio

import coord
from coord.tools.services import renderer
from coord.tools.services.target import Target
from coord.tools.services.template import Template
from tests.cli.runners import clean_environ, run_here


@pytest.fixture
def client(coord_endpoints, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("file").write_text("old")
    with coord.connect_sync(coord_endpoints, timeout=60) as client:
        client.put("app/a", b"1")
        client.put("app/b", b"1")
        yield client


@pytest.fixture
def render(client, coord_endpoints):
    def run(template, *words):
        Path("template").write_text(template)
        environ = clean_environ(COORD_ENDPOINTS=coord_endpoints, COORD_COMMAND_TIMEOUT="60s", COORD_DIAL_TIMEOUT="60s")
        status, _, said = run_here(["render", "template", "file", "--once", *words], environ)
        return status, said.decode(), Path("file").read_text()

    return run


def test_the_file_is_replaced_and_the_command_runs_only_after_a_change(render):
    Path("file").chmod(0o640)
    with Path("file").open() as reader:
        for _ in range(2):
            words = ("--check=grep -q none {}", "--", "sh", "-c", "cat file >>runs")
            assert render("{{ key('app/a') }} {{ key('x', 'none') }} {{ keys('app/').b }}\n", *words)[0] == 0
        assert reader.read() == "old"
    assert Path("runs").read_text() == "1 none 1\n"
    assert Path("file").stat().st_mode & 0o777 == 0o640


@pytest.mark.parametrize(
    ("template", "flags", "why"),
    [
        ("\n{% for %}", [], "template:2: "),
        ("\n{{ key('x') }}", [], "template:2: the key 'x' does not exist"),
        ("{{ typo }}", [], "'typo' is undefined"),
        ("{{ key.__globals__ }}", [], "unsafe"),
        ("{% include 'file' %}", [], "no loader"),
        ("{{ service('a/') }}", [], "cannot name a service"),
        ("new", ["--check=grep -q old {}"], "the check has failed with status 1"),
        ("new", ["--check=sleep 600; : {}", "--exec-timeout=50ms"], "the check was killed"),
    ],
)
def test_a_failure_gets_one_sentence_and_changes_nothing(render, template, flags, why):
    status, said, content = render(template, *flags, "--", "touch", "ran")
    assert (status, said.count("\n"), content) == (1, 1, "old")
    assert why in said
    assert {path.name for path in Path().iterdir()} == {"file", "template"}


def test_a_dial_timeout_ends_a_single_rendering(tmp_path):
    (tmp_path / "template").touch()
    words = ["render", f"{tmp_path}/template", f"{tmp_path}/file", "--once", "--dial-timeout=100ms"]
    with socket.socket() as absent:
        absent.bind(("127.0.0.1", 0))
        status, _, said = run_here(words, clean_environ(COORD_ENDPOINTS=f"127.0.0.1:{absent.getsockname()[1]}"))
    assert status == 1
    assert b"no endpoint reached within 0.1 s" in said


def test_an_instance_adds_no_line_and_no_statement(client, render):
    for lease, address in enumerate(["h:1", "h:2\nmore", "h:3;more", "h:4\u2028more"], 1):
        client.lease_grant(600, lease=lease)
        document = {"address": address, "metadata": {"zones": ["a\nb"]}}
        client.put(f"web/instance/{lease}", json.dumps(document).encode(), lease=lease)
    _, said, content = render("{% for i in service('web') %}{{ i }} {{ i.port }} {{ i.metadata.zones[0] }}{% endfor %}")
    assert content == "h:1 1 a b"
    assert "h:3;more" in said


def test_all_reads_are_at_one_revision(client, render, monkeypatch):
    read = renderer.Reads._read

    async def read_and_write(*arguments):
        found = await read(*arguments)
        client.put("app/b", b"2")
        return found

    monkeypatch.setattr(renderer.Reads, "_read", read_and_write)
    assert render("{{ key('app/a') }}{{ key('app/b') }}")[2] == "11"


@pytest.mark.slow
def test_a_failed_template_and_a_failed_command_are_tried_again(client, coord_endpoints, monkeypatch):
    monkeypatch.setattr(renderer, "RETRY_S", 0.01)
    Path("template").write_text("{{ key('late') }}")
    said, lines = trio.open_memory_channel(100)
    template = Template(Path("template"), print)
    target = Target(Path("file"), "", ["sh", "-c", "test -e tried || ! touch tried"], 60, print)

    async def main():
        async with coord.connect(coord_endpoints, timeout=60) as other, trio.open_nursery() as nursery:
            nursery.start_soon(renderer.keep_rendering, other, template, target, said.send_nowait)
            assert "does not exist" in await lines.receive()
            client.put("late", b"new")
            assert "the command has failed" in await lines.receive()
            assert "up to date" in await lines.receive()
            nursery.cancel_scope.cancel()

    trio.run(main)
    assert Path("file").read_text() == "new"


@pytest.mark.parametrize(
    ("line", "module", "library"), [("dns", "dns", "dnspython"), ("render a b", "jinja2", "jinja2")]
)
def test_a_missing_library_is_named(line, module, library, monkeypatch, coord_endpoints):
    monkeypatch.setitem(sys.modules, module, None)
    status, _, said = run_here(line.split(), clean_environ(COORD_ENDPOINTS=coord_endpoints))
    assert status == 1
    assert said.decode().endswith(f" -m pip install {library}\n")
