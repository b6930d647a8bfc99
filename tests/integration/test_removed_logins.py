"""What a removal does to logins and invitations, in a cluster of real processes from `coord init` (S52)."""

from __future__ import annotations

import json
import re
import sys
from contextlib import closing
from http.client import HTTPSConnection

import pytest

from bench.launcher import until
from coord.cli.main import main
from coord.hosts.setup.steps import Setup
from coord.node.clients import tokens
from coord.protocol.access.invites import parse_token
from coord.transport.tls.context import Tls
from tests.integration.test_init_and_join import WAIT_S, hosts  # noqa: F401

pytestmark = [pytest.mark.slow, pytest.mark.nightly]


def post(host, path, token="", **body):
    context = Tls(ca_file=str(host.dir / "ca.crt")).context()
    with closing(HTTPSConnection("127.0.0.1", host.port, timeout=WAIT_S, context=context)) as connection:
        connection.request("POST", f"/v3/{path}", json.dumps(body), {"Authorization": token} if token else {})
        return json.loads(connection.getresponse().read())


def accepts(host, token):
    return "header" in post(host, "kv/range", token, key="YQ==")


def keys_in(host):
    """Return each CBOR string of 32 bytes in a host's data directory."""
    data = b"".join(path.read_bytes() for path in (host.dir / "data").rglob("*") if path.is_file())
    return set(re.findall(rb"(?s)(?=\x58\x20(.{32}))", data))


def test_a_client_that_logs_in_once_outlasts_its_member_whose_files_and_tokens_end(hosts, capsys):  # noqa: F811
    one, two, three, four = hosts
    one.start("init")
    for host, token in zip((two, three), one.tokens(), strict=True):
        host.start("join", token)
        host.wait_for(" voters.")
    with one.client() as client:
        client.user_add("ann", "secret")
        client.user_grant("ann", "root")
    real = until(lambda: post(one, "auth/authenticate", name="ann", password="secret").get("token"), WAIT_S)
    made_there = one.invite()
    made_elsewhere = two.invite()
    forged = [tokens.sign(key, tokens.content_of(real)) for key in keys_in(one)]
    assert any(accepts(two, token) for token in forged)

    assert two.run("member", "remove", "n1") == 0
    one.process.wait(WAIT_S)
    two.wait_for("cluster.key.replaced")
    assert accepts(two, real)
    assert not any(accepts(two, tokens.sign(key, tokens.content_of(real))) for key in keys_in(one))
    assert main(["join", made_there.text(), *four.flags]) == 1
    assert "was revoked when the member that created it" in capsys.readouterr().err

    four.start("join", made_elsewhere.text())
    four.wait_for("one of 3 voters")
    two.close()
    two.start("join")
    two.wait_for("node.service.ready")
    assert until(lambda: accepts(two, real) and accepts(four, real), WAIT_S)


@pytest.mark.parametrize("step", ["_add", "start"])
def test_a_join_whose_learner_was_removed_asks_for_a_new_token(hosts, step, monkeypatch, capsys):  # noqa: F811
    one, two, *_ = hosts
    one.start("init")
    token = one.tokens()[0]
    monkeypatch.setattr(Setup, step, lambda *_: sys.exit(1))
    for _ in range(2):
        with pytest.raises(SystemExit):
            main(["join", token, *two.flags])
    with one.client() as client:
        [record] = set(client.user_list().names) - {"root"}
        assert client.user_get(record).names == [record]
        client.member_remove(*(member.id for member in client.member_list().members if member.is_learner))
    assert "already used" in one.redeem(parse_token(token))
    assert main(["join", token, *two.flags]) == 1
    assert "join with a new token" in capsys.readouterr().err
    two.start("join", one.invite().text())
    two.wait_for("one of 2 voters")
