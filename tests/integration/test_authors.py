"""The authors of writes on real processes: through etcd's API, beside a hung member, and beside release 0.8."""

from __future__ import annotations

import base64
import http.client
import json
import shutil
import subprocess
from contextlib import closing

import pytest

import coord
from tests.cli.runners import clean_environ, run_here

from .releases import EIGHTH, TODAY, unpack

pytestmark = pytest.mark.slow

WAIT_S = 60


def history(node, *words):
    environ = clean_environ(COORD_ENDPOINTS=node.endpoint, COORD_COMMAND_TIMEOUT=f"{WAIT_S}s")
    status, out, err = run_here(["history", *words], environ)
    assert status == 0, err
    return out.decode()


def authors(node, prefix):
    """Return the kind and the name of each write's author, the oldest first."""
    changes = json.loads(history(node, prefix, "--prefix", "-w", "json"))["changes"]
    return [one["author"] and (one["author"]["kind"], one["author"]["name"]) for one in reversed(changes)]


def put(node, key, name):
    with coord.connect_sync(node.endpoint, name=name, timeout=WAIT_S) as client:
        client.put(key, b"same")


def test_etcds_clients_have_their_names_also_on_a_shared_connection(node):
    node.start()
    put(node, "ready", "")
    with closing(http.client.HTTPConnection("127.0.0.1", node.client_port, timeout=WAIT_S)) as link:

        def call(agent, path, **body):
            body = {name: base64.b64encode(one).decode() if type(one) is bytes else one for name, one in body.items()}
            link.request("POST", f"/v3/{path}", json.dumps(body), {"User-Agent": agent} if agent else {})
            return json.load(link.getresponse())

        for agent in ("one", "two" * 100, "", "one"):
            call(agent, "kv/put", key=b"e/json")
        lease = call("one", "lease/grant", TTL=600)["ID"]
        call("locker", "lock/lock", name=b"e/lock", lease=lease)
        call("breaker", "lease/revoke", ID=lease)
    subprocess.run(["etcdctl", f"--endpoints={node.endpoint}", "put", "e/grpc", "v"], check=True, capture_output=True)
    *by_json, (_, by_grpc) = authors(node, "e/")
    names = ["one", ("two" * 100)[:128], "", "one", "locker"]
    assert by_json == [*(("write", name) for name in names), ("revoke", "breaker")]
    assert by_grpc.startswith("grpc-go/")
    assert history(node, "e/", "--prefix").count("from 127.0.0.1") == 7


def lower(endpoints):
    """Lower the cluster version, so that release 0.8 can start on the members' data."""
    environ = clean_environ(COORD_ENDPOINTS=endpoints, COORD_COMMAND_TIMEOUT="60s")
    status, _, stderr = run_here(["upgrade", "lower", "--to", "0.8"], environ)
    assert status == 0, stderr


def test_members_that_hang_or_run_0_8_are_named_and_keep_their_records(make_cluster, tmp_path):
    cluster = make_cluster()
    cluster.start()
    lower(cluster.endpoints)
    asked = cluster[cluster.leader()]
    one, other = (cluster[name] for name in cluster.followers())
    for node in (asked, one, other):
        put(node, "k", node.name)
    everybody = [("write", node.name) for node in (asked, one, other)]
    assert authors(asked, "k") == everybody

    cluster.pause(one.name)
    text = history(asked, "k", "--authors")
    assert (text.count("  by "), text.count("  author unknown")) == (2, 1)
    assert f"{one.name} gave no answer, because it has not answered in time." in text
    cluster.resume(one.name)

    other.stop()
    unpack(EIGHTH, tmp_path / "0.8").put_on(other)
    other.start()
    put(other, "k", "through 0.8")
    assert f"{other.name} gave no answer, because it runs an older release" in history(asked, "k", "--authors")
    assert history(other, "k", "--authors").count("author unknown") == 4
    assert history(other, "k", "--prefix", f"--endpoints={other.endpoint},{asked.endpoint}").count("  by ") == 2
    with coord.connect_sync(other.endpoint, timeout=WAIT_S) as client:
        assert list(client.history("k", authors=True).silent) == [other.name]

    other.stop()
    TODAY.put_on(other)
    other.start()
    put(other, "k", "again")
    assert authors(other, "k") == [*everybody, None, ("write", "again")]
    assert "no member has a record of it" in history(other, "k", "--authors")


@pytest.mark.nightly
def test_older_data_under_a_newer_record_gives_no_wrong_author(node, tmp_path):
    """Release 0.8 makes the same revision again, with the same key and value, and a compaction drops its time."""
    node.start()
    lower(node.endpoint)
    put(node, "kept", "ann")
    node.stop()
    shutil.copytree(node.data, tmp_path / "copy", ignore=shutil.ignore_patterns("authors"))
    node.start()
    put(node, "k", "lost")
    node.stop()
    shutil.copytree(tmp_path / "copy", node.data, dirs_exist_ok=True)
    node.note("put back")
    unpack(EIGHTH, tmp_path / "0.8").put_on(node)
    node.start()
    with coord.connect_sync(node.endpoint, timeout=WAIT_S) as client:
        client.put("k", b"same")
        client.compact(client.put("later", b""))
    node.stop()
    TODAY.put_on(node)
    node.start()
    put(node, "ready", "")
    assert authors(node, "k")[-1] is None
