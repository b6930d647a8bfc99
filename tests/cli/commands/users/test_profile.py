"""Commands that save a profile, against a node from `coord init`."""

import os
import subprocess
import sys
import tomllib
from contextlib import closing

import pytest
from attrs import evolve

import coord
from bench.launcher import free_port, until
from coord.cli.commands.backups.mirror import cluster_of
from coord.cli.commands.users import saving_profiles
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS, settings_of
from coord.cli.main import main
from coord.client.connection.profile import read_profile, render_profile
from coord.client.sync.client import BlockingClient
from coord.hosts.profile_edits import update_profile
from tests.integration.certificates import Files
from tests.integration.test_init_and_join import WAIT_S, Host

PATIENT = "--command-timeout=60s", "--dial-timeout=60s"


def test_an_update_keeps_all_else(tmp_path):
    file = tmp_path / "file"
    link = tmp_path / "link"
    rest = "# mine\r\nuser = 'a#b'\npassword = '''\nendpoints = 1\n'''"
    file.write_text(f'"endpoints" = [\n  "a#", # gone\n]  # the # hosts\n{rest}')
    file.chmod(0o640)
    owner = (12, 34) if os.geteuid() == 0 else (os.geteuid(), os.getegid())
    os.chown(file, *owner)
    link.symlink_to(file)
    update_profile(link, {"endpoints": ["b", "c"], "user": "a#b", "cacert": "x\ny\n"})
    expected = f'endpoints = ["b", "c"]  # the # hosts\n{rest}\ncacert = """\nx\ny\n"""\n'
    assert file.read_text() == expected.replace("\r", "")
    assert (link.is_symlink(), file.stat().st_mode & 0o777, file.stat().st_uid, file.stat().st_gid) == (
        True,
        0o640,
        *owner,
    )


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("profile refresh --profile=", "requires exactly one profile"),
        ("profile refresh a --user=root:x", "--user cannot be used here"),
        ("profile refresh /", "not a regular file"),
        ("profile refresh missing.toml", "No such file"),
        ("user passwd a --save-profile=", "is empty"),
        ("user passwd a --save-profile=a --end-old", "keeps the old"),
    ],
)
def test_a_wrong_line_is_refused(line, why, capsys):
    assert main([*line.split(), "--profile="])
    assert why in capsys.readouterr().err


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with closing(Host(tmp_path_factory.mktemp("profiles") / "host")) as host:
        host.start("init")
        host.tokens()
        yield host


@pytest.fixture
def path(host, tmp_path, capsys):
    """The profile of a new user with one prefix. Its name is that of the file."""
    path = tmp_path / os.urandom(4).hex()
    assert host.run("user", "add", path.name, "--prefix=app/", f"--save-profile={path}") == 0
    capsys.readouterr()
    return path


def put(path):
    with coord.connect_sync(profile=path, timeout=WAIT_S) as client:
        client.put("app/a", b"1")


@pytest.mark.slow
def test_refresh_takes_the_members_and_the_current_cas(host, path, tmp_path, monkeypatch, capsys):
    monkeypatch.setattr("coord.cli.global_flags._REFUSED_TIMEOUT_S", 0.3)
    monkeypatch.setenv("COORD_USER", "root:wrong")
    good = read_profile(path)
    gone = f"https://127.0.0.1:{free_port()}"
    ended = Files(tmp_path).ca.read_text()
    text = render_profile(evolve(good, endpoints=(gone,), cacert=ended + good.cacert)) + "# mine\n"
    path.write_text(text)
    assert main(["profile", "refresh", str(path)]) == 1
    assert "--endpoints" in capsys.readouterr().err
    assert path.read_text() == text
    assert main(["profile", "refresh", str(path), f"--endpoints={host.url.authority}"]) == 0
    assert path.read_text() == render_profile(good) + "# mine\n"
    assert "out of the profile" in capsys.readouterr().err

    path.write_text(render_profile(evolve(good, cacert=ended)))
    assert main(["profile", "refresh", f"--profile={path}", f"--cacert={host.dir}/ca.crt", *PATIENT]) == 0
    assert read_profile(path) == good

    other_way = f"https://localhost:{host.port}"
    for flags, endpoints in ((["--follow-members=false"], [other_way]), ([], [other_way, str(host.url)])):
        path.write_text(render_profile(evolve(good, endpoints=(other_way,), cacert=f"{host.dir}/ca.crt")))
        assert main(["profile", "refresh", str(path), *flags, *PATIENT]) == 0
        table = tomllib.loads(path.read_text())
        assert (table["endpoints"], table["cacert"]) == (endpoints, f"{host.dir}/ca.crt")


@pytest.mark.slow
def test_a_repeated_user_add_leaves_no_stale_profile(host, path, tmp_path):
    good = read_profile(path)
    update_profile(path, {"cacert": Files(tmp_path).ca.read_text()})
    assert host.run("user", "add", path.name, "--prefix=app/", f"--save-profile={path}") == 0
    assert read_profile(path) == good


@pytest.mark.slow
def test_what_is_in_the_way_of_a_new_user_may_still_be_needed(host, path, capsys):
    assert host.run("role", "add", "taken") == 0
    for line, advice in (
        (f"other --prefix=app/ --save-profile={path}", "move the existing one aside"),
        (f"{path.name} --namespace=app/ --save-profile={path}", "move the existing one aside"),
        (f"{path.name} --prefix=app/ --save-profile={path}.new", "if no person or program logs in as that user"),
        (f"taken --prefix=app/ --save-profile={path}.new", "if no other user has that role"),
    ):
        assert host.run("user", "add", *line.split()) == 1
        assert advice in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.parametrize("step", [(BlockingClient, "user_password"), (saving_profiles, "update_profile")])
def test_a_new_password_has_no_gap_and_outlasts_a_crash(host, path, step, monkeypatch, capsys):
    old = read_profile(path)
    line = ("user", "passwd", path.name, f"--save-profile={path}")
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):  # noqa: PT012
        patch.setattr(*step, lambda *_, **__: 1 / 0)
        host.run(*line)
    assert read_profile(path) == old
    assert host.run(*line) == 0
    assert "Password updated" in capsys.readouterr().out
    new = read_profile(path)
    assert new.password != old.password
    assert [one.name for one in path.parent.iterdir()] == [path.name]
    assert (host.run(*line), read_profile(path)) == (0, new)
    assert "already has the newest password" in capsys.readouterr().out

    path.write_text(render_profile(old))
    put(path)
    assert host.run(*line) == 1, "this file is stale"
    assert "--end-old" in capsys.readouterr().err
    path.write_text(render_profile(new))
    assert host.run("user", "passwd", path.name, "--end-old") == 0
    put(path)


@pytest.mark.slow
def test_the_profile_of_another_cluster_or_user_keeps_its_password(host, path, tmp_path, capsys):
    update_profile(path, {"cacert": Files(tmp_path).ca.read_text(), "password": "of another cluster"})
    text = path.read_text()
    for name, why in (
        (path.name, "another cluster\nchoose another file, or move the existing one aside"),
        ("root", "not a profile with this user's"),
    ):
        assert host.run("user", "passwd", name, f"--save-profile={path}") == 1
        assert why in capsys.readouterr().err
    assert path.read_text() == text


@pytest.mark.slow
def test_a_running_command_a_mirror_and_a_forked_child_get_the_new_password(host, path):
    words = [sys.executable, "-m", "coord", "watch", "app/w", "--rev=1", f"--profile={path}", *PATIENT]
    program = (
        "import coord, os, sys; client = coord.connect_sync(profile=sys.argv[1], timeout=60)\n"
        "client.put('app/w', b'1'); input(); os.wait() if os.fork() else client.put('app/w', b'2')"
    )
    settings = settings_of(parse([f"--profile={path}", *PATIENT], GLOBAL_FLAGS), {})
    with (
        closing(cluster_of("source", str(host.url), settings)) as source,
        (path.parent / "out").open("w") as out,
        subprocess.Popen(words, stdout=out) as watch,
        subprocess.Popen([sys.executable, "-Wignore", "-c", program, path], stdin=subprocess.PIPE) as parent,
    ):
        try:
            until(lambda: "\n1\n" in (path.parent / "out").read_text(), WAIT_S)
            assert source.get(b"app/w")[0] == b"1"
            assert host.run("user", "passwd", path.name, f"--save-profile={path}") == 0
            assert host.run("user", "passwd", path.name, "--end-old") == 0
            parent.communicate(b"\n")
            until(lambda: "\n2\n" in (path.parent / "out").read_text(), WAIT_S)
            assert source.get(b"app/w")[0] == b"2"
        finally:
            watch.kill()
