"""`coord quota`, and the commands that show quotas, against a node from `coord init`."""

import json
from contextlib import closing

import pytest

from bench.launcher import free_port
from coord.cli.main import main
from tests.cli.commands.test_profile import PATIENT
from tests.integration.test_init_and_join import Host


@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("quota set", "quota set needs a prefix"),
        ("quota set a/", "a quota needs --bytes or --keys"),
        ("quota set a/ 100Mi", "too many arguments"),
        ("quota set a/ --bytes=0", '--bytes takes a size above 0, such as 100Mi, not "0"'),
        ("quota set a/ --bytes=lots", "--bytes takes a size above 0"),
        ("quota set a/ --bytes=9000000Ti", "--bytes takes a size above 0"),
        ("quota set a/ --bytes=1 --keys=1.5", "--keys takes a number above 0"),
        ("quota set a/ --keys=-1", "--keys takes a number above 0"),
        ("user add a --quota=1Mi", "--quota needs --namespace, or one --prefix"),
        ("user add a --quota=1Mi --prefix=a/,b/", "--quota needs --namespace, or one --prefix"),
        ("user add a --quota= --prefix=a/", "--quota takes a size above 0"),
    ],
)
def test_a_wrong_line_is_refused_before_any_request(line, why, capsys):
    assert main([*line.split(), "--profile=", f"--endpoints=127.0.0.1:{free_port()}"])
    assert why in capsys.readouterr().err


@pytest.mark.slow
def test_a_team_with_a_quota(tmp_path, capsys):
    def root(*words, status=0):
        capsys.readouterr()
        assert bool(host.run(*words)) == bool(status)
        return "".join(capsys.readouterr())

    def shop(*words, status=0):
        capsys.readouterr()
        assert bool(main([*words, f"--profile={tmp_path / 'shop'}", *PATIENT])) == bool(status)
        return "".join(capsys.readouterr())

    with closing(Host(tmp_path / "host")) as host:
        host.start("init")
        host.tokens()
        for _ in range(2):
            root("user", "add", "shop", "--namespace=shop/", "--quota=1Ki", f"--save-profile={tmp_path / 'shop'}")
        other = ("user", "add", "other", "--no-password")
        assert "shop/ has another quota" in root(*other, "--prefix=shop/", "--quota=2Ki", status=1)
        assert "at most 128 bytes" in root(*other, "--prefix=" + "p" * 129, "--quota=2Ki", status=1)
        root(*other, "--prefix=rival/", "--quota=2Ki")
        assert "a quota needs a prefix" in root("quota", "set", "", "--keys=1", status=1)

        shop("put", "a", "v" * 900)
        assert "the prefix shop/ uses 906 of 1,024 bytes" in shop("put", "b", "v" * 900, status=1)
        assert "needs the role root" in shop("quota", "set", "shop/", "--bytes=1Gi", status=1)
        assert "needs the role root" in shop("quota", "remove", "shop/", status=1)
        use = {"prefix": "shop/", "bytes": 906, "bytes_max": 1024, "keys": 1, "keys_max": None, "is_counting": False}
        for words in (("quota", "list"), ("du", "a"), ("top",)):
            assert json.loads(shop(*words, "-w", "json"))["quotas"] == [use]
            assert "906 B of 1.0 KiB" in shop(*words)
        assert "rival/" in root("du")
        assert "rival/" not in root("du", "shop/")
        assert "The quota of shop/ refused writes of the user shop" in root("explain")

        said = root("quota", "set", "shop/", "--keys=1")
        assert all(words in said for words in ("1 of 1", "The limit on bytes is removed", "It is full"))
        assert "The quota of rival/ is removed" in root("quota", "remove", "rival/")
        assert "run: coord quota set --keys 1 -- shop/" in root("upgrade", "lower")
        assert "There is no quota" in root("quota", "list")
        assert "coord upgrade finish" in root("quota", "set", "shop/", "--keys=1", status=1)
