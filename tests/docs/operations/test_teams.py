"""The manual's commands for teams, and what it says of them, against a node from `coord init`."""

import json
import re
import shlex
import urllib.error
import urllib.request
from base64 import b64encode
from contextlib import closing
from pathlib import Path

import grpc
import pytest

import coord
from bench.launcher import until
from coord.cli.main import main
from coord.client.connection.profile import read_profile
from coord.errors import ResourceExhausted
from coord.etcd.encoding.protobuf import write
from tests.cli.commands.users.test_profile import PATIENT
from tests.docs.test_walkthrough import BLOCK
from tests.integration.test_init_and_join import WAIT_S, Host

pytestmark = pytest.mark.slow
PAGE = (Path(__file__).parents[3] / "docs" / "users.md").read_text(encoding="utf-8")
_, QUOTAS, LIMITS, STOPS = BLOCK.findall(PAGE)


@pytest.fixture(scope="module")
def host(tmp_path_factory):
    with closing(Host(tmp_path_factory.mktemp("teams") / "host")) as host:
        host.start("init")
        host.tokens()
        yield host


@pytest.fixture
def run(host, capsys, monkeypatch):
    """Runs the lines of a block in the directory with the profiles, and returns what they have printed."""
    monkeypatch.chdir(host.place)

    def run(block, user="", *, fails=False):
        capsys.readouterr()
        for line in block.splitlines():
            words = shlex.split(line.removeprefix("coord "), comments=True)
            status = main([f"--profile={f'{user}.toml' if user else host.profile}", *PATIENT, *words])
            assert bool(status) == fails, (line, capsys.readouterr())
        return "".join(capsys.readouterr())

    return run


def is_on_page(error):
    """Return True if the page has the text of an error, but for its numbers."""
    return re.sub(r"\d[\d,]*", "N", error) in re.sub(r"\d[\d,]*", "N", PAGE)


def test_quotas(run):
    run(re.search(r"^h1# (coord user add .*)", PAGE, re.MULTILINE)[1])
    assert re.search(r"shop +write-bytes +0 B/s +16\.0 KiB/s", run("user limit shop"))
    run("user limit shop --write-bytes=none")
    assert "--write-bytes must be a size" in run("user add b:secret --write-bytes=fast", fails=True)
    assert "root cannot be given limits" in run("user add root:secret --write-bytes=1Ki", fails=True)
    assert run(QUOTAS).count("0 B of 100.0 MiB") == 2
    assert "No quota applies" in run("quota list")
    run("user add shop --namespace=shop/ --quota=1Ki --save-profile=shop.toml\n" * 2)
    other = "user add other --no-password"
    assert "shop/ already has a different quota" in run(f"{other} --prefix=shop/ --quota=2Ki", fails=True)
    assert "at most 128 bytes" in run(f"{other} --prefix={'p' * 128}/ --quota=2Ki", fails=True)
    assert "its directory does not exist" in run(
        "user add b --namespace=b/ --quota=1Ki --save-profile=no/b.toml", fails=True
    )
    assert "b/" not in run("quota list")
    run(f"{other} --prefix=rival/ --quota=2Ki")
    assert "a quota needs a non-empty prefix" in run("quota set '' --keys=1", fails=True)

    run(f"put a {'v' * 900}", "shop")
    said = run(f"put b {'v' * 900}", "shop", fails=True)
    assert "the prefix shop/ uses 906 of 1,024 bytes" in said
    assert is_on_page(re.search("quota exceeded.*", said)[0])
    assert run("quota set shop/ --bytes=1Gi\nquota remove shop/", "shop", fails=True).count("needs the role root") == 2
    use = {"prefix": "shop/", "bytes": 906, "bytes_max": 1024, "keys": 1, "keys_max": None, "is_counting": False}
    for line in ("quota list", "du a", "top"):
        assert json.loads(run(f"{line} -w json", "shop"))["quotas"] == [use]
        assert "906 B of 1.0 KiB" in run(line, "shop")
    assert "rival/" in run("du")
    assert "rival/" not in run("du shop/")
    explained = " ".join(run("explain").split())
    assert re.search(
        r"Writes by the user shop [^,]* were refused, because they would exceed the quota of shop/", explained
    )

    said = run("quota set shop/ --keys=1")
    assert all(
        words in said for words in ("1 of 1", "previous limit on bytes was removed", "The quota is already used up")
    )
    assert "The quota of rival/ is removed" in run("quota remove rival/")


def test_limits(run):
    def limits(user=""):
        return {one["name"]: one["limit"] for one in json.loads(run("user limit -w json", user))["limits"]}

    assert "The user shop has no limits" in run("user limit shop")
    assert re.search(r"shop +write-bytes +0 B/s +16\.0 KiB/s +0%", run(LIMITS))
    assert limits() == limits("shop") == {"requests": 100, "write_bytes": 16384, "leases": 200, "connections": 100}
    assert "needs the role root" in run("user limit shop --clear", "shop", fails=True)
    assert "user name not found" in run("user limit nobody --leases=1", fails=True)
    assert "the user root has no limits" in run("user limit root --leases=1", fails=True)
    run("user limit shop --clear --leases=2")
    assert limits() == {"leases": 2}

    with coord.connect_sync(profile="shop.toml", timeout=WAIT_S) as shop:
        leases = [shop.lease_grant(600).id for _ in range(2)]
        foreign = run("lease grant 600").split()[1]
        run(f"put rival/lock '' --lease={foreign}")
        assert set(re.findall("[0-9a-f]{16}", run("lease list", "shop"))) == {f"{lease:016x}" for lease in leases}
        assert "grant-permission" not in run("user limit other", "shop", fails=True)
        with pytest.raises(ResourceExhausted) as refused:
            shop.lease_grant(600)
        assert is_on_page(refused.value.text.replace("leases", "requests a second"))
        assert re.search(r"shop +leases +2 +2 +100% +all +1 +1", run("top"))
        assert "The user shop was refused" in run("explain")
        assert "your user has reached one of its limits" in run("lease grant 600", "shop", fails=True)
        assert "no client connection matches" in run("clients close 127.0.0.1:1", fails=True)
        assert re.search(r"(?s)Connections closed: 1\..*revoked: 2\.", run(STOPS))
        until(lambda: shop.counters.connections_lost, WAIT_S)
        assert [shop.lease_time_to_live(lease).ttl_s for lease in leases] == [-1, -1]


def test_grpc_and_the_json_gateway_meet_both(host, run):
    run("user add go:secret --prefix=go/ --quota=10\nuser limit go --leases=1")
    url = f"https://127.0.0.1:{host.port}"
    ca = host.dir / "ca.crt"
    trust = read_profile(host.profile).tls().context()

    def post(path, token="", **body):
        request = urllib.request.Request(f"{url}/v3/{path}", json.dumps(body).encode(), {"Authorization": token})
        try:
            answer = urllib.request.urlopen(request, timeout=WAIT_S, context=trust)
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            return {"status": answer.status} | json.load(answer)

    token = post("auth/authenticate", name="go", password="secret")["token"]
    assert post("lease/grant", token, TTL=600)["status"] == 200
    key = b"go/a/long/key"
    with grpc.secure_channel(f"127.0.0.1:{host.port}", grpc.ssl_channel_credentials(ca.read_bytes())) as channel:
        for path, body, method, message, text in (
            ("kv/put", {"key": b64encode(key).decode()}, "KV/Put", write("PutRequest", [key]), "uses 0 of 10 bytes"),
            ("lease/grant", {"TTL": 60}, "Lease/LeaseGrant", write("LeaseGrantRequest", [60]), "limit of 1 leases"),
        ):
            answer = post(path, token, **body)
            assert (answer["status"], answer["code"]) == (429, 8)
            assert text in answer["message"]
            with pytest.raises(grpc.RpcError) as refused:
                channel.unary_unary(f"/etcdserverpb.{method}")(message, WAIT_S, [("token", token)])
            assert refused.value.code() is grpc.StatusCode.RESOURCE_EXHAUSTED
            assert refused.value.details() == answer["message"]
    with urllib.request.urlopen(f"{url}/metrics", timeout=WAIT_S, context=trust) as answer:
        metrics = answer.read().decode()
    assert 'coord_user_limit_use{limit="leases"} 1\n' in metrics
    assert 'coord_quota_used{unit="keys"} 1\n' in metrics
    assert "to revoke all 1 now, run 'coord lease revoke --of-user go'" in run("user delete go")
    assert "revoked: 1." in run("lease revoke --of-user go")
