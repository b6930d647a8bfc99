"""Commands with the profile of `coord user add --namespace`, against a node from `coord init`."""

import json
import re
from contextlib import ExitStack, closing

import pytest

import coord
from bench.launcher import free_port, until
from coord.cli.flags import parse
from coord.cli.global_flags import GLOBAL_FLAGS, settings_of
from coord.cli.main import main
from coord.client.connection.profile import Profile, read_profile, render_profile
from coord.hosts.profile_edits import update_profile
from coord.observe.event_spec import parse_time
from tests.cli.commands.users.test_profile import PATIENT
from tests.integration.test_init_and_join import Host


@pytest.mark.parametrize(
    ("flags", "variable", "namespace"),
    [([], "", "file/"), ([], "b/", "b/"), (["--namespace=a/"], "b/", "a/"), (["--namespace="], "b/", "")],
)
def test_the_flag_wins_over_the_variable_and_that_over_the_profile(flags, variable, namespace, tmp_path):
    (tmp_path / "p").write_text(render_profile(Profile(("n1",), namespace="file/")))
    settings = settings_of(parse(flags, GLOBAL_FLAGS), {"COORD_PROFILE": f"{tmp_path}/p", "COORD_NAMESPACE": variable})
    for is_lasting in (False, True):
        for chosen, expected in ((settings, namespace), (settings.whole_cluster, "")):
            with chosen.client(is_lasting=is_lasting) as client:
                assert client.namespace == expected


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("user add a --namespace=", "--namespace is empty"),
        ("user add a --namespace=shop", "use shop/ instead"),
        ("get a --namespace=a\a", "a namespace must be printable text"),
        ("export --etcd=file --namespace=a/", "cannot use the namespace a/: --etcd always exports the whole cluster"),
        ("import http://127.0.0.1:{port} --namespace=a/", "always writes to the whole cluster"),
        ("mirror 127.0.0.1:{port} 127.0.0.1:{port} --namespace=a/", "--prefix=a/"),
        ("mirror 127.0.0.1:{port} 127.0.0.1:{port} --dest-profile=p", "a --dest-profile that has no namespace"),
    ],
)
def test_a_wrong_line_is_refused(line, why, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    endpoint = f"127.0.0.1:{(port := free_port())}"
    (tmp_path / "p").write_text(render_profile(Profile((endpoint,), namespace="a/")))
    assert main([*line.format(port=port).split(), "--profile=", f"--endpoints={endpoint}"])
    assert why in capsys.readouterr().err


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with closing(Host(tmp_path_factory.mktemp("teams") / "host")) as host:
        host.start("init")
        host.tokens()
        for name in ("shop", "rival"):
            assert host.run("user", "add", name, f"--namespace={name}/", f"--save-profile={host.place / name}") == 0
        yield host


@pytest.fixture
def shop(host, capsys):
    def run(*words):
        capsys.readouterr()
        status = main([*map(str, words), f"--profile={host.place / 'shop'}", *PATIENT])
        out, err = capsys.readouterr()
        assert status == 0, err
        return out

    return run


@pytest.mark.slow
def test_the_profile_keeps_its_namespace(host, shop, monkeypatch, capsys):
    path = host.place / "shop"
    copy = host.place / "copy"
    monkeypatch.setenv("COORD_NAMESPACE", "unrelated/")
    update_profile(path, {"endpoints": [f"https://localhost:{host.port}"]})
    shop("profile", "refresh")
    assert host.run("user", "add", "shop", "--namespace=shop/", f"--save-profile={path}") == 0
    for line in (["add", "--namespace=other/"], ["add", "--prefix=shop/"], ["passwd", "--namespace=other/"]):
        assert host.run("user", *line, "shop", f"--save-profile={path}") == 1
        assert "already exists with the namespace shop/" in capsys.readouterr().err
    assert host.run("user", "passwd", "shop", f"--save-profile={path}") == 0
    assert host.run("user", "add", "new:secret", "--prefix=new/") == 0
    assert host.run("user", "passwd", "new", "--namespace=new/", f"--save-profile={copy}") == 0
    assert "no namespace" not in capsys.readouterr().err
    assert host.run("user", "passwd", "root", f"--save-profile={host.place / 'third'}") == 0
    assert "was newly created, and has no namespace" in capsys.readouterr().err
    assert [read_profile(one).namespace for one in (path, copy)] == ["shop/", "new/"]
    monkeypatch.delenv("COORD_NAMESPACE")
    with host.client() as root:
        granted = [(one.key, one.range_end) for name in ("shop", "new") for one in root.role_get(name).permissions]
    assert granted == [(b"shop/", b"shop0"), (b"new/", b"new0")]


@pytest.mark.slow
def test_commands_show_the_names_of_the_team_and_no_others(host, shop):
    with ExitStack() as stack:
        for team, name in (("shop", "ours"), ("rival", "theirs")):
            client = stack.enter_context(coord.connect_sync(profile=host.place / team, timeout=60))
            session = stack.enter_context(client.session(60))
            stack.enter_context(session.lock(f"{name}-lock"))
            stack.enter_context(session.register(f"{name}-api", "10.0.0.5:80"))
            client.queue(f"{name}-queue").put(b"")
            session.once(f"{name}-job", lambda _: None, id="1")
        for command, name in {
            "locks": "lock",
            "services": "api",
            "queues": "queue",
            "runs": "job",
            "du": "job",
        }.items():
            for form in ("simple", "json"):
                printed = shop(command, "-w", form)
                assert f"ours-{name}" in printed
                assert not re.search("theirs|rival|shop/", printed)


@pytest.mark.slow
def test_a_team_counts_in_its_namespace(host, shop):
    assert [shop("increment", "visits", "--ttl=1h"), shop("increment", "visits")] == ["1\n", "2\n"]
    with host.client() as root:
        assert root.get("shop/visits").value == b"2"
    shop("del", "visits")


@pytest.mark.slow
def test_export_import_and_revert_keep_within_the_namespace(host, shop, tmp_path):
    with host.client() as root:
        revision = root.put("shop/cfg/a", b"1")
        (tmp_path / "lines").write_text(shop("export", "--prefix", "cfg/"))
        assert json.loads((tmp_path / "lines").read_text())["key"] == "cfg/a"
        assert host.run("snapshot", "save", str(tmp_path / "backup")) == 0
        assert "0 added, 0 removed, 0 changed, 1 same" in shop("snapshot", "diff", tmp_path / "backup", "--prefix=cfg/")
        # So many are stored in parts first.
        with (tmp_path / "lines").open("a") as file:
            file.writelines(f'{{"key": "cfg/{number}", "value": ""}}\n' for number in range(4100))
        shop("import", tmp_path / "lines")
        assert root.range_response("shop/cfg/", prefix=True, count_only=True).count == 4101
        shop("revert", "cfg/", f"--to={revision}", "--yes")
        assert [kv.key for kv in root.range("shop/cfg/", prefix=True)] == [b"shop/cfg/a"]


@pytest.mark.slow
def test_explain_tells_a_team_how_its_own_lock_was_lost(host, shop, capsys):
    assert "No incidents that affected your user" in shop("explain", "--lock=till", "--since=2099-01-01T00:00:00Z")
    with host.client() as root:
        for name in ("shop/till", "shop/door", "rival/till"):
            lease = root.lease_grant(60).id
            root.put(f"{name}/{lease:x}", b"", lease=lease)
            root.break_lock(root.locks(name).locks[0].holders[0])
    until(lambda: "broke the lock shop/door" in shop("explain"), 60, each_s=0.3)
    printed = shop("explain", "--verbose")
    assert re.search(
        r"(?s)^You see only.* \(user root\) at .* broke the lock shop/till.* applies lease_revoke.*Now: ", printed
    )
    assert "rival" not in printed
    (incident,) = json.loads(shop("explain", "--lock=till", "-w", "json"))["incidents"]
    assert (incident["kind"], incident["node"], "shop/till" in incident["summary"]) == ("lock_lost", None, True)
    assert abs(parse_time(incident["began"]) - parse_time(incident["evidence"][0]["at"])) < 0.01
    assert incident["intervals"] == [{"began": incident["began"], "ended": incident["began"]}]
    assert "No incidents that affected your user" in shop("explain", "--since=2099-01-01T00:00:00Z")

    assert host.run("explain", "--namespace=rival/", "--lock=till") == 0
    assert re.findall(r"broke the lock (\S+)", capsys.readouterr().out) == ["rival/till"]
    with host.client() as root:
        assert not [line for line in root.events().lines if b"client.read.denied" in line and b"events" in line]


@pytest.mark.slow
def test_the_revision_that_explain_gives_has_the_last_value_in_a_namespace(shop):
    shop("put", "settings/a", "1")
    shop("del", "--prefix", "settings/")
    said = shop("explain", "--key=settings/")
    revision = re.search(r"The last value can be read at revision (\d+)", said)[1]
    assert shop("get", "settings/a", f"--rev={revision}", "--print-value-only").strip() == "1"
    assert "revert" not in said


@pytest.mark.slow
def test_explain_tells_a_team_who_holds_its_key_and_who_took_it(host, shop):
    with host.client() as root:
        lease = root.lease_grant(60).id
        shop("put", "leader", "1", f"--lease={lease:x}")
        assert re.search(r"Now: .* holds the key shop/leader, with the lease", shop("explain", "--key=leader"))
        root.lease_revoke(lease)
    told = json.loads(shop("explain", "--key=leader", "-w", "json"))
    (incident,) = told["incidents"]
    (end,) = told["history"]["ends"]
    assert (incident["kind"], end["author"]["user"], end["holder"]["user"]) == ("key_lost", "root", "shop")
    assert "revert" not in incident["advice"]
    assert not any("No line tells" in one for one in told["unseen"])
