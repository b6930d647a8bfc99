"""`coord render`, on a real node."""

from __future__ import annotations

import errno
import json
import os
import socket
import struct
import sys
from contextlib import asynccontextmanager, nullcontext
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
from trio.testing import MockClock

import coord
from coord.cli.commands.services.render import renderer
from coord.cli.commands.services.render.target import Target
from coord.cli.commands.services.render.template import Template
from coord.command_base.errors import CommandError
from coord.errors import Unavailable
from coord.types import KeyValue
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


@pytest.mark.slow
@pytest.mark.parametrize(
    ("template", "flags", "why"),
    [
        ("\n{% for %}", [], "template:2: "),
        ("\n{{ key('x') }}", [], "template:2: the key 'x' does not exist"),
        ("{% set required = key('x') %}", [], "the key 'x' does not exist"),
        ("{{ [key('x')] }}", [], "the key 'x' does not exist"),
        ("{{ key('x') | default(key('y')) }}", [], "the key 'y' does not exist"),
        ("{{ keys('app/')['__setitem__']('a', 1) }}", [], "unsafe"),
        ("{{ {'a': key('x')} | tojson }}", [], "the key 'x' does not exist"),
        ("\n{{ keys('app/').items }}", [], "template:2: 'dict object' has no attribute 'items'"),
        ("new", ["--min-interval=-1s"], "--min-interval cannot be negative"),
        ("{{ typo }}", [], "'typo' is undefined"),
        ("{{ key.__globals__ }}", [], "unsafe"),
        ("{% include 'file' %}", [], "no loader"),
        ("{{ service('a/') }}", [], "is not a valid service name"),
        ("new", ["--check=grep -q old {}"], "the check failed with exit status 1"),
        ("new", ["--check=sleep 600; : {}", "--exec-timeout=50ms"], "the check was killed"),
    ],
)
def test_a_failure_gets_one_sentence_and_changes_nothing(render, template, flags, why):
    status, said, content = render(template, *flags, "--", "touch", "ran")
    assert (status, said.count("\n"), content) == (128 if "--min-interval" in why else 1, 1, "old")
    assert why in said
    assert {path.name for path in Path().iterdir()} == {"file", "template"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("key('x') | default('80')", "80"),
        ("key('app/a') | default('80')", "1"),
        ("key('x') is defined", "False"),
        ("key('x') is undefined", "True"),
        ("[key('x')] | first | d(default_value=1)", "1"),
        ("keys('app/').items", "7"),
        ("keys('app/').values | default('none')", "none"),
        ("keys('app/').items() | list | last | join('=')", "items=7"),
        ("keys('app/').items.zfill(2)", "07"),
        ("keys('app/').items | tojson", '"7"'),
        ("keys('app/')['values'] is defined", "False"),
        ("key('app/a') | default(key('x')) | default('80')", "1"),
        ("key('x') | default(key('y')) | default('80')", "80"),
        ("service('web') | sort(reverse=true) | unique | join(' ')", "h:2 h:1"),
        ("service('web') | sort(attribute='metadata.keys') | join(' ')", "h:2 h:1"),
        ("service('web') | map(attribute='port') | tojson", "[1, 2]"),
        ("service('web')[:1] | tojson", '[{"address": "h:1", "host": "h", "metadata": {"keys": -1}, "port": 1}]'),
    ],
)
def test_filters_work_on_keys_and_instances(client, render, expression, text):
    client.put("app/items", b"7")
    for lease in (1, 2):
        client.lease_grant(600, lease=lease)
        document = {"address": f"h:{lease}", "metadata": {"keys": -lease}}
        client.put(f"web/instance/{lease}", json.dumps(document).encode(), lease=lease)
    assert render("{{ " + expression + " }}")[::2] == (0, text)


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("{% set get = d.get %}{{ get('a') }}", "1"),
        ("{% set items = d.items %}{{ items() | map('first') | join(' ') }}", "a items"),
        ("{% macro ask(get) %}{{ get('x', 2) }}{% endmacro %}{{ ask(d.get) }}", "2"),
        ("{% set update = d.update %}{{ update(a=3) or d.a }}", "3"),
        ("{{ d['get']('a') }}", "1"),
        ("{{ d.keys is defined }} {{ d.keys is undefined }} {{ d.a.keys is defined }}", "True False False"),
    ],
)
def test_a_method_of_a_dictionary_is_passed_around_as_in_release_0_4(tmp_path, source, text):
    (tmp_path / "template").write_text("{% set d = keys('') %}" + source)
    kvs = [SimpleNamespace(key=b"a", value=b"1"), SimpleNamespace(key=b"items", value=b"7")]
    assert Template(tmp_path / "template", print).render(lambda *_: kvs) == text.encode()


@pytest.mark.parametrize("ending", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le"])
def test_line_endings_stay_and_a_byte_order_mark_is_dropped(tmp_path, ending, encoding):
    (tmp_path / "template").write_bytes(f"\ufeffa{ending}{{{{ 1 }}}}{ending}".encode(encoding))
    assert Template(tmp_path / "template", print).render(None) == f"a{ending}1{ending}".encode()


def test_a_template_that_is_not_text_is_refused(tmp_path):
    (tmp_path / "template").write_bytes(b"\xe9")
    with pytest.raises(CommandError, match="is not a valid template: 'utf-8' codec"):
        Template(tmp_path / "template", print)


def test_a_command_that_is_due_runs_at_the_next_start_and_then_no_more(render):
    command = "--", "sh", "-c", "test -e mended && cat file >>runs"
    assert render("new", *command)[::2] == (1, "new")
    Path("mended").touch()
    assert [render("new", *command)[0] for _ in range(2)] == [0, 0]
    assert Path("runs").read_text() == "new"
    assert {path.name for path in Path().iterdir()} == {"file", "template", "mended", "runs"}


@pytest.mark.parametrize(("template", "flags"), [("{{ key('x') }}", []), ("newer", ["--check=false {}"])])
def test_a_command_that_is_due_runs_although_the_next_file_fails(render, template, flags):
    assert render("new", "--", "false")[::2] == (1, "new")
    for _ in range(2):
        assert render(template, *flags, "--", "sh", "-c", "cat file >>runs")[::2] == (1, "new")
    assert Path("runs").read_text() == "new"


def test_a_command_runs_once_although_its_mark_cannot_be_removed(tmp_path):
    (tmp_path / "file").write_text("new")
    (tmp_path / ".file.due").mkdir()  # permissions do not stop root
    said = []
    target = Target(tmp_path / "file", "", ["sh", "-c", f"echo >>{tmp_path}/runs"], 60, said.append)
    for _ in range(2):
        trio.run(target.update, b"new")
    assert (tmp_path / "runs").read_text() == "\n"
    assert ["cannot remove" in line for line in said] == [True]


@pytest.mark.parametrize("interval_s", [0, 20])
@pytest.mark.parametrize("obstacle", ["no connection", Unavailable("away"), CommandError("no key")], ids=str)
def test_a_command_that_is_due_is_tried_again_without_a_rendering(tmp_path, monkeypatch, obstacle, interval_s):
    runs = []
    said = []

    @asynccontextmanager
    async def connection():
        await trio.sleep(1000 if obstacle == "no connection" else 0)
        yield None

    async def render(reads, template):
        reads.found[b"a", False] = []
        raise obstacle

    async def changed(*_):
        await trio.sleep_forever()

    async def run(*_):
        runs.append(trio.current_time())
        if len(runs) < 3:
            raise CommandError("the command failed")

    async def main():
        template = Template(tmp_path / "file", print)
        target = Target(tmp_path / "file", "", ["reload"], 60, said.append)
        with trio.move_on_after(100):
            await renderer.keep_rendering(connection(), template, target, interval_s, print)

    monkeypatch.setattr(renderer.Reads, "render", render)
    monkeypatch.setattr(renderer.Reads, "changed", changed)
    monkeypatch.setattr(Target, "_run", run)
    for name in ("file", ".file.due"):
        (tmp_path / name).touch()
    trio.run(main, clock=MockClock(autojump_threshold=0))
    pause_s = max(interval_s, renderer.RETRY_S)
    assert len(runs) == 3
    assert runs[0] <= renderer.PAUSE_S
    assert all(pause_s <= later - earlier <= pause_s + 1 for earlier, later in pairwise(runs))
    assert said == ["Warning: the command failed", "the command has succeeded"]
    assert not (tmp_path / ".file.due").exists()


def test_a_rendering_waits_for_a_running_command_and_then_for_a_change(tmp_path, monkeypatch):
    renderings = []

    @asynccontextmanager
    async def connection():
        await trio.sleep(1)
        yield None

    async def render(reads, template):
        renderings.append(trio.current_time())
        if len(renderings) == 2:
            raise CommandError("this would end a new start")
        return b""

    async def take_10_s(*_):
        await trio.sleep(10)

    async def main():
        template = Template(tmp_path / "file", print)
        target = Target(tmp_path / "file", "", ["reload"], 60, print)
        with trio.move_on_after(30):
            await renderer.keep_rendering(connection(), template, target, 0, print)

    monkeypatch.setattr(renderer.Reads, "render", render)
    monkeypatch.setattr(renderer.Reads, "changed", take_10_s)
    monkeypatch.setattr(Target, "_run", take_10_s)
    for name in ("file", ".file.due"):
        (tmp_path / name).touch()
    trio.run(main, clock=MockClock(autojump_threshold=0))
    assert renderings[0] == renderer.PAUSE_S + 10
    pauses = [later - earlier - renderer.SETTLE_S for earlier, later in pairwise(renderings)]
    assert pauses == pytest.approx([10, renderer.RETRY_S])


if sys.platform == "linux":
    # The owner may write, user 33 may read, and the group may not.
    ENTRIES = (1, 6, -1), (2, 4, 33), (4, 0, -1), (16, 4, -1), (32, 0, -1)
    ACL = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in ENTRIES)

    def test_a_file_keeps_its_acl_and_gains_none_from_its_directory(render):
        os.setxattr(".", "system.posix_acl_default", ACL)
        assert render("first")[0] == 0
        assert "system.posix_acl_access" not in os.listxattr("file")
        os.removexattr(".", "system.posix_acl_default")
        attributes = {"system.posix_acl_access": ACL, "user.note": b"kept"}
        for name, value in attributes.items():
            os.setxattr("file", name, value)
        assert render("second")[::2] == (0, "second")
        assert {name: os.getxattr("file", name) for name in attributes} == attributes


@pytest.mark.slow
@pytest.mark.coord_cluster(size=1)
async def test_reloads_keep_their_least_interval_and_the_last_change_is_not_lost(coord_cluster, tmp_path, monkeypatch):
    runs = []

    # A thread or a process would let virtual time run ahead.
    async def render(reads, template):
        return (await reads._read(b"a", False))[0].value

    async def run(target, words, path, subject):
        runs.append((trio.current_time(), path.read_text()))

    monkeypatch.setattr(renderer.Reads, "render", render)
    monkeypatch.setattr(Target, "_run", run)
    (tmp_path / "template").touch()
    template = Template(tmp_path / "template", print)
    target = Target(tmp_path / "file", "", ["reload"], 60, print)
    async with coord_cluster.client() as client, trio.open_nursery() as nursery:
        await client.put("a", b"first")
        nursery.start_soon(renderer.keep_rendering, nullcontext(client), template, target, 10, print)
        for value in (*range(15), "last"):
            await trio.sleep(1)
            await client.put("a", str(value).encode())
        await trio.sleep(60)
        await client.put("a", b"after a rest")
        await trio.sleep(1)
        nursery.cancel_scope.cancel()
    times, contents = zip(*runs, strict=True)
    assert (contents[0], *contents[2:]) == ("first", "last", "after a rest")
    assert all(10 <= times[place + 1] - times[place] < 11 for place in (0, 1))


def test_a_template_is_read_again_and_a_broken_one_leaves_the_last(tmp_path):
    path = tmp_path / "template"
    said = []
    path.write_text("first")
    template = Template(path, said.append)
    reloaded = template.reloaded
    for damage in (lambda: path.write_text("{% for %}"), path.unlink):
        damage()
        template.reload()
        assert said.pop().startswith(
            f"Warning: cannot reload the template, so the previous version is still used: {path}"
        )
        assert (template.render(None), reloaded.is_set()) == (b"first", False)
    path.write_text("second")
    template.reload()
    assert (template.render(None), reloaded.is_set(), template.reloaded.is_set()) == (b"second", True, False)


def test_a_dial_timeout_ends_a_single_rendering(tmp_path):
    (tmp_path / "template").touch()
    words = ["render", f"{tmp_path}/template", f"{tmp_path}/file", "--once", "--dial-timeout=100ms"]
    with socket.socket() as absent:
        absent.bind(("127.0.0.1", 0))
        status, _, said = run_here(words, clean_environ(COORD_ENDPOINTS=f"127.0.0.1:{absent.getsockname()[1]}"))
    assert status == 1
    assert b"no endpoint could be reached within 0.1 s" in said


def test_an_instance_adds_no_line_and_no_statement(client, render):
    for lease, address in enumerate(["h:1", "h:2\nmore", "h:3;more", "h:4\u2028more"], 1):
        client.lease_grant(600, lease=lease)
        document = {"address": address, "metadata": {"zones": ["a\nb"]}}
        client.put(f"web/instance/{lease}", json.dumps(document).encode(), lease=lease)
    _, said, content = render("{% for i in service('web') %}{{ i }} {{ i.port }} {{ i.metadata.zones[0] }}{% endfor %}")
    assert content == "h:1 1 a b"
    assert "h:3;more" in said


def with_metadata(tmp_path, source, text):
    """Render `source` for an instance `i`, whose metadata `m` has `text` in several places."""
    metadata = {"x": text, "zone": "a", "tags": [text], "items": text, "named": {text: 1}}
    value = json.dumps({"address": "h:1", "metadata": metadata}).encode()
    kvs = [KeyValue(key=b"web/instance/1", value=value, create_revision=1, mod_revision=1, version=1, lease=1)]
    loop = "{% for i in service('web') %}{% set m = i.metadata %}" + source + "{% endfor %}"
    (tmp_path / "template").write_text(loop)
    return Template(tmp_path / "template", print).render(lambda *_: kvs).decode()


@pytest.mark.parametrize(
    "source",
    [
        *(
            "{{ " + expression + " }}"
            for expression in (
                *("m.x", "m.items", "m.get('x')", "m.tags[0]", "m", "m.tags", "m.values()", "[i]", "m.x[1:]"),
                *("'a' ~ m.x", "'a' + m.x", "m.x * 2", "'%s' % m.x", "'%s %s' % (1, m.x)", "'%(x)s' % m"),
                *("'{}'.format(m.x)", "'{a}'.format(a=m.x)", "m.x.upper()", "m.x.split(',')[0]", "','.join(m.tags)"),
                *("','.join(m.tags | select)", "m.x | default('')", "m.tags | first", "(m.zone | upper) ~ m.x"),
            )
        ),
        "{% for name in m.named %}{{ name }}{% endfor %}",
        "{% for one in m.x %}{{ one }}{% endfor %}",
        "{% for one in service('web') | map(attribute='metadata.x') %}{{ one }}{% endfor %}",
        "{% macro show(x) %}{{ x }}{% endmacro %}{{ show(m.x) }}",
    ],
)
def test_unsafe_metadata_is_not_printed_without_a_filter(tmp_path, source):
    assert with_metadata(tmp_path, source, "a-b")
    with pytest.raises(CommandError, match=r"template:1: the metadata .* without a filter"):
        with_metadata(tmp_path, source, "a;b")


@pytest.mark.parametrize(
    ("source", "text"),
    [
        ("{{ i }} {{ m.zone }} {{ 'server ' ~ i ~ ';' }} {{ '%s;' % i }}", "h:1 a server h:1; h:1;"),
        ("{{ '%(zone)s;' % m }} {{ m.zone ~ ';' }} {{ '{};'.format(m.zone) }}", "a; a; a;"),
        ("{{ m.x | tojson }} {{ m.items | tojson }} {{ m.tags | tojson }}", '"a;b" "a;b" ["a;b"]'),
        ("{{ m.x | safe }} {{ m.x | string }} {{ m.x | urlencode }} {{ m.tags | join }}", "a;b a;b a%3Bb a;b"),
        ("{% set x = m.x | default('') | tojson %}{{ x ~ ';' }} {{ ('-' ~ m.x) | tojson }}", '"a;b"; "-a;b"'),
        ("{% filter tojson %}{{ m.x }}{% endfilter %} {% set x | upper %}{{ m.x }}{% endset %}{{ x }}", '"a;b" A;B'),
        ("{% macro show(x) %}{{ x | tojson }}{% endmacro %}{{ show(m.x) }}", '"a;b"'),
        ("{{ m.x == 'a;b' }} {{ m.x.split(';')[1] }} {% if ';' not in m.x %}{{ m.x }}{% endif %}", "True b "),
    ],
)
def test_unsafe_metadata_can_be_filtered_and_compared(tmp_path, source, text):
    assert with_metadata(tmp_path, source, "a;b") == text


@pytest.mark.parametrize("character", ";{}#\"'")
def test_unsafe_metadata_keeps_the_old_file(client, render, character):
    client.lease_grant(600, lease=1)
    client.put("web/instance/1", json.dumps({"address": "h:1", "metadata": {"x": character}}).encode(), lease=1)
    client.put("app/a", character.encode())
    assert render("{{ service('web')[0].metadata.x }}")[::2] == (1, "old")
    assert render("{{ service('web')[0] }} {{ key('app/a') }}")[::2] == (0, f"h:1 {character}")


@pytest.mark.parametrize(("flags", "mode"), [([], 0o600), (["--mode=666"], 0o666), (["--mode", "0640"], 0o640)])
def test_only_a_new_file_gets_the_mode_whatever_the_umask(render, flags, mode):
    Path("file").chmod(0o604)
    assert render("first", *flags)[0] == 0
    assert Path("file").stat().st_mode & 0o777 == 0o604
    Path("file").unlink()
    assert render("second", *flags)[0] == 0
    assert Path("file").stat().st_mode & 0o777 == mode


@pytest.mark.parametrize("mode", ["", "64", "888", "4755", "u+r"])
def test_a_wrong_mode_is_refused(render, mode):
    status, said, content = render("new", f"--mode={mode}")
    assert (status, content) == (1, "old")
    assert "three octal digits" in said


@pytest.mark.parametrize(
    ("calls", "step"),
    [(["os.open", "os.unlink"], "directory"), (["os.fchown"], "owner"), (["pathlib.Path.replace"], "rename")],
)
def test_the_step_that_failed_is_named(tmp_path, monkeypatch, calls, step):
    def refuse(*_):  # permissions do not stop root
        raise OSError(errno.EPERM, "Not permitted")

    (tmp_path / "file").write_text("old")
    with monkeypatch.context() as patch:
        for call in calls:
            patch.setattr(call, refuse)
        with pytest.raises(CommandError, match="Not permitted") as failure:
            trio.run(Target(tmp_path / "file", "", [], 60, print).update, b"new")
    said = failure.value.text.replace(str(tmp_path), "")
    assert [word for word in ("directory", "owner", "rename") if word in said] == [step]
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]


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
            nursery.start_soon(renderer.keep_rendering, nullcontext(other), template, target, 0, said.send_nowait)
            assert "does not exist" in await lines.receive()
            client.put("late", b"new")
            assert "the command failed" in await lines.receive()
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
